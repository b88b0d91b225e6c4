// The Topics page shows bindings, subscriptions, retained messages and live messages. Each tab has its own URL.

import { canReadMessages, queryString, request, saveIf } from './api.js';
import { el } from './dom.js';
import { publishDialog } from './send.js';
import { button, empty, field, link, queueHash, queueLink, row, text } from './components.js';
import { dialog, failureNotice, notice, withWarning } from './dialog.js';
import { pagedList } from './list.js';
import { liveTab, preview } from './livetab.js';
import { showSNSSources } from './snspage.js';
import { cli, plural, timestamp } from './format.js';

const forOperators = (open) => (...args) => (canReadMessages() ? open(...args) : { node: empty('Viewing messages requires the operator role.') });

const tabs = [
  { at: '', name: 'Bindings', open: (query, app) => bindingsTab('', query, app) },
  { at: 'subscriptions', name: 'Subscriptions', open: subscriptionsTab },
  { at: 'retained', name: 'Retained', open: forOperators(retainedTab) },
  { at: 'live', name: 'Live', open: forOperators(liveTab) },
];

export function topicsPage([at = ''], query, app) {
  const chosen = tabs.find((t) => t.at === at) ?? tabs[0];
  const tab = chosen.open(query, app);
  return {
    title: chosen.name,
    node: el('div', {}, el('div', { class: 'tools needs-operator' }, button('Publish', () => publishDialog('', tab.refresh ?? app.refresh), 'main')), tab.node),
    poll: (signal) => tab.poll?.(signal),
  };
}

const bindingList = (options) => pagedList({
  endpoint: 'topics/bindings', field: 'bindings', key: (b) => JSON.stringify([b.filter, b.queue, b.version]), ...options,
});

// bindingsTab lists the bindings of the named queue. Without a name, it lists those of all ordinary queues.
export function bindingsTab(queue, query, { node, refresh }) {
  const columns = ['Filter', 'Queue', 'Selector', 'Origin', ''];
  const list = bindingList({
    title: 'Bindings', base: queue ? queueHash(queue, 'bindings') : '#/topics', query, refresh, columns,
    fixed: queue ? { queue } : { kind: 'queue' }, orders: { Filter: 'filter', Queue: 'queue' },
    nothing: 'No bindings. A bound queue receives a copy of every message published to a matching topic.',
    makeRow: (b) => row([el('code', {}, b.filter), queueLink(b.queue), b.selector ?? '', b.origin,
      el('div', { class: 'buttons needs-operator' },
        button('Edit', () => bind(b, refresh)), button('Unbind', () => unbind(b, refresh)))], columns),
  });
  const tools = el('div', { class: 'tools' }, list.search('Search filters and queues'), button('Add binding', () => bind({ queue }, refresh), 'needs-operator'));
  const sns = queue ? el('p', { class: 'sns-sources' })
    : el('p', { class: 'about' }, 'Subscriptions to ', link('#/sns', 'SNS topics'), ' also copy messages to queues, but are not listed here.');
  let fedBySNS; // undefined until it has been checked
  return { node: el('div', { class: 'stack' }, tools, list.nodes, sns), async poll(signal) {
    sns.hidden = !node.sns?.enabled; // node is empty until the first poll
    if (queue && !sns.hidden) fedBySNS ??= await showSNSSources(sns, queue, signal);
    await list.poll(signal);
    if (fedBySNS && !query.get('search')) list.none.hidden = true;
  } };
}

function subscriptionsTab(query, { refresh }) {
  const columns = ['Filter', 'Session', 'Selector', 'Protocol'];
  const list = bindingList({
    title: 'Subscriptions', base: '#/topics/subscriptions', query, refresh, columns, fixed: { kind: 'subscription' },
    orders: { Filter: 'filter', Session: 'queue' }, nothing: 'No stored subscriptions.',
    makeRow: (b) => row([el('code', {}, b.filter), queueLink(b.queue), b.selector ?? '', b.origin], columns),
  });
  const about = el('p', { class: 'about' }, 'Durable, shared and persistent QoS 1 and 2 subscriptions. To remove one, delete its ', link('#/sessions', 'session'),
    '. Other subscriptions are listed with their ', link('#/connections', 'connections'), '.');
  return { node: el('div', { class: 'stack' }, about, el('div', { class: 'tools' }, list.search('Search filters and sessions')), list.nodes), poll: list.poll };
}

