// The SNS page lists the SNS topics, or the subscriptions of one.

import { get } from './api.js';
import { el, fill, setText, sync } from './dom.js';
import { button, code, empty, link, queueLink, row, table } from './components.js';
import { pagedList } from './list.js';
import { publishDialog } from './send.js';
import { age, cli, count } from './format.js';

const endpoint = 'plugins/sns/topics';
const equivalent = (...names) => [el('h2', {}, 'CLI equivalent'), code(cli('sns ls', names)).node];

export const snsPage = ([name], query, app) => (name ? topicPage(name, app) : listPage(query, app));

function listPage(query, { refresh }) {
  const columns = ['Name', '#Subscriptions', 'Name in other protocols', 'ARN'];
  const list = pagedList({
    title: 'SNS topics', base: '#/sns', query, refresh, columns, endpoint, field: 'topics', key: (t) => t.name,
    nothing: 'No SNS topics. Create one with CreateTopic, or declare it under sns.topics in the configuration file.',
    makeRow({ name, topic, arn }) {
      const r = row([link(`#/sns/${name}`, name), '', el('code', {}, topic), arn], columns);
      return { node: r.node, update: (t) => r.setText(1, count(t.subscriptions.length)) };
    },
  });
  return { title: 'SNS topics', node: el('div', { class: 'stack' }, list.nodes, equivalent()), poll: list.poll };
}

const columns = ['Endpoint', 'State', 'Format', 'Filter', 'Dead-letter queue', '#Backlog', '#Delivered', '#Failed', 'Last error'];

function topicPage(name, { refresh }) {
  let topic; // from the latest poll
  const arn = code('', 'ARN');
  const publish = button('Publish', () => publishDialog(topic.topic, refresh, topic.fifo ? 'fifo' : ''), 'main');
  const head = el('div', { class: 'stack' }, el('div', { class: 'same' }, el('span', {}, 'ARN'), arn.node), el('div', { class: 'tools needs-operator' }, publish));
  const about = el('p', { class: 'about' }, 'Only HTTP and HTTPS subscriptions have a backlog. Their counts include confirmation requests, and start at zero after a restart or failover.');
  const list = table('Subscriptions', columns);
  const none = empty();
  return {
    title: `SNS topic ${name}`,
    node: el('div', { class: 'stack cards' }, el('h2', {}, `SNS topic ${name}`), head, about, list.node, none, equivalent(name)),
    async poll(signal) {
      [topic] = (await get(endpoint, { name }, signal)).topics;
      head.hidden = !topic;
      arn.setText(topic?.arn ?? '');
      // Several subscriptions can show the same endpoint, because its path is hidden.
      const subscriptions = (topic?.subscriptions ?? []).map((s, position) => ({ ...s, position }));
      sync(list.body, subscriptions, (s) => JSON.stringify([s.position, s.protocol, s.endpoint, s.dead_letter_queue]), subscriptionRow);
      about.hidden = list.node.hidden = !subscriptions.length;
      none.hidden = !list.node.hidden;
      setText(none, topic ? 'No subscriptions.' : 'This topic does not exist.');
    },
  };
}

const maxPages = 10; // of up to 100 topics each

// showSNSSources fills a paragraph with links to the SNS topics that feed a queue, and reports whether there are any.
// The API cannot search by queue, so this function is too costly for every poll.
export async function showSNSSources(paragraph, queue, signal) {
  const feeds = (s) => (s.protocol === 'sqs' && s.endpoint === queue && s.state === 'confirmed') || s.dead_letter_queue === queue;
  const names = [];
  let after = '';
  try {
    for (let i = 0; i < maxPages && after !== undefined; i++) {
      const page = await get(endpoint, { after }, signal);
      names.push(...page.topics.filter((t) => t.subscriptions.some(feeds)).map((t) => t.name));
      after = page.next;
    }
  } catch {
    // The paragraph says that the list is incomplete.
  }
  fill(paragraph,
    names.length > 0 && ['SNS topics that feed this queue: ', el('span', { class: 'list' }, names.map((name) => el('span', {}, link(`#/sns/${name}`, name)))), '. '],
    after !== undefined && ['Not all ', link('#/sns', 'SNS topics'), ' could be checked for subscriptions of this queue.']);
  return names.length > 0;
}

function subscriptionRow({ protocol, endpoint: target, dead_letter_queue: deadLetters }) {
  const state = el('span');
  const [filter, error] = [el('code', { class: 'filter-policy' }), el('span', { class: 'last-error' })];
  const http = protocol.startsWith('http');
  const name = el('span', {}, !http && `${protocol} `, protocol === 'sqs' ? queueLink(target) : target);
  const r = row([name, state, '', filter, deadLetters ? queueLink(deadLetters) : '–', '', '', '', error], columns);
  return { node: r.node, update(s) {
    setText(state, s.queue_missing ? 'queue missing' : s.state);
    state.classList.toggle('failing', !!s.queue_missing);
    r.setText(2, s.raw ? 'raw' : 'envelope');
    setText(filter, s.filter_policy ? `${s.filter_policy_scope ? 'body: ' : ''}${s.filter_policy}` : '–');
    [s.backlog, s.delivered, s.failed].forEach((n, i) => r.setText(i + 5, http ? count(n ?? 0) : '–'));
    setText(error, s.last_error ? `${age(s.last_error_at)} ago: ${s.last_error}` : '–');
  } };
}
