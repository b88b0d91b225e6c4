// The Messages tab lists and searches a queue without leasing messages or changing their receive counts.

import { get, path, queryString } from './api.js';
import { el, fill, set, setText } from './dom.js';
import { button, code, empty, problem, queueHash, queueLink, reason, row, table } from './components.js';
import { stateProperties, stateText } from './explain.js';
import { filterForm } from './filter.js';
import { messageActions, selectionActions } from './selection.js';
import { sendDialog } from './send.js';
import { exportDialog, importDialog } from './transfer.js';
import { age, bytes, count, plural, timestamp, pretty } from './format.js';

const perPage = 20;
const maxBodyChars = 64 << 10; // longer bodies are truncated for display
const maxPrettyChars = 1 << 20; // longer JSON bodies are not pretty-printed
const columns = ['Message', 'State', 'Group', '#Receives', '#Age', '#Size', 'Expires'];

export const messagesTab = (name, app, queue, query) => searchTab(name, app, queue, {
  title: 'Messages', at: '', noun: ['message', 'messages'], columns,
  nothing: 'The queue is empty. Publish a message, or see the Connect tab for the addresses for clients.',
  total: (q) => q.stats.messages,
  fingerprint: ({ stats }) => `${stats.enqueued} ${stats.messages} ${stats.in_flight}`,
  makeRow: (m, refresh) => messageRow({ name, kind: queue.now.kind }, m, refresh),
  makeForm: ({ submit, selection, describe, refresh }) => filterForm(query, submit,
    button('Export', () => exportDialog(name, selection().filter, describe())), button('Import', () => importDialog(name, refresh))),
  makeActions: (selection, refresh) => selectionActions(name, selection, refresh),
});

