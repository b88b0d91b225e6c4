// Traces: the Trace tab of a queue, and the details of one connection.

import { APIError, lines } from './api.js';
import { el, setText } from './dom.js';
import { button, code, link, problem, row, table, text } from './components.js';
import { bytes, cli, count, plural, timestamp } from './format.js';

const maxRows = 200; // only the newest matches are shown
const maxRecent = 5000; // events that are kept for a later filter, whether or not they match the current one
const maxFollowed = 10_000; // message IDs that a filter remembers
const drawInterval = 200; // milliseconds
const retryInterval = 1000;

// eventFilter returns a function that reports whether an entry contains the wanted text, or is about the same message as an
// earlier one that did. Notices always match.
function eventFilter(wanted) {
  const lower = wanted.toLowerCase();
  const followed = new Set();
  return ({ notice, cells, id }) => {
    if (notice || !wanted || followed.has(id)) return true;
    if (!cells.map((c) => c.textContent ?? c).join(' ').toLowerCase().includes(lower)) return false;
    if (id) followed.add(id);
    if (followed.size > maxFollowed) followed.delete(followed.values().next().value);
    return true;
  };
}

// traceView returns a button that starts and stops a trace, and the nodes that show its events. The cellsOf function
// converts an event to cells for the columns after the time. The trace also stops when the closed signal is aborted.
function traceView({ label, seconds, query, columns: own, cellsOf, closed }) {
  const columns = ['Time', ...own];
  const status = el('p', { class: 'about', role: 'status' });
  const failed = problem();
  const events = table('Trace', columns);
  let running = null; // the AbortController of the current trace
  let recent = [];
  let pending = []; // matches that are not drawn yet
  let matches = eventFilter('');
  let missed = 0;
  const toggle = button(label, () => (running ? running.abort() : run()), 'main needs-operator');

  function add(entry) {
    if (recent.push(entry) > maxRecent) recent.shift();
    if (matches(entry) && pending.push(entry) > maxRows) pending.shift();
  }
  function draw() {
    for (const entry of pending) {
      const tr = entry.cells ? row(entry.cells, columns).node
        : el('tr', {}, el('td', { colspan: columns.length }, el('p', { class: 'warning' }, entry.notice)));
      events.body.prepend(tr);
    }
    pending = [];
    while (events.body.children.length > maxRows) events.body.lastChild.remove();
  }
  function setFilter(wanted) {
    matches = eventFilter(wanted);
    pending = recent.filter(matches).slice(-maxRows);
    events.body.replaceChildren();
    draw();
  }
  const say = (state) => setText(status, missed ? `${state} ${plural(missed, 'event')} missed.` : state);

  // read shows one response, and reports whether it was complete.
  async function read(stream) {
    const state = `Tracing. The newest ${maxRows} events are shown, newest first.`;
    say(state);
    for await (const line of stream) {
      if (line.done) return true;
      const e = line.event;
      if (e) add({ id: e.message_id, cells: [new Date(e.at).toLocaleTimeString('sv'), ...cellsOf(e)] });
      if (line.error) add({ notice: `Error: ${line.error.message}.` });
      if (line.notice) add({ notice: `Note: ${line.notice}.` });
      if (line.missed) {
        missed += line.missed;
        add({ notice: `${plural(line.missed, 'event')} missed, because this view is too slow.` });
        say(state);
      }
    }
    return false;
  }
  // follow reconnects after a failover or restart, until the trace is complete, stopped or refused.
  async function follow(signal) {
    const end = Date.now() + seconds * 1000;
    for (let left = seconds * 1000; left > 0 && !signal.aborted; left = end - Date.now()) {
      try {
        const stream = await lines('connections/trace', { ...query, duration: `${left}ms` }, signal);
        events.node.hidden = false;
        if (await read(stream).catch(() => signal.aborted)) return;
        add({ notice: 'The trace was interrupted here, so events may be missing.' });
      } catch (err) {
        if (err instanceof APIError && err.status < 500) throw err;
      }
      say('Interrupted, so events are being missed. Reconnecting.');
      await new Promise((resolve) => { setTimeout(resolve, retryInterval); });
    }
  }
  async function run() {
    const timer = setInterval(draw, drawInterval);
    running = new AbortController();
    missed = 0;
    recent = [];
    events.body.replaceChildren();
    failed.setText(null);
    setText(toggle, 'Stop');
    await follow(AbortSignal.any([running.signal, closed])).catch(failed.setText);
    clearInterval(timer);
    draw();
    running = null;
    say('The trace has ended.');
    setText(toggle, label);
  }
  events.node.hidden = true;
  return { toggle, setFilter, nodes: [failed.node, status, events.node] };
}

