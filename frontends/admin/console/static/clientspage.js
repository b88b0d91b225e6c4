// The Connections and Sessions pages, and the Consumers tab of a queue.

import { request, get, path } from './api.js';
import { el, set, setText, sync } from './dom.js';
import { button, dialog, empty, link, queueHash, row, table, text } from './components.js';
import { pollersTable } from './explain.js';
import { age, cli, count, shards, timestamp } from './format.js';

const perPage = 50;
const filters = [['user', 'User'], ['client_id', 'Client ID'], ['protocol', 'Protocol']];

// summary lists the first few of a client's subscriptions.
const summary = (names, total) => names.slice(0, 3).join(', ') + (total > 3 ? ` and ${count(total - 3)} more` : '');

const connections = {
  field: 'connections',
  columns: ['Address', 'Protocol', 'User', 'Client ID', 'Subscriptions', '#Unacknowledged', '#Age', ''],
  cells: (c) => [c.remote, c.protocol, c.user, c.client_id, summary((c.consumers ?? []).map((s) => s.topic ?? s.queue), c.subscriptions), count(c.unacked), age(c.connected_at)],
  action: 'Disconnect',
  confirm: (c) => ({
    title: `Disconnect ${c.remote}`,
    about: 'Unacknowledged STOMP, MQTT and OpenWire messages return to their queues. The client may connect again.',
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
  action: 'Delete',
  confirm: (s) => ({
    title: `Delete ${s.id}`, typed: s.id,
    about: 'The client will be disconnected, and the session\'s subscriptions and messages will be deleted. This cannot be undone.',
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

// clientList shows connections or sessions. The filters and the position in the list are kept in the URL.
function clientList(kind, title, base, query, { refresh }, fixed = {}) {
  const list = table(title, kind.columns);
  const none = empty(`No ${title.toLowerCase()} found.`);
  const incomplete = el('p', { class: 'warning', hidden: true });
  const first = link('', 'First page');
  const next = link('', 'Next page');
  const hash = (after) => `${base}?${new URLSearchParams(Object.entries({ ...Object.fromEntries(query), after }).filter(([, v]) => v))}`;
  const inputs = filters.map(([name, label], i) => text({
    type: 'search', value: query.get(name), 'data-filter': i === 0, placeholder: `${label} (exact)`, 'aria-label': label,
    oninput(e) {
      query.set(name, e.target.value);
      query.delete('after');
      history.replaceState(null, '', hash(''));
      refresh();
    },
  }));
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
    none,
    node: el('div', { class: 'stack' }, el('div', { class: 'tools' }, inputs), incomplete, list.node, none, el('p', { class: 'pages' }, first, next)),
    async poll(signal) {
      const page = await get(kind.field, { ...Object.fromEntries(query), ...fixed, limit: perPage }, signal);
      sync(list.body, page[kind.field], (item) => item.id, makeRow);
      list.node.hidden = !page[kind.field].length;
      none.hidden = !list.node.hidden;
      incomplete.hidden = !page.missing_shards;
      setText(incomplete, `The list is incomplete. No response from ${shards(page.missing_shards ?? [])}.`);
      first.hidden = !query.get('after');
      next.hidden = !page.next;
      set(first, 'href', hash(''));
      set(next, 'href', hash(page.next));
    },
  };
}
