// The Connections and Sessions pages, and the Consumers tab of a queue.

import { request, path } from './api.js';
import { el, setText } from './dom.js';
import { button, choice, queueHash, readableName, row } from './components.js';
import { dialog } from './dialog.js';
import { pagedList } from './list.js';
import { pollersTable } from './explain.js';
import { connectionDialog } from './trace.js';
import { age, cli, count, rate, shards, timestamp } from './format.js';

// Other protocols, those of plugins, are found by the search.
const protocols = ['amqp', 'mqtt', 'openwire', 'sqs', 'stomp'];

const clientName = (c) => (c.client_id ? `${c.client_id} at ${c.remote}` : c.remote);

// summary lists the first few of a client's subscriptions.
const summary = (names, total) => names.slice(0, 3).join(', ') + (total > 3 ? ` and ${count(total - 3)} more` : '');

const unacked = (c) => (c.polls ? '–' : count(c.unacked));

// Automatic acknowledgements have no time, and a polling client may acknowledge over another connection.
const noAckTime = (c) => (!c.polls && c.traffic.delivered && !c.traffic.acknowledged ? 'never' : '–');

const connections = {
  field: 'connections',
  columns: ['Address', 'Protocol', 'TLS', 'User', 'Client ID', 'Subscriptions', '#In', '#In/s', '#Out', '#Out/s', '#Unacked', '#Age', ''],
  cells: (c) => [
    c.remote, `${c.protocol} ${c.version ?? ''}`, c.tls?.version.replace('TLS ', '') ?? 'off', c.user, c.client_id,
    summary((c.consumers ?? []).map((s) => s.topic ?? s.queue), c.subscriptions),
    count(c.traffic.received), rate(c.traffic.received_rate), count(c.traffic.delivered), rate(c.traffic.delivered_rate), unacked(c), age(c.connected_at),
  ],
  choices: { protocol: protocols },
  orders: {
    Protocol: 'protocol', TLS: 'tls', User: 'user', 'Client ID': 'client_id', '#In': 'received', '#In/s': 'received_rate',
    '#Out': 'delivered', '#Out/s': 'delivered_rate', '#Unacked': 'unacked', '#Age': 'age',
  },
  open: connectionDialog,
  searches: 'Search clients and subscriptions',
  action: 'Disconnect',
  confirm: (c) => ({
    title: `Disconnect ${clientName(c)}`,
    about: 'Unacknowledged STOMP, MQTT, OpenWire and AMQP messages return to their queues. The client may connect again.',
    command: () => cli('connection close', [String(c.id)]),
  }),
  done: (c) => `Disconnected ${clientName(c)}.`,
};

// consumers is like connections, for the subscriptions to one queue.
const consumers = {
  ...connections,
  columns: ['Address', 'Protocol', 'User', 'Client ID', 'Selector', 'Last error', '#Unacked', '#Prefetch limit', '#Last acknowledgement', '#Age', ''],
  cells: (c, each = (text) => c.consumers.map(text).filter(Boolean).join(', ')) => [
    c.remote, c.protocol, c.user, c.client_id, each((s) => s.selector), each((s) => s.last_error), unacked(c),
    each((s) => `${s.prefetch ? count(s.prefetch) : '–'}${s.at_limit ? ' (at limit)' : s.stalled ? ' (not reading)' : ''}`),
    each((s) => (s.acked_at ? `${age(s.acked_at)} ago` : noAckTime(c))), age(c.connected_at),
  ],
};

const sessionTopics = (s) => s.topics?.map((filter) => (!s.connected && s.qos_0_topics?.includes(filter) ? `${filter} (QoS 0, inactive)` : filter));

const sessions = {
  field: 'sessions',
  columns: ['Session', 'Protocol', 'User', 'State', 'Subscriptions', '#Messages', '#Unacknowledged', 'Expires', ''],
  cells: (s) => [readableName(s.id), s.protocol, s.user, s.connected ? 'connected' : 'offline', summary(sessionTopics(s), s.subscriptions), count(s.messages), count(s.unacked), timestamp(s.expires_at)],
  orders: { Session: 'id', '#Messages': 'messages', '#Unacknowledged': 'unacked' },
  sorted: 'id',
  choices: { protocol: protocols.filter((p) => p !== 'sqs'), state: ['connected', 'offline'] },
  searches: 'Search sessions, users and client IDs',
  action: 'Delete',
  confirm: (s) => ({
    title: `Delete ${readableName(s.id)}`, typed: readableName(s.id),
    about: `The client will be disconnected, and the session's subscriptions and messages (${count(s.messages)} now) will be deleted. This cannot be undone.`,
    command: () => cli('session rm', [s.id]),
  }),
  done: (s) => `Deleted session ${readableName(s.id)}.`,
};

export const connectionsPage = (_, query, app) => clientList(connections, 'Connections', '#/connections', query, app);
export const sessionsPage = (_, query, app) => clientList(sessions, 'Sessions', '#/sessions', query, app);

export function consumersTab(name, app, queue, query) {
  const list = clientList(consumers, 'Consumers', queueHash(name, 'consumers'), query, app, { queue: name });
  const pollers = pollersTable();
  list.node.append(pollers.node);
  return { node: list.node, async poll(signal) {
    await list.poll(signal);
    pollers.update(queue.explanation ?? {});
    setText(list.none, queue.now.polling ? 'No connections found. Clients poll this queue.' : 'No consumers found.');
  } };
}

// clientList shows connections or sessions.
function clientList(kind, title, base, query, { refresh }, fixed = {}) {
  const list = pagedList({
    ...kind, title, base, query, refresh, fixed, endpoint: kind.field, key: (item) => item.id, makeRow, nothing: `No ${title.toLowerCase()} found.`,
  });
  const incomplete = el('p', { class: 'warning', hidden: true });
  const inputs = [
    list.search(kind.searches), list.input('user', 'User', { placeholder: 'User (exact)' }),
    Object.entries(kind.choices).map(filterChoice),
  ];
  function filterChoice([name, values]) {
    const chosen = query.get(name) ?? '';
    const select = choice([...new Set(['', ...values, chosen])].map((v) => [v, v || `Any ${name}`]), chosen);
    select.ariaLabel = `Filter by ${name}`;
    select.addEventListener('change', () => list.change({ [name]: select.value }));
    return select;
  }
  function makeRow(item) {
    const remove = () => dialog({
      ...kind.confirm(item), label: kind.action, danger: true,
      async run() {
        await request('DELETE', path(kind.field, item.id));
        refresh();
        return kind.done(item);
      },
    });
    const [name, ...rest] = kind.cells(item);
    const r = row([kind.open ? button(name, () => kind.open(item), 'address') : name, ...rest, button(kind.action, remove, 'needs-operator')], kind.columns);
    return { node: r.node, update(latest) {
      item = latest;
      kind.cells(latest).slice(1).forEach((cell, i) => r.setText(i + 1, cell ?? ''));
    } };
  }
  return {
    title,
    none: list.none,
    node: el('div', { class: `stack ${kind.field}` }, el('div', { class: 'tools' }, inputs), incomplete, list.nodes),
    async poll(signal) {
      const page = await list.poll(signal);
      incomplete.hidden = !page.missing_shards;
      setText(incomplete, `The list is incomplete. No response from ${shards(page.missing_shards ?? [])}.`);
    },
  };
}
