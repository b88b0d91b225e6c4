// The Live tab of the Topics page shows messages as they are published.

import { APIError, lines } from './api.js';
import { el, setText } from './dom.js';
import { button, code, problem, row, table, text } from './components.js';
import { message, previewText } from './messagestab.js';
import { outcomeList } from './routing.js';
import { cli, count, plural, showSpaces } from './format.js';

// The view keeps only the newest messages, within both limits.
const maxRows = 200;
const maxChars = 32 << 20;
const drawInterval = 200; // milliseconds
const retryInterval = 1000;
const columns = ['Topic', 'Message', 'Outcome', '#Published'];

export function liveTab(query) {
  const filter = text({ required: true, value: query.get('filter') || '#', 'aria-label': 'Topic filter', 'data-filter': true, oninput: drawCommand });
  const retained = el('input', { type: 'checkbox', onchange: drawCommand });
  const toggle = el('button', { type: 'submit', class: 'main' }, 'Watch');
  const status = el('p', { class: 'about' }, 'Watching takes no message from any subscriber and never slows a publisher.');
  const failed = problem();
  const list = table('Live messages', columns);
  const command = code('');
  let running = null; // the AbortController of the current watch
  let pending = []; // functions that create the rows that are not drawn yet
  let seen = 0;
  let missed = 0;
  let state = '';
  let leaving = null; // the page's signal

  function drawCommand() {
    command.setText(cli('topic watch', [filter.value], { retained: retained.checked }));
  }
  function draw() {
    for (const make of pending) list.body.prepend(make());
    pending = [];
    let chars = 0;
    [...list.body.children].forEach((tr, i) => {
      if (i >= maxRows || chars > maxChars) tr.remove();
      chars += tr.chars ?? 0;
    });
    setText(status, `${state} ${plural(seen, 'message')} received${missed ? `, ${count(missed)} missed` : ''}.${seen > maxRows ? ' Only the newest are shown.' : ''}`);
  }
  function add(make) {
    if (pending.push(make) > maxRows) pending.shift();
  }
  const note = (said) => add(() => el('tr', {}, el('td', { colspan: columns.length }, el('p', { class: 'warning' }, said))));

  // follow reads one connection after another, until the watch is stopped or refused.
  async function follow(signal) {
    for (let lostAt = null; !signal.aborted; await new Promise((resolve) => { setTimeout(resolve, retryInterval); })) {
      try {
        const events = await lines('topics/watch', { filter: filter.value, retained: retained.checked }, signal);
        if (lostAt) note(`The watch was interrupted at about ${lostAt.toLocaleTimeString('sv')}. Messages published between then and ${new Date().toLocaleTimeString('sv')} were missed.`);
        [lostAt, state] = [null, `Watching ${showSpaces(filter.value)}.`];
        for await (const e of events) {
          if (e.message) {
            seen++;
            add(() => liveRow(e));
          } else if (e.warning) {
            note(`${e.warning}.`);
          } else if (e.missed) {
            missed += e.missed;
            note(`${plural(e.missed, 'message')} missed, because this view is too slow.`);
          }
        }
      } catch (err) {
        if (err instanceof APIError && err.status < 500) throw err;
      }
      if (signal.aborted) return;
      lostAt ??= new Date();
      state = 'Interrupted, so messages are being missed. Reconnecting.';
    }
  }
  function stop() {
    running?.abort();
    running = null;
    state = 'Stopped.';
    setText(toggle, 'Watch');
    filter.disabled = retained.disabled = false;
    draw();
  }
  async function start() {
    const own = running = new AbortController();
    [seen, missed, pending, state] = [0, 0, [], 'Connecting.'];
    list.body.replaceChildren();
    failed.setText(null);
    setText(toggle, 'Stop');
    filter.disabled = retained.disabled = true;
    history.replaceState(null, '', `#/topics/live?${new URLSearchParams({ filter: filter.value })}`);
    const timer = setInterval(draw, drawInterval);
    await follow(AbortSignal.any([own.signal, leaving])).catch(failed.setText);
    clearInterval(timer);
    if (running === own) stop();
  }
  const controls = el('form', { class: 'tools', onsubmit(e) {
    e.preventDefault();
    if (running) stop();
    else start();
  } }, filter, el('label', {}, retained, ' Retained messages first'), toggle, button('Clear', () => list.body.replaceChildren()));
  drawCommand();
  return {
    node: el('div', { class: 'stack' }, controls, failed.node, status, list.node, el('div', { class: 'same' }, el('span', {}, 'CLI equivalent'), command.node)),
    poll(signal) { leaving = signal; },
  };
}

function liveRow({ message: m, retained, routing }) {
  const { node } = row([[el('code', {}, showSpaces(m.topic)), retained && el('small', {}, ' retained')], preview(m), routing ? outcomeList(routing, m.id) : '–', new Date(m.enqueued_at).toLocaleTimeString('sv')], columns);
  node.chars = (m.body ?? m.body_base64 ?? '').length;
  return node;
}

// preview shows the start of a topic message's body. A click shows the whole message.
export function preview(m) {
  let details = null;
  const open = el('button', { type: 'button', class: 'open', 'aria-expanded': 'false', onclick() {
    if (details) details.remove();
    details = details ? null : el('div', {}, message(null, m));
    if (details) open.after(details);
    open.setAttribute('aria-expanded', String(!!details));
  } }, previewText(m));
  return open;
}