// searchTab is a tab that searches a queue or its history, and lets the user select what it finds.
//   - at is the tab's part of the URL, and fixed holds the parameters that every search request has.
//   - noun is the singular and plural for what is listed, and nothing is the text for an empty list.
//   - total(q) and fingerprint(q) take the queue. The list is out of date once the fingerprint has changed.
//   - makeRow returns a row's id, box, node and optional update(), and makeForm a form as in filter.js.
export function searchTab(name, app, queue, { title, at, fixed, noun, columns: headings, nothing, total, fingerprint, makeRow, makeForm, makeActions }) {
  const list = table(title, headings);
  const none = empty(nothing);
  const failed = problem();
  const stale = el('p', { class: 'stale' });
  const status = el('span', { role: 'status' });
  const bar = el('progress', { 'aria-label': 'Search progress' });
  const cancel = button('Cancel', () => search.stop.abort());
  const more = button('Show more', () => find());
  const chosen = el('span');
  const form = makeForm({ submit: el('button', { type: 'submit', class: 'main' }, 'Search'), selection, describe: describeSelection, refresh });
  const actions = el('div', { class: 'selection tools' }, chosen, makeActions(selection, refresh));
  let filter = form.read();
  let search = { rows: [] }; // the latest search; its cursor is undefined once it is complete
  let leave; // the signal that the user has left the page
  let seen; // the queue's counters when the search began; if they change, the list is out of date

  const filtered = () => Object.keys(filter).length > 0;

  // selection returns the checked messages, or else all that match. Their count is undefined while it is unknown.
  function selection() {
    const id = search.rows.filter((r) => r.box.checked).map((r) => r.id);
    if (id.length) return { filter: { ...filter, id }, count: id.length, all: false };
    return { filter, count: search.cursor === undefined ? search.rows.length : undefined, all: true };
  }
  function describeSelection() {
    const { all, count: n } = selection();
    if (!all) return plural(n, ...noun.map((word) => `selected ${word}`));
    return filtered() ? `all matching ${noun[1]}` : `all ${noun[1]}`;
  }

  // find continues the search until it has another page of matches, and shows them as they arrive.
  async function find(s = search) {
    const goal = s.rows.length + perPage;
    s.stop = new AbortController();
    Object.assign(s, { running: true, error: null });
    draw();
    try {
      while (s.cursor !== undefined && s.rows.length < goal) {
        const page = await get(path('queues', name, 'messages'), { ...filter, ...fixed, after: s.cursor, limit: goal - s.rows.length }, AbortSignal.any([leave, s.stop.signal]));
        if (s !== search) return;
        const rows = page.messages.map((m) => makeRow(m, refresh));
        list.body.append(...rows.map((r) => r.node));
        Object.assign(s, { rows: [...s.rows, ...rows], cursor: page.next, examined: s.examined + (page.examined ?? 0), damaged: s.damaged + (page.damaged ?? 0) });
        draw();
      }
    } catch (err) {
      if (err.name !== 'AbortError') s.error = err.status === 400 ? err : new Error(`The search is incomplete: ${reason(err)}`);
    }
    s.running = false;
    draw();
  }

  function draw() {
    const { rows, running, cursor, examined, damaged, error } = search;
    const all = Math.max(total(queue.now), examined);
    const complete = cursor === undefined;
    const progress = complete ? `all ${plural(examined, ...noun)}` : `${count(examined)} of ${plural(all, ...noun)}`;
    setText(status, filtered() && (examined || !error) ? `${plural(rows.length, 'match', 'matches')} in ${progress}${complete || running ? '' : ' examined so far'}.` : '');
    set(bar, 'max', Math.max(all, 1));
    set(bar, 'value', examined);
    bar.hidden = cancel.hidden = !running || !filtered();
    more.hidden = running || complete || (!!error && !examined);
    setText(more, filtered() ? 'Continue the search' : 'Show more');
    failed.setText(error ?? (damaged ? new Error(`Skipped ${plural(damaged, 'damaged message')}, which cannot be read.`) : null));
    list.node.hidden = !rows.length;
    none.hidden = rows.length > 0 || !complete || filtered() || damaged > 0;
    actions.hidden = !rows.length || (selection().all && !filtered());
    setText(chosen, `With ${describeSelection()}:`);
    for (const r of rows) r.update?.();
  }

  function restart() {
    search.stop?.abort();
    search = { rows: [], cursor: '', examined: 0, damaged: 0 };
    seen = fingerprint(queue.now);
    fill(list.body);
    fill(stale);
    return find();
  }
  function refresh() {
    seen = undefined;
    app.refresh();
  }
  function submit(e) {
    e.preventDefault();
    filter = form.read();
    history.replaceState(null, '', queueHash(name, at) + queryString(filter));
    if (leave) restart();
  }
  queue.reload = refresh;
  list.body.addEventListener('change', draw);
  return {
    node: el('section', {}, el('h2', { class: 'hidden' }, title), el('form', { role: 'search', onsubmit: submit }, form.nodes),
      el('p', { class: 'tools' }, status, bar, cancel), failed.node, stale, actions, list.node, none, el('p', { class: 'pages' }, more)),
    async poll(signal, q) {
      leave = signal;
      const changed = seen !== fingerprint(q);
      // Refresh automatically only if the list is empty, so rows do not move while the user reads them.
      if (seen === undefined || (changed && !filtered() && !search.rows.length && !search.running)) {
        const loaded = restart();
        if (!filtered()) await loaded; // a search may take long, and shows its own progress
      } else if (changed && !stale.firstChild) fill(stale, 'The queue has changed. ', button('Refresh', refresh, 'plain'));
      draw();
    },
  };
}

