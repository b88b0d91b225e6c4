// The Messages tab peeks at a queue without leasing messages or changing their receive counts.

import { request, get, path } from './api.js';
import { el, fill, setText, sync } from './dom.js';
import { button, code, dialog, empty, queueHash, queueLink, row, table } from './components.js';
import { sendDialog } from './send.js';
import { age, bytes, cli, count, timestamp, pretty, until } from './format.js';

const perPage = 20;
const maxBodyChars = 64 << 10; // longer bodies are truncated for display
const maxPrettyChars = 1 << 20; // longer JSON bodies are not pretty-printed
const columns = ['Message', 'State', '#Receives', '#Age', '#Size'];

export function messagesTab(name, app, queue, query) {
  const after = query.get('after') ?? '';
  const list = table('Messages', columns);
  const none = empty();
  const pages = el('p', { class: 'pages' });
  const stale = el('p', { class: 'stale' });
  let seen; // the queue's counters when the message list was loaded; if they change, the list is out of date

  async function peek(signal, q) {
    const page = await get(path('queues', name, 'messages'), { after, limit: perPage }, signal);
    seen = q && fingerprint(q);
    list.body.entries = undefined; // rebuild all rows, because the receipt handles in the old rows are stale
    fill(list.body);
    sync(list.body, page.messages, (m) => `${m.id} ${m.sequence}`, (m) => messageRow({ name, kind: q.kind }, m, refresh));
    list.node.hidden = !page.messages.length;
    none.hidden = !list.node.hidden;
    setText(none, after ? 'No more messages.' : 'The queue is empty. Publish a message, or see the Connect tab for client examples.');
    fill(pages, after && el('a', { href: queueHash(name) }, 'First page'), page.next && el('a', { href: `${queueHash(name)}?${new URLSearchParams({ after: page.next })}` }, 'Next page'));
    fill(stale);
  }
  const fingerprint = (q) => `${q.stats.enqueued} ${q.stats.messages} ${q.stats.in_flight}`;
  function refresh() {
    seen = undefined;
    app.refresh();
  }
  queue.reload = refresh;
  return {
    node: el('section', {}, el('h2', { class: 'hidden' }, 'Messages'), stale, list.node, none, pages),
    async poll(signal, q) {
      if (seen === undefined) await peek(signal, q);
      else if (seen !== fingerprint(q) && !stale.firstChild) {
        // Refresh automatically only if the list is empty, so rows do not move while the user reads them.
        if (list.node.hidden && !after) await peek(signal, q);
        else fill(stale, 'The queue has changed. ', button('Refresh', refresh, 'plain'));
      }
      for (const r of list.body.entries.values()) r.update();
    },
  };
}

function messageRow(queue, m, refresh) {
  const text = m.body ?? '';
  const preview = m.body_base64 ? `${count(atob(m.body_base64).length)} bytes of binary data` : text.slice(0, 200).replace(/\s+/g, ' ') || 'no body';
  const state = () => ({ ready: 'ready', in_flight: 'in flight', delayed: 'delayed' }[m.state] + (m.visible_at ? `, ${until(m.visible_at)} left` : '')).replaceAll(' ', '\u00a0');
  const size = m.body_base64 ? atob(m.body_base64).length : new Blob([text]).size;
  let details = null;
  const open = el('button', { type: 'button', class: 'open', 'aria-expanded': 'false', onclick() {
    if (details) details.remove();
    details = details ? null : el('tr', { class: 'details' }, el('td', { colspan: columns.length }, message(queue, m, refresh)));
    if (details) r.node.after(details);
    open.setAttribute('aria-expanded', String(!!details));
  } }, preview);
  const r = row([open, '', count(m.receives), '', bytes(size)], columns);
  return { node: r.node, update() { r.setText(1, state()); r.setText(3, age(m.enqueued_at)); } };
}

// message renders a message's details and action buttons. A retained message belongs to no queue: pass null as the
// queue, and the buttons are left out.
export function message(queue, m, refresh) {
  const properties = [
    ['ID', m.id], ['Sequence', m.sequence || ''], ['Published', timestamp(m.enqueued_at)], ['Expires', timestamp(m.expires_at)],
    ['First received', timestamp(m.first_received)], ['Topic', m.topic], ['Group', m.group], ['Deduplication ID', m.dedup_id],
    ['Content type', m.content_type], ['Priority', m.priority === 4 ? '' : m.priority],
    ['Dead letter', m.dead_letter && [`${m.dead_letter.reason.replace('_', ' ')}, `, timestamp(m.dead_letter.at), ', from ', queueLink(m.dead_letter.source)]],
  ].filter(([, v]) => v !== undefined && v !== '');
  return el('div', { class: 'message' },
    body(m),
    el('dl', { class: 'properties' }, properties.map(([k, v]) => [el('dt', {}, k), el('dd', {}, v)])),
    m.attributes && [el('h3', {}, 'Attributes'), el('dl', { class: 'properties' }, m.attributes.map((a) => [el('dt', {}, a.name), el('dd', {}, a.value ?? a.value_base64 ?? '', ' ', el('small', {}, a.type))]))],
    queue && el('div', { class: 'buttons' },
      !m.body_base64 && button('Publish a copy', () => sendDialog(queue.name, queue.kind, refresh, m)),
      m.receipt && button('Delete this message', () => remove(queue.name, m, refresh))),
    queue && !m.receipt && el('p', { class: 'empty' }, 'In a FIFO queue, only in-flight messages can be deleted.'));
}

function body(m) {
  const text = m.body ?? '';
  const raw = m.body_base64 ? Uint8Array.from(atob(m.body_base64), (c) => c.charCodeAt(0)) : null;
  const views = [];
  if (!raw) views.push(['Text', () => text]);
  if (!raw && text.length < maxPrettyChars && /^\s*[[{]/.test(text)) {
    try {
      JSON.parse(text);
      views.unshift(['JSON', () => pretty(text)]);
    } catch {
      // Invalid JSON: offer only the text and hex views.
    }
  }
  views.push(['Hex', () => hex(raw ?? new TextEncoder().encode(text))]);
  const shows = code('', 'Body');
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

const remove = (queue, m, refresh) => dialog({
  title: 'Delete message', about: `Message ${m.id} will be deleted from ${queue}, even if it is in flight.`,
  label: 'Delete message', danger: true,
  command: () => cli('queue rm-message', [queue, m.id]),
  async run() {
    const { results: [{ error }] } = await request('POST', path('queues', queue, 'settle'), { settlements: [{ receipt: m.receipt, action: 'delete' }] });
    if (error) throw new Error(error.message);
    refresh();
    return 'Message deleted.';
  },
});