const list = (...parts) => parts.filter(Boolean).join(', ');

let kept; // the Trace tab of the open queue, whose trace goes on while another tab of that queue is shown

// keepTraceOf ends the trace of any queue but the named one.
export function keepTraceOf(name) {
  if (!kept || kept.name === name) return;
  kept.left.abort();
  kept = undefined;
}

export const traceTab = (name) => (kept ??= newTraceTab(name));

function newTraceTab(name) {
  const left = new AbortController();
  const view = traceView({
    label: 'Start tracing', seconds: 600, query: { queue: name }, closed: left.signal,
    columns: ['Event', 'Message', 'Client', 'Details'],
    cellsOf: (e) => [
      e.kind,
      e.message_id ? el('code', {}, e.message_id) : e.sequence ? `sequence ${e.sequence}` : plural(e.count ?? 0, 'message'),
      list(e.protocol, e.user, e.client_id, e.remote) || '–',
      list(e.reason?.replaceAll('_', ' '), e.from && `from ${e.from}`, e.to && `to ${e.to}`, e.topic && `topic ${e.topic}`, e.detail),
    ],
  });
  const commandFor = (filter) => cli('queue trace', [name], { duration: '10m', filter });
  const command = code(commandFor(''));
  const filter = text({ type: 'search', placeholder: 'Filter by message ID, client or other text', 'aria-label': 'Filter events', 'data-filter': true, oninput() {
    view.setFilter(filter.value);
    command.setText(commandFor(filter.value));
  } });
  return {
    name,
    left,
    node: el('div', { class: 'stack trace' },
      el('p', { class: 'about' }, 'A trace shows for ten minutes which messages arrive, and who takes them. It consumes nothing. ',
        'If a message from a topic does not appear, ', link('#/topics/live', 'watch the topics'), '.'),
      el('div', { class: 'tools' }, filter, view.toggle), view.nodes,
      el('div', { class: 'same' }, el('span', {}, 'CLI equivalent'), command.node)),
  };
}

export function connectionDialog(c) {
  const t = c.traffic;
  const closed = new AbortController();
  // A client ID follows the client across reconnects.
  const query = c.client_id ? { client_id: c.client_id } : { connection: c.id };
  const command = c.client_id ? cli('connection trace', [], { 'client-id': c.client_id }) : cli('connection trace', [String(c.id)]);
  const view = traceView({
    label: 'Trace for one minute', seconds: 60, query, closed: closed.signal,
    columns: ['Event', 'Destination', 'Details'],
    cellsOf: (e) => [e.kind, e.topic ?? e.queue ?? '', list(e.message_id, e.sequence && `sequence ${e.sequence}`, e.bytes && bytes(e.bytes), e.detail, e.reason)],
  });
  const facts = [
    ['Client', [c.user, c.client_id, c.remote].filter(Boolean).join(', ')],
    ['Protocol', `${c.protocol} ${c.version ?? ''}, connected ${timestamp(c.connected_at)}`],
    ['TLS', c.tls ? [c.tls.version, c.tls.cipher, c.tls.subject].filter(Boolean).join(', ') : 'off'],
    ['In', `${plural(t.received, 'message')}, ${count(t.refused)} refused, ${bytes(t.bytes_in)}`],
    ['Out', `${plural(t.delivered, 'message')}, ${count(t.acknowledged)} acknowledged, ${count(t.rejected)} rejected, ${bytes(t.bytes_out)}`],
    ['Errors', count(t.errors)],
  ];
  const box = el('dialog', { class: 'trace', 'aria-label': `Connection ${c.id}`, onclose() {
    closed.abort();
    box.remove();
  } }, el('div', { class: 'stack' }, el('h2', {}, `Connection ${c.id}`),
    el('dl', {}, facts.flatMap(([name, value]) => [el('dt', {}, name), el('dd', {}, value)])),
    el('div', { class: 'same needs-operator' }, el('span', {}, 'CLI equivalent'), code(command).node),
    el('div', { class: 'buttons' }, view.toggle, button('Close', () => box.close())), view.nodes));
  document.body.append(box);
  box.showModal();
}