// parseJSON returns the object or array in a text, or undefined if it has none.
function parseJSON(text) {
  try {
    return text.length < maxPrettyChars && /^\s*[[{]/.test(text) ? JSON.parse(text) : undefined;
  } catch {
    return undefined;
  }
}

// snsPayload returns what was published if a body is an SNS envelope, and otherwise undefined.
function snsPayload(text) {
  const envelope = text.includes('"TopicArn"') ? parseJSON(text) : undefined;
  return envelope?.Type === 'Notification' && typeof envelope.Message === 'string' ? envelope.Message : undefined;
}

// previewText returns the start of a message's content.
export function previewText({ body: text = '', body_base64: binary, entries }) {
  if (binary && !entries) return `${count(atob(binary).length)} bytes of binary data`;
  return (entries?.replaceAll('\n', ', ') ?? snsPayload(text) ?? text).slice(0, 200).replace(/\s+/g, ' ') || 'no body';
}

// selectableRow creates a row of a searchTab. Its first cell has a check box, and a button that unfolds makeDetails().
export function selectableRow(id, preview, cells, headings, makeDetails) {
  let details = null;
  const open = el('button', { type: 'button', class: 'open', 'aria-expanded': 'false', onclick() {
    if (details) details.remove();
    details = details ? null : el('tr', { class: 'details' }, el('td', { colspan: headings.length }, makeDetails()));
    if (details) r.node.after(details);
    open.setAttribute('aria-expanded', String(!!details));
  } }, preview);
  const box = el('input', { type: 'checkbox', 'aria-label': `Select message ${id}` });
  const r = row([el('div', { class: 'pick' }, box, open), ...cells], headings);
  return { ...r, id, box };
}

function messageRow(queue, m, refresh) {
  const size = m.body_base64 ? atob(m.body_base64).length : new Blob([m.body ?? '']).size;
  const cells = ['', m.group ?? '', count(m.receives), '', bytes(size), timestamp(m.expires_at) || 'never'];
  const r = selectableRow(m.id, previewText(m), cells, columns, () => message(queue, m, refresh));
  return { ...r, update() { r.setText(1, stateText(m).replaceAll(' ', '\u00a0').replaceAll(',\u00a0', ', ')); r.setText(4, age(m.enqueued_at)); } };
}

// message renders a message's details and action buttons. A retained message or a history entry is in no queue: pass
// null as the queue, and the buttons are left out.
export function message(queue, m, refresh) {
  const properties = [
    ['ID', m.id], ['Sequence', m.sequence === '0' ? '' : m.sequence], ['Published', timestamp(m.enqueued_at)], ['Expires', timestamp(m.expires_at)],
    ['First received', timestamp(m.first_received)], ['Topic', m.topic], ['Group', m.group], ...stateProperties(m), ['Deduplication ID', m.dedup_id],
    ['Content type', m.content_type], ['Priority', m.priority === 4 ? '' : m.priority],
    ['Dead letter', m.dead_letter && [`${m.dead_letter.reason.replace('_', ' ')}, `, timestamp(m.dead_letter.at), ', from ', queueLink(m.dead_letter.source)]],
  ].filter(([, v]) => v !== undefined && v !== '');
  return el('div', { class: 'message' },
    !m.finished?.content_dropped && body(m),
    el('dl', { class: 'properties' }, properties.map(([k, v]) => [el('dt', {}, k), el('dd', {}, v)])),
    m.attributes && [el('h3', {}, 'Attributes'), el('dl', { class: 'properties' }, m.attributes.map((a) => [el('dt', {}, a.name), el('dd', {}, a.value ?? a.value_base64 ?? '', ' ', el('small', {}, a.type))]))],
    queue && el('div', { class: 'buttons' },
      !m.entries && button('Publish a copy', () => sendDialog(queue.name, queue.kind, refresh, m)),
      messageActions(queue.name, m, refresh)));
}

function body(m) {
  const text = m.body ?? '';
  const raw = m.body_base64 ? Uint8Array.from(atob(m.body_base64), (c) => c.charCodeAt(0)) : null;
  const views = [];
  const payload = snsPayload(text);
  if (payload) views.push(['SNS message', () => (parseJSON(payload) ? pretty(payload) : payload)]);
  if (parseJSON(text)) views.push(['JSON', () => pretty(text)]);
  if (m.entries) views.push(['Entries', () => m.entries]);
  else if (!raw) views.push(['Text', () => text]);
  views.push(['Hex', () => hex(raw ?? new TextEncoder().encode(text))]);
  const shows = code('', `Body of message ${m.id}`);
  const long = el('p', { class: 'empty' });
  const choose = (at) => {
    const all = views[at][1]();
    shows.setText(all.slice(0, maxBodyChars));
    setText(long, all.length > maxBodyChars ? `Showing the first ${count(maxBodyChars)} characters of ${count(all.length)}.` : '');
    buttons.forEach((b, i) => b.setAttribute('aria-pressed', String(i === at)));
  };
  const buttons = views.map(([name], i) => button(name, () => choose(i)));
  choose(0);
  return el('div', { class: 'body' }, el('div', { class: 'views', role: 'group', 'aria-label': 'Body format' }, buttons), shows.node, long);
}

// hex returns a hex dump with 16 bytes per line, stopping at the display limit.
function hex(raw) {
  const lines = [];
  for (let i = 0; i < raw.length && lines.length * 75 < maxBodyChars + 75; i += 16) {
    const part = [...raw.subarray(i, i + 16)];
    lines.push(`${i.toString(16).padStart(6, '0')}  ${part.map((b) => b.toString(16).padStart(2, '0')).join(' ').padEnd(47)}  ${part.map((b) => (b > 31 && b < 127 ? String.fromCharCode(b) : '.')).join('')}`);
  }
  return lines.join('\n');
}
