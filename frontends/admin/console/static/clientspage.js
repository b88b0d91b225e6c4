// The Connections and Sessions pages, and the Consumers tab of a queue.

import { request, path } from './api.js';
import { el, setText } from './dom.js';
import { button, dialog, queueHash, row } from './components.js';
import { pagedList } from './list.js';
import { pollersTable } from './explain.js';
import { age, cli, count, shards, timestamp } from './format.js';

const filters = [['user', 'User'], ['protocol', 'Protocol']];

// summary lists the first few of a client's subscriptions.
const summary = (names, total) => names.slice(0, 3).join(', ') + (total > 3 ? ` and ${count(total - 3)} more` : '');

const connections = {
  field: 'connections',
  columns: ['Address', 'Protocol', 'User', 'Client ID', 'Subscriptions', '#Unacknowledged', '#Age', ''],
  cells: (c) => [c.remote, c.protocol, c.user, c.client_id, summary((c.consumers ?? []).map((s) => s.topic ?? s.queue), c.subscriptions), count(c.unacked), age(c.connected_at)],
  orders: { User: 'user', 'Client ID': 'client_id', '#Unacknowledged': 'unacked', '#Age': 'age' },
  searches: 'Search clients and subscriptions',
  action: 'Disconnect',
  confirm: (c) => ({
    title: `Disconnect ${c.remote}`,
    about: 'Unacknowledged STOMP, MQTT, OpenWire and AMQP messages return to their queues. The client may connect again.',
    command: () => cli('connection close', [String(c.id)]),
  }),
};

// consumers is like connections, for the subscriptions to one queue.
const consumers = {
  ...connections,
  columns: ['Address', 'Protocol', 'User', 'Client ID', 'Selector', '#Unacknowledged', '#Prefetch limit', '#Last acknowledgement', '#Age', ''],
  cells: (c, each = (text) => c.consumers.map(text).filter(Boolean).join(', ')) => [
    c.remote, c.protocol, c.user, c.client_id, each((s) => s.selector), count(c.unacked),
    each((s) => `${s.prefetch ? count(s.prefetch) : '–'}${s.at_limit ? ' (at limit)' : s.stalled ? ' (not reading)' : ''}`),
    each((s) => (s.acked_at ? `${age(s.acked_at)} ago` : 'never')), age(c.connected_at),
  ],
};

const sessions = {
  field: 'sessions',
  columns: ['Session', 'Protocol', 'User', 'State', 'Subscriptions', '#Messages', '#Unacknowledged', 'Expires', ''],
  cells: (s) => [s.id, s.protocol, s.user, s.connected ? 'connected' : 'offline', summary(s.topics, s.subscriptions), count(s.messages), count(s.unacked), timestamp(s.expires_at)],
  orders: { Session: 'id', '#Messages': 'messages', '#Unacknowledged': 'unacked' },
  sorted: 'id',
  searches: 'Search sessions, users and client IDs',
  action: 'Delete',
  confirm: (s) => ({
    title: `Delete ${s.id}`, typed: s.id,
    about: `The client will be disconnected, and the session's subscriptions and messages (${count(s.messages)} now) will be deleted. This cannot be undone.`,
    command: () => cli('session rm', [s.id]),
  }),
};

export const connectionsPage = (_, query, app) => clientList(connections, 'Connections', '#/connections', query, app);
export const sessionsPage = (_, query, app) => clientList(sessions, 'Sessions', '#/sessions', query, app);

export function consumersTab(name, app, queue, query) {
  const list = clientList(consumers, 'Consumers', queueHash(name, 'consumers'), query, app, { queue: name });
  const pollers = pollersTable();
  list.node.append(pollers.node);
  return { node: list.node, async poll(signal) {
    await list.poll(signal);
    const polling = queue.explanation?.pollers ?? [];
    pollers.update(polling);
    setText(list.none, polling.length ? 'No client is subscribed or waiting now. These clients poll the queue:' : 'No consumers found.');
  } };
}

// clientList shows connections or sessions.
function clientList(kind, title, base, query, { refresh }, fixed = {}) {
  const list = pagedList({
    ...kind, title, base, query, refresh, fixed, endpoint: kind.field, key: (item) => item.id, makeRow, nothing: `No ${title.toLowerCase()} found.`,
  });
  const incomplete = el('p', { class: 'warning', hidden: true });
  const inputs = [list.search(kind.searches), filters.map(([name, label]) => list.input(name, label, { placeholder: `${label} (exact)` }))];
  function makeRow(item) {
    const remove = () => dialog({
      ...kind.confirm(item), label: kind.action, danger: true,
      async run() {
        await request('DELETE', path(kind.field, item.id));
        refresh();
      },
    });
    const r = row([...kind.cells(item), button(kind.action, remove, 'needs-operator')], kind.columns);
    return { node: r.node, update: (latest) => kind.cells(latest).forEach((cell, i) => r.setText(i, cell ?? '')) };
  }
  return {
    title,
    none: list.none,
    node: el('div', { class: 'stack' }, el('div', { class: 'tools' }, inputs), incomplete, list.nodes),
    async poll(signal) {
      const page = await list.poll(signal);
      incomplete.hidden = !page.missing_shards;
      setText(incomplete, `The list is incomplete. No response from ${shards(page.missing_shards ?? [])}.`);
    },
  };
}
