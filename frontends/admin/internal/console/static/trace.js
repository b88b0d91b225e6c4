// The details of one connection, with its trace.

import { lines } from './api.js';
import { el, setText } from './dom.js';
import { button, code, problem, row, table } from './components.js';
import { bytes, cli, count, plural, timestamp } from './format.js';

const maxRows = 200; // only the newest events are kept
const drawInterval = 200; // milliseconds
const columns = ['Time', 'Event', 'Destination', 'Details'];

export function connectionDialog(c) {
  const t = c.traffic;
  const closed = new AbortController();
  const [status, failed, events] = [el('p', { class: 'about', role: 'status' }), problem(), table('Trace', columns)];
  const start = button('Trace for one minute', trace, 'main needs-operator');
  // A client ID follows the client across reconnects.
  const query = c.client_id ? { client_id: c.client_id } : { connection: c.id };
  const command = c.client_id ? cli('connection trace', [], { 'client-id': c.client_id }) : cli('connection trace', [String(c.id)]);
  let pending = [];

  function draw() {
    for (const cells of pending) events.body.prepend(row(cells, columns).node);
    pending = [];
    while (events.body.children.length > maxRows) events.body.lastChild.remove();
  }
  async function trace() {
    const timer = setInterval(draw, drawInterval);
    start.disabled = true;
    failed.setText(null);
    try {
      const stream = await lines('connections/trace', query, closed.signal);
      events.node.hidden = false;
      setText(status, `Tracing. The newest ${maxRows} events are shown.`);
      for await (const line of stream) {
        if (line.error) throw new Error(line.error.message);
        const cells = cellsOf(line);
        if (cells && pending.push(cells) > maxRows) pending.shift();
      }
    } catch (err) {
      failed.setText(err);
    }
    clearInterval(timer);
    draw();
    setText(status, 'The trace has ended.');
    start.disabled = false;
  }

  const facts = [
    ['Client', [c.user, c.client_id, c.remote].filter(Boolean).join(', ')],
    ['Protocol', `${c.protocol} ${c.version ?? ''}, connected ${timestamp(c.connected_at)}`],
    ['TLS', c.tls ? [c.tls.version, c.tls.cipher, c.tls.subject].filter(Boolean).join(', ') : 'off'],
    ['In', `${plural(t.received, 'message')}, ${count(t.refused)} refused, ${bytes(t.bytes_in)}`],
    ['Out', `${plural(t.delivered, 'message')}, ${count(t.acknowledged)} acknowledged, ${count(t.rejected)} rejected, ${bytes(t.bytes_out)}`],
    ['Errors', count(t.errors)],
  ];
  events.node.hidden = true;
  const box = el('dialog', { class: 'trace', 'aria-label': `Connection ${c.id}`, onclose() {
    closed.abort();
    box.remove();
  } }, el('div', { class: 'stack' }, el('h2', {}, `Connection ${c.id}`),
    el('dl', {}, facts.flatMap(([name, value]) => [el('dt', {}, name), el('dd', {}, value)])),
    el('div', { class: 'same needs-operator' }, el('span', {}, 'CLI equivalent'), code(command).node),
    el('div', { class: 'buttons' }, start, button('Close', () => box.close())), failed.node, status, events.node));
  document.body.append(box);
  box.showModal();
}

// cellsOf returns the table cells for a line of a trace, or null for a heartbeat.
function cellsOf({ event: e, missed, notice }) {
  if (missed) return ['', 'gap', '', `${plural(missed, 'event')} missed, because this view is too slow.`];
  if (notice) return ['', 'gap', '', notice];
  if (!e) return null;
  const details = [e.message_id, e.sequence && `sequence ${e.sequence}`, e.bytes && bytes(e.bytes), e.detail, e.reason];
  return [new Date(e.at).toLocaleTimeString('sv'), e.kind, e.topic ?? e.queue ?? '', details.filter(Boolean).join(', ')];
}
