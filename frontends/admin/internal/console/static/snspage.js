// The SNS page lists the SNS topics, or the subscriptions of one.

import { get } from './api.js';
import { el, fill, setText } from './dom.js';
import { button, code, empty, link, queueLink, row } from './components.js';
import { pagedList } from './list.js';
import { publishDialog } from './send.js';
import { removeTopicDialog, resumeDialog, snsPath, subscriptionDialog, topicDialog, unsubscribeDialog } from './snsdialogs.js';
import { age, cli, count } from './format.js';

const equivalent = (...names) => [el('h2', {}, 'CLI equivalent'), code(cli('sns ls', names)).node];

export const snsPage = ([name], query, app) => (name ? topicPage(name, query, app) : listPage(query, app));

function listPage(query, { refresh }) {
  const columns = ['Name', '#Subscriptions', 'Name in other protocols', 'ARN'];
  const list = pagedList({
    title: 'SNS topics', base: '#/sns', endpoint: snsPath(), fixed: { brief: true }, field: 'topics',
    query, refresh, columns, orders: { Name: 'name', '#Subscriptions': 'subscriptions' }, sorted: 'name',
    nothing: 'No SNS topics. An SNS topic sends a copy of each message to its subscribed queues and HTTP endpoints.',
    key: (t) => t.name,
    makeRow({ name, topic, arn }) {
      const r = row([link(`#/sns/${name}`, name), '', el('code', {}, topic), arn], columns);
      return { node: r.node, update: (t) => r.setText(1, count(t.subscription_count)) };
    },
  });
  const add = button('Add a topic', () => topicDialog({}, refresh), 'needs-operator main');
  const tools = el('div', { class: 'tools' }, list.search('Search SNS topics'), add);
  return { title: 'SNS topics', node: el('div', { class: 'stack' }, tools, list.nodes, equivalent()), poll: list.poll };
}

const columns = ['Endpoint', 'State', 'Format', 'Filter', 'Dead-letter queue', '#Backlog', '#Delivered', '#Failed', ''];

function topicPage(name, query, { refresh }) {
  let topic; // from the latest poll
  const arn = code('', 'ARN');
  const edit = button('Edit topic', () => topicDialog(topic, refresh));
  const remove = button('Remove topic', () => removeTopicDialog(topic));
  const declared = el('span', { class: 'about' }, 'The topic is declared in the configuration file.');
  const actions = el('div', { class: 'tools needs-operator' },
    button('Publish', () => publishDialog(topic.topic, refresh, topic.fifo ? 'fifo' : ''), 'main'),
    button('Add a subscription', () => subscriptionDialog(name, {}, refresh)), edit, remove, declared);
  const list = pagedList({
    title: 'Subscriptions', base: `#/sns/${encodeURIComponent(name)}`, endpoint: snsPath(name, 'subscriptions'),
    fixed: { paths: true }, field: 'subscriptions', query, refresh, columns, nothing: 'No subscriptions.',
    orders: { Endpoint: 'endpoint', '#Delivered': 'delivered', '#Failed': 'failed' }, sorted: 'endpoint',
    key: (s) => `${s.id} ${s.path} ${s.dead_letter_queue}`, makeRow: (s) => subscriptionRow(name, s, refresh),
  });
  const about = el('p', { class: 'about' }, 'Only administrators see the path and query of a URL, which can be secret. ' +
    'Only HTTP and HTTPS subscriptions have a backlog. ' +
    'Their counts include confirmation requests, and start at zero after a restart or failover.');
  const content = el('div', { class: 'stack' },
    el('div', { class: 'same' }, el('span', {}, 'ARN'), arn.node), actions, list.nodes, about);
  const missing = empty('This topic does not exist.');
  return {
    title: `SNS topic ${name}`,
    node: el('div', { class: 'stack' }, el('h2', {}, `SNS topic ${name}`), content, missing, equivalent(name)),
    async poll(signal) {
      [topic] = (await get(snsPath(), { name, brief: true }, signal)).topics;
      content.hidden = !topic;
      missing.hidden = !!topic;
      if (!topic) return;
      arn.setText(topic.arn);
      edit.hidden = remove.hidden = !!topic.declared;
      declared.hidden = !topic.declared;
      await list.poll(signal);
      about.hidden = list.table.hidden;
    },
  };
}

// showSNSSources fills a paragraph with links to the SNS topics that feed a queue, and reports whether there are any.
export async function showSNSSources(paragraph, queue, signal) {
  const page = await get(snsPath(), { queue, brief: true }, signal).catch(() => null);
  const links = (page?.topics ?? []).map(({ name }) => el('span', {}, link(`#/sns/${name}`, name)));
  const incomplete = !page || !!page.next;
  fill(paragraph,
    links.length > 0 && ['SNS topics that feed this queue: ', el('span', { class: 'list' }, links), '. '],
    incomplete && ['Not all ', link('#/sns', 'SNS topics'), ' could be checked for subscriptions of this queue.']);
  return links.length > 0;
}

function subscriptionRow(topic, sub, refresh) {
  const { protocol, endpoint, dead_letter_queue: deadLetters } = sub;
  let latest = sub;
  const state = el('span');
  const filter = el('code', { class: 'filter-policy' });
  const error = el('span', { class: 'last-error' });
  const http = protocol.startsWith('http');
  const name = el('span', {}, !http && `${protocol} `, protocol === 'sqs' ? queueLink(endpoint) : endpoint + (sub.path ?? ''),
    http && [' ', el('small', { class: 'source' }, `webhook ${sub.id}`)]);
  const edit = button('Edit', () => subscriptionDialog(topic, latest, refresh));
  const resume = button('Resume', () => resumeDialog(topic, latest, refresh));
  const remove = button('Unsubscribe', () => unsubscribeDialog(topic, latest, refresh));
  const declared = el('span', { class: 'about' }, 'declared');
  const actions = el('div', { class: 'buttons needs-operator' }, resume, edit, remove, declared);
  const dead = deadLetters ? queueLink(deadLetters) : '–';
  const r = row([name, [state, ' ', error], '', filter, dead, '', '', '', actions], columns);
  return { node: r.node, update(s) {
    latest = s;
    setText(state, s.queue_missing ? 'queue missing' : s.paused ? 'paused' : s.state);
    state.classList.toggle('failing', !!(s.queue_missing || s.paused));
    resume.hidden = !s.paused;
    r.setText(2, s.raw ? 'raw' : 'envelope');
    setText(filter, s.filter_policy ? `${s.filter_policy_scope ? 'body: ' : ''}${s.filter_policy}` : '–');
    [s.backlog, s.delivered, s.failed].forEach((n, i) => r.setText(i + 5, http ? count(n ?? 0) : '–'));
    error.hidden = !s.last_error;
    setText(error, s.last_error ? `Failed ${age(s.last_error_at)} ago: ${s.last_error}` : '');
    edit.hidden = !!s.declared || s.state === 'deleted';
    remove.hidden = !!s.declared;
    declared.hidden = !s.declared;
  } };
}
