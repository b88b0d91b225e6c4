// UI components shared by the pages.

import { APIError } from './api.js';
import { el, fill, setText } from './dom.js';
import { showSpaces } from './format.js';

let ids = 0;

// uniqueID returns a new element ID.
export const uniqueID = () => `x${++ids}`;

export const link = (to, ...text) => el('a', { href: to }, ...text);

// readableName shows the spaces and non-ASCII letters that the name of a session's queue has as percent escapes. It
// also marks the spaces that a browser would hide.
export const readableName = (queue) => showSpaces(unescapedName(queue)).replace(/ {2,}/g, (run) => '␣'.repeat(run.length));

function unescapedName(queue) {
  if (!/^(mqtt|dsub)\//.test(queue)) return queue;
  try {
    return queue.replace(/(%20|%[89A-F][0-9A-F])+/g, decodeURIComponent);
  } catch {
    return queue; // the escapes are not UTF-8
  }
}

// queueLink returns a link to a queue's page.
export const queueLink = (queue, ...text) => link(queueHash(queue), ...(text.length ? text : [readableName(queue)]));
export const queueHash = (queue, part = '') => `#/queues/${encodeURIComponent(queue)}${part && `/${part}`}`;

// code renders a code block with a Copy button. If setText gets a shortened text, its second argument is a function
// that returns the whole text for copying.
export function code(text, label = 'Command line') {
  const pre = el('pre', { tabindex: 0, role: 'region', 'aria-label': label }, text);
  let whole;
  const copy = el('button', {
    type: 'button', class: 'copy', 'aria-label': `Copy: ${label}`,
    async onclick() {
      const all = whole?.() ?? pre.textContent;
      try {
        await navigator.clipboard.writeText(all);
        setText(copy, 'Copied');
      } catch {
        // The clipboard API requires HTTPS or localhost. Select the text instead.
        setText(pre, all);
        getSelection().selectAllChildren(pre);
        setText(copy, 'Selected');
      }
      setTimeout(() => setText(copy, 'Copy'), 1500);
    },
  }, 'Copy');
  return { node: el('div', { class: 'code' }, pre, copy), setText(next, nextWhole) {
    whole = nextWhole;
    setText(pre, next);
  } };
}

// kind returns the CSS class for a column title. A title that starts with "#" marks a numeric column. An empty title
// marks the column of action buttons.
const kind = (column) => (column.startsWith('#') ? 'number' : column ? null : 'actions');

// table creates a table with a header and an empty body for dom.sync to fill.
export function table(label, columns) {
  const body = el('tbody');
  const head = columns.map((c) => el('th', { scope: 'col', class: kind(c) }, c.replace('#', '') || el('span', { class: 'hidden' }, 'Actions')));
  return { body, node: el('div', { class: 'scroll cards', tabindex: 0, role: 'region', 'aria-label': label }, el('table', {}, el('thead', {}, el('tr', {}, head)), body)) };
}

// row creates a table row from strings or nodes. setText(i, text) updates cell i. On a phone, each cell shows its
// data-label in place of the header.
export function row(cells, columns) {
  const made = cells.map((cell, i) => el('td', { class: kind(columns[i]), 'data-label': columns[i].replace('#', '') || null }, withSpaces(cell)));
  return { node: el('tr', {}, made), setText: (i, text) => setText(made[i], text) };
}

// withSpaces shows the white space around a cell that holds only a text or a code element.
function withSpaces(cell) {
  if (typeof cell === 'string') return showSpaces(cell);
  if (cell?.tagName === 'CODE' && !cell.children.length) setText(cell, showSpaces(cell.textContent));
  return cell;
}

// keepFocus is called once a pager has been redrawn. If the control that the user has pressed is no longer available, it
// gives the focus to the first of the others that is.
export function keepFocus(pressed, ...others) {
  if (![document.body, pressed].includes(document.activeElement)) return; // the user has moved on
  [pressed, ...others].find((control) => !control.disabled && control.checkVisibility())?.focus({ preventScroll: true });
}

// metric creates one entry of a "metrics" list for dom.sync. An item is a pair of a label and a text.
export function metric([label]) {
  const value = el('dd');
  return { node: el('div', {}, el('dt', {}, label), value), update: ([, text]) => setText(value, text) };
}

// field wraps an input with a label and optional help text.
export function field(label, input, detail = '') {
  const id = uniqueID();
  input.id = id;
  if (detail) input.setAttribute('aria-describedby', `${id}r`);
  return el('div', { class: 'field' }, el('label', { for: id }, label), input, detail && el('small', { id: `${id}r` }, detail));
}

export const text = (properties = {}) => el('input', { type: 'text', autocomplete: 'off', spellcheck: 'false', autocapitalize: 'off', ...properties });

export function choice(options, chosen) {
  return el('select', {}, options.map(([value, label]) => el('option', { value, selected: value === chosen }, label)));
}

export const button = (label, onclick, kind = '') => el('button', { type: 'button', class: kind || null, onclick }, label);

// problem creates an error message area, which is hidden while there is no error.
export function problem() {
  const node = el('p', { class: 'problem', role: 'alert' });
  node.hidden = true;
  return {
    node,
    setText(err) {
      node.hidden = !err;
      if (err) fill(node, reason(err));
    },
  };
}

export function reason(err) {
  if (err instanceof APIError) return err.message;
  if (err.name === 'TimeoutError') return 'the request timed out; the operation may or may not have completed';
  if (err instanceof TypeError) return 'the broker is unreachable; the operation may or may not have completed';
  return err.message;
}

// empty renders the placeholder for an empty list.
export const empty = (...said) => el('p', { class: 'empty' }, ...said);

// partialWarning renders a hidden warning for message counts that lack a partition.
export const partialWarning = () => el('p', { class: 'warning', hidden: true },
  'A shard is unreachable, so some counts are incomplete. ', link('#/shards', 'View the shards'));

// pairs parses one NAME=VALUE pair per line.
export function pairs(text) {
  return text.split('\n').filter((line) => line.trim()).map((line) => {
    const at = line.indexOf('=');
    if (at < 1) throw new Error(`"${line}" is not of the form NAME=VALUE`);
    return [line.slice(0, at).trim(), line.slice(at + 1)];
  });
}