// bind adds a binding, or changes the selector of one that has a version.
function bind(b, refresh) {
  const filter = text({ required: true, value: b.filter, placeholder: 'orders/#' });
  const queue = text({ required: true, value: b.queue });
  const selector = text({ value: b.selector, placeholder: "color = 'red'" });
  dialog({
    title: b.version ? `Edit the binding of ${b.queue} to ${b.filter}` : 'Add binding', label: b.version ? 'Save' : 'Bind',
    fields: [
      !b.version && field('Filter', filter, '+ matches one level; a trailing # matches all remaining levels.'),
      !b.version && field('Queue', queue),
      field('Selector', selector, 'Optional. Only matching messages are routed to the queue.'),
    ],
    command: () => filter.value && queue.value && cli('topic bind', [filter.value, queue.value], { selector: selector.value }),
    async run() {
      const binding = { filter: filter.value, queue: queue.value, selector: selector.value };
      const { warning } = await saveIf('POST', 'topics/bindings', b.version ?? 0, binding);
      refresh();
      return withWarning(`${b.version ? 'Saved' : 'Added'} the binding of ${queue.value} to ${filter.value}.`, warning);
    },
  });
}

const unbind = ({ filter, queue, version }, refresh) => dialog({
  title: 'Remove binding', label: 'Unbind',
  about: `${queue} will stop receiving messages from ${filter}. Queued messages are kept.`,
  command: () => cli('topic unbind', [filter, queue]),
  async run() {
    await saveIf('DELETE', `topics/bindings?${new URLSearchParams({ filter, queue })}`, version);
    refresh();
    return `Removed the binding of ${queue} to ${filter}.`;
  },
});

// retainedTab reads messages only when the user asks for them, because the audit log records every read.
function retainedTab(query, app) {
  let [requested, loaded] = [1, 0];
  function refresh() {
    requested++;
    app.refresh();
  }
  const columns = ['Topic', 'Message', '#Published'];
  const list = pagedList({
    title: 'Retained messages', base: '#/topics/retained', query, refresh, columns, endpoint: 'topics/retained', field: 'retained',
    orders: { Topic: 'topic', '#Published': 'published' }, sorted: 'topic',
    nothing: 'No retained messages. Publish with "Retain" to store the latest message for a topic.',
    key: (r) => `${r.topic} ${r.message.id}`,
    makeRow: ({ topic, message }) => row([el('code', {}, topic), preview(message), timestamp(message.enqueued_at)], columns),
  });
  // A half-typed filter is often invalid, so apply it only when it is complete.
  const filter = list.input('filter', 'Topic filter', {
    placeholder: 'Filter, such as devices/#', 'data-filter': true, oninput: null, onchange: (e) => list.change({ filter: e.target.value }),
  });
  const remove = button('Delete matching', () => {
    if (query.get('search')) notice('Clear the search first, because a deletion uses only the topic filter.');
    else confirmDelete(filter.value || '#', refresh).catch((err) => failureNotice(err));
  });
  const tools = el('div', { class: 'tools' }, filter, list.search('Search topics'), button('Refresh', refresh), remove);
  return { node: el('div', { class: 'stack' }, tools, list.nodes), refresh, async poll(signal) {
    const wanted = requested;
    if (loaded !== wanted) await list.poll(signal);
    loaded = wanted;
  } };
}

// deleteRetained deletes or counts all retained messages that a query selects. It returns their number, and for a dry run
// the value of the parameter as_of.
async function deleteRetained(query) {
  const total = { n: 0, asOf: 0 };
  for (let after = ''; after !== undefined;) {
    const page = await request('DELETE', `topics/retained${queryString({ ...query, after })}`);
    total.n += page.deleted;
    total.asOf = Math.max(total.asOf, page.as_of ?? 0);
    after = page.next;
  }
  return total;
}

async function confirmDelete(filter, refresh) {
  const { n, asOf } = await deleteRetained({ filter, dry_run: true });
  const hidden = /^[#+]/.test(filter) ? ' This filter does not match topics that start with $.' : '';
  if (!n) return notice(`No retained messages match ${filter}.${hidden}`);
  return dialog({
    title: 'Delete retained messages', label: 'Delete', danger: true, typed: filter,
    about: [`${plural(n, 'retained message')} matching ${filter} will be deleted. Those that are published from now on stay.${hidden}`,
      'Subscribers receive nothing. This cannot be undone.'],
    command: () => cli('topic rm-retained', [filter]),
    async run() {
      const deleted = await deleteRetained({ filter, as_of: asOf || '' }).finally(refresh);
      return `Deleted ${plural(deleted.n, 'retained message')}.`;
    },
  });
}
