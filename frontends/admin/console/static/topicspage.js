// The Topics page shows bindings and retained messages.

import { canReadMessages, request, get } from './api.js';
import { el, setText, set, sync } from './dom.js';
import { publishDialog } from './send.js';
import { message } from './messagestab.js';
import { button, dialog, empty, field, link, queueHash, queueLink, row, table, text } from './components.js';
import { age, cli } from './format.js';

const perPage = 100;
const retainedPerPage = 50;

export function topicsPage(_, query, app) {
  const values = canReadMessages() ? retained(query) : null;
  const bindings = bindingsTab('', query, app);
  return {
    title: 'Topics',
    node: el('div', {}, el('div', { class: 'tools needs-operator' }, button('Publish', () => publishDialog('', app.refresh), 'main')), bindings.node, values?.node),
    poll: (signal) => Promise.all([bindings.poll(signal), values?.poll(signal)]),
  };
}

// bindingsTab lists the bindings of the named queue. Without a name, it lists all bindings.
export function bindingsTab(queue, query = new URLSearchParams(), app = undefined) {
  const after = query.get('bindings') ?? '';
  const columns = ['Filter', 'Queue', 'Selector', 'Origin', ''];
  const list = table('Bindings', columns);
  const none = empty('No bindings. A bound queue receives a copy of every message published to a matching topic.');
  const next = link('', 'Next page');
  let last = () => {};
  const refresh = () => { last(); app?.refresh(); };
  return {
    node: el('section', {}, el('div', { class: 'head' }, el('h2', {}, 'Bindings'), button('Add binding', () => bind(queue, refresh), 'needs-operator')), list.node, none, el('p', { class: 'pages' }, next)),
    async poll(signal) {
      last = () => this.poll().catch(() => {});
      const page = await get('topics/bindings', { queue, after, limit: perPage }, signal);
      list.node.hidden = !page.bindings.length;
      none.hidden = !list.node.hidden;
      sync(list.body, page.bindings, (b) => JSON.stringify([b.filter, b.queue, b.selector]), (b) => row([
        el('code', {}, b.filter), queueLink(b.queue), b.selector ?? '', b.origin, button('Unbind', () => unbind(b, refresh), 'needs-operator'),
      ], columns));
      next.hidden = !page.next;
      if (page.next) set(next, 'href', `${queue ? queueHash(queue, 'bindings') : '#/topics'}?${new URLSearchParams({ bindings: page.next })}`);
    },
  };
}

function bind(name, refresh) {
  const filter = text({ required: true, placeholder: 'orders/#' });
  const queue = text({ required: true, value: name });
  const selector = text({ placeholder: "color = 'red'" });
  dialog({
    title: 'Add binding', label: 'Bind',
    fields: [field('Filter', filter, '+ matches one level; a trailing # matches all remaining levels.'), field('Queue', queue), field('Selector', selector, 'Optional. Only matching messages are routed to the queue.')],
    command: () => filter.value && queue.value && cli('topic bind', [filter.value, queue.value], { selector: selector.value }),
    async run() {
      await request('POST', 'topics/bindings', { filter: filter.value, queue: queue.value, ...(selector.value && { selector: selector.value }) });
      refresh();
    },
  });
}

const unbind = (b, refresh) => dialog({
  title: 'Remove binding', about: `${b.queue} will stop receiving messages from ${b.filter}. Queued messages are kept.`, label: 'Unbind',
  command: () => cli('topic unbind', [b.filter, b.queue]),
  async run() {
    await request('DELETE', `topics/bindings?${new URLSearchParams({ filter: b.filter, queue: b.queue })}`);
    refresh();
  },
});

function retained(query) {
  const columns = ['Topic', 'Message', '#Age'];
  const list = table('Retained messages', columns);
  const none = empty();
  const next = link('', 'Next page');
  const after = query.get('retained') ?? '';
  const filter = text({ type: 'search', value: query.get('filter') ?? '', placeholder: 'Filter, such as devices/#', 'aria-label': 'Topic filter', 'data-filter': true,
    onchange() {
      location.hash = `#/topics${filter.value ? `?${new URLSearchParams({ filter: filter.value })}` : ''}`;
    } });
  return {
    node: el('section', {}, el('div', { class: 'head' }, el('h2', {}, 'Retained messages'), filter), list.node, none, el('p', { class: 'pages' }, next)),
    async poll(signal) {
      const page = await get('topics/retained', { filter: query.get('filter') ?? '', after, limit: retainedPerPage }, signal);
      list.node.hidden = !page.retained.length;
      none.hidden = !list.node.hidden;
      setText(none, query.get('filter') ? 'No retained messages match the filter.' : 'No retained messages. Publish with "Retain" to store the latest message for a topic.');
      sync(list.body, page.retained, (r) => `${r.topic} ${r.message.id}`, (r) => valueRow(r, columns));
      next.hidden = !page.next;
      if (page.next) set(next, 'href', `#/topics?${new URLSearchParams({ ...(query.get('filter') && { filter: query.get('filter') }), retained: page.next })}`);
    },
  };
}

function valueRow({ topic, message: m }, columns) {
  let details = null;
  const open = el('button', { type: 'button', class: 'open', 'aria-expanded': 'false', onclick() {
    if (details) details.remove();
    details = details ? null : el('div', {}, message(null, m));
    if (details) open.after(details);
    open.setAttribute('aria-expanded', String(!!details));
  } }, m.body?.slice(0, 200) || (m.body_base64 ? 'binary data' : 'no body'));
  const r = row([el('code', {}, topic), open, ''], columns);
  return { node: r.node, update: (next) => r.setText(2, age(next.message.enqueued_at)) };
}
