// The Messages tab lists and searches a queue without leasing messages or changing their receive counts.

import { el, setText } from './dom.js';
import { button, code, queueLink } from './components.js';
import { stateProperties, stateText } from './explain.js';
import { filterForm } from './filter.js';
import { gone } from './recheck.js';
import { searchTab, selectableRow } from './searchtab.js';
import { messageActions, selectionActions } from './selection.js';
import { sendDialog } from './send.js';
import { exportDialog, importDialog, saveFile } from './transfer.js';
import { age, bytes, count, timestamp, pretty, showSpaces } from './format.js';

const maxBodyChars = 64 << 10; // longer bodies are truncated for display
const maxPrettyChars = 1 << 20; // longer JSON bodies are not pretty-printed
const columns = ['Message', 'State', 'Group', '#Receives', '#Age', '#Size', 'Expires'];

export const messagesTab = (name, app, queue, query) => searchTab(name, app, queue, {
  title: 'Messages', at: '', noun: ['message', 'messages'], columns, reverse: query.get('reverse') === 'true',
  nothing: (q) => (q.stats.messages
    ? 'No messages to show. The figures above include expired messages until the broker removes them.'
    : 'The queue is empty. Publish a message, or see the Connect tab for the addresses for clients.'),
  total: (q) => q.stats.messages,
  fingerprint: ({ stats }) => `${stats.enqueued} ${stats.messages} ${stats.in_flight}`,
  makeRow: (m, refresh) => messageRow({ name, kind: queue.now.kind }, m, refresh),
  makeForm: (buttons, refresh) => filterForm(query, buttons, button('Import', () => importDialog(name, refresh))),
  exportAs: (filter) => exportDialog(name, filter),
  makeActions(selection, refresh) {
    const nodes = selectionActions(name, selection, refresh);
    const [redrive] = nodes;
    return { nodes, update(messages) { redrive.hidden = !messages.some((m) => m.dead_letter); } };
  },
});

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

function messageRow(queue, m, refresh) {
  const size = m.body_base64 ? atob(m.body_base64).length : new Blob([m.body ?? '']).size;
  const cells = ['', m.group ?? '', count(m.receives), '', bytes(size), timestamp(m.expires_at) || 'never'];
  const r = selectableRow(m, previewText(m), cells, columns, () => message(queue, m, refresh));
  let drawnState = m.state;
  return { ...r, update() {
    r.setText(1, stateText(m).replaceAll(' ', '\u00a0').replaceAll(',\u00a0', ', '));
    r.setText(3, count(m.receives));
    r.setText(4, age(m.enqueued_at));
    if (drawnState !== m.state) r.redrawDetails();
    drawnState = m.state;
  } };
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
    m.attributes && [el('h3', {}, 'Attributes'), el('dl', { class: 'properties' }, m.attributes.map((a) => [el('dt', {}, showSpaces(a.name)), el('dd', {}, a.value ?? a.value_base64 ?? '', ' ', el('small', {}, a.type))]))],
    queue && el('div', { class: 'buttons' },
      button('Publish a copy', () => sendDialog(queue.name, queue.kind, refresh, m)),
      m.state !== gone && messageActions(queue.name, m, refresh)));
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
  views.push(['Hex', (limit) => hex(raw ?? new TextEncoder().encode(text), limit)]);
  const shows = code('', `Body of message ${m.id}`);
  const long = el('p', { class: 'empty' });
  const choose = (at) => {
    const [, render] = views[at];
    const content = render(maxBodyChars);
    const shortened = content.length > maxBodyChars;
    shows.setText(content.slice(0, maxBodyChars), () => render(Infinity));
    setText(long, shortened ? `Showing the first ${count(maxBodyChars)} characters. Copy and Download take the whole body.` : '');
    buttons.forEach((b, i) => b.setAttribute('aria-pressed', String(i === at)));
  };
  const buttons = views.map(([name], i) => button(name, () => choose(i)));
  choose(0);
  const download = button('Download body', () => saveFile(`${m.id}.${raw ? 'bin' : 'txt'}`, [raw ?? text]));
  const formats = el('div', { class: 'views', role: 'group', 'aria-label': 'Body format' }, buttons);
  return el('div', { class: 'body' }, el('div', { class: 'tools' }, formats, download), shows.node, long);
}

// hex returns a hex dump with 16 bytes per line, stopping soon after limit characters.
function hex(raw, limit) {
  const lines = [];
  for (let i = 0; i < raw.length && lines.length * 74 <= limit; i += 16) {
    const part = [...raw.subarray(i, i + 16)];
    lines.push(`${i.toString(16).padStart(6, '0')}  ${part.map((b) => b.toString(16).padStart(2, '0')).join(' ').padEnd(47)}  ${part.map((b) => (b > 31 && b < 127 ? String.fromCharCode(b) : '.')).join('')}`);
  }
  return lines.join('\n');
}
