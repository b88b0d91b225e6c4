// Dialogs that create, edit and remove SNS topics and subscriptions.

import { APIError, path, queryString, saveIf } from './api.js';
import { el } from './dom.js';
import { choice, field, text } from './components.js';
import { dialog, navigate, withWarning } from './dialog.js';
import { cli, plural } from './format.js';

// snsPath returns the API endpoint of the SNS topics, or of something below them.
export const snsPath = (...parts) => path('plugins', 'sns', 'topics', ...parts);

// endpointName names a subscription. Only an administrator gets the path of a URL, so a webhook needs its ID to be unique.
const endpointName = ({ protocol, endpoint, path: rest = '', id }) => (protocol.startsWith('http') ? `${endpoint}${rest} (webhook ${id})` : endpoint);

// topicDialog edits a topic, or creates one if the topic has no name.
export function topicDialog(topic, refresh) {
  const name = text({ required: true, value: topic.name, pattern: '[\\w\\-]+(\\.fifo)?', oninput: draw });
  const dedup = el('input', { type: 'checkbox', checked: topic.content_dedup });
  const size = el('input', {
    type: 'number', min: 1 << 10, max: 1 << 20, value: topic.max_message_bytes, placeholder: 256 << 10,
  });
  const dedupField = field('Content-based deduplication', dedup, 'Messages then need no deduplication ID.');
  function draw() {
    dedupField.hidden = !name.value.endsWith('.fifo');
  }
  draw();
  const contentDedup = () => dedup.checked && !dedupField.hidden;
  dialog({
    title: topic.name ? `Edit SNS topic ${topic.name}` : 'Add an SNS topic',
    label: topic.name ? 'Save' : 'Add',
    fields: [
      !topic.name && field('Name', name, 'Letters, digits, - and _. The suffix .fifo makes a FIFO topic.'),
      dedupField,
      field('Largest message in bytes', size),
    ],
    command: () => !topic.name && name.value &&
      cli('sns create', [name.value], { 'content-dedup': contentDedup(), 'max-message-bytes': size.value }),
    async run() {
      const settings = { content_dedup: contentDedup(), max_message_bytes: Number(size.value) };
      await saveIf('PUT', snsPath(name.value), topic.version ?? 0, settings);
      if (topic.name) refresh();
      else navigate(`#/sns/${name.value}`);
      return `${topic.name ? 'Saved' : 'Added'} SNS topic ${name.value}.`;
    },
  });
}

export function removeTopicDialog({ name, version, subscription_count: subscriptions, subscriptions_version: seen }) {
  dialog({
    title: `Remove SNS topic ${name}`, label: 'Remove', danger: true, typed: subscriptions ? name : undefined,
    about: `This removes all of its subscriptions; it now has ${plural(subscriptions, 'subscription')}. ` +
      'Queues keep their messages. Messages that wait for an HTTP endpoint are deleted.',
    command: () => cli('sns rm', [name]),
    async run() {
      await saveIf('DELETE', snsPath(name) + queryString({ if_subscriptions: seen }), version);
      navigate('#/sns');
      return `Removed SNS topic ${name}.`;
    },
  });
}

// subscriptionDialog edits a subscription, or creates one if the subscription has no ID.
export function subscriptionDialog(topic, sub, refresh) {
  const endpoint = text({ required: true });
  const raw = el('input', { type: 'checkbox', checked: sub.raw });
  const example = '{"total": [{"numeric": [">=", 100]}]}';
  const policy = el('textarea', { rows: 4, spellcheck: 'false', placeholder: example }, sub.filter_policy);
  const scope = choice([['', 'Message attributes'], ['MessageBody', 'JSON body']], sub.filter_policy_scope ?? '');
  const dead = text({ value: sub.dead_letter_queue });
  const settings = () => ({
    raw: raw.checked, filter_policy: policy.value.trim(), filter_policy_scope: scope.value, dead_letter_queue: dead.value,
  });
  const flags = () => Object.fromEntries(Object.entries(settings()).map(([k, v]) => [k.replaceAll('_', '-'), v]));

  async function add() {
    const target = { [endpoint.value.includes('://') ? 'url' : 'queue']: endpoint.value };
    const added = await saveIf('POST', snsPath(topic, 'subscriptions'), 0, { ...target, ...settings() });
    refresh();
    const missing = added.queue_missing && 'the queue does not exist, so it gets no messages';
    const pending = added.state === 'pending' && 'the endpoint gets no messages until it confirms the subscription';
    return withWarning(`Subscribed ${endpointName(added)} to ${topic}.`, missing || pending);
  }
  async function save() {
    await saveIf('PUT', snsPath(topic, 'subscriptions', sub.id), sub.version, settings());
    refresh();
    return `Saved the subscription of ${endpointName(sub)}.`;
  }
  dialog({
    title: sub.id ? `Edit the subscription of ${endpointName(sub)}` : `Subscribe to ${topic}`,
    label: sub.id ? 'Save' : 'Subscribe',
    fields: [
      !sub.id && field('Queue or URL', endpoint, 'The host of a URL must be in the setting sns.allowed_endpoints.'),
      field('Raw delivery', raw, 'Delivers the bare message instead of the JSON envelope.'),
      field('Filter policy', policy, 'Leave it empty to deliver every message.'),
      field('Filter policy tests', scope),
      field('Dead-letter queue', dead, 'Gets the messages that cannot be delivered, which are otherwise discarded.'),
    ],
    command: () => endpoint.value && cli('sns subscribe', [topic, endpoint.value], flags()),
    run: () => (sub.id ? save() : add()).catch(throwWithLabel),
  });
}

// throwWithLabel throws an error of the API, which names a field by its key, with the field's label instead.
function throwWithLabel(err) {
  if (err instanceof APIError) {
    err.message = err.message.replace(/^filter_policy:/, 'Filter policy:').replace(/^dead_letter_queue:/, 'Dead-letter queue:');
  }
  throw err;
}

export function unsubscribeDialog(topic, sub, refresh) {
  const { id, version, protocol, endpoint, backlog = 0 } = sub;
  const effect = protocol.startsWith('http')
    ? `Its backlog, now ${plural(backlog, 'message')}, is deleted.`
    : 'The messages that it has received stay.';
  dialog({
    title: `Unsubscribe ${endpointName(sub)}`, label: 'Unsubscribe', danger: true,
    about: `It gets no more messages from ${topic}. ${effect}`,
    command: () => cli('sns unsubscribe', [topic, protocol === 'sqs' ? endpoint : id]),
    async run() {
      await saveIf('DELETE', snsPath(topic, 'subscriptions', id), version);
      refresh();
      return `Unsubscribed ${endpointName(sub)} from ${topic}.`;
    },
  });
}

export function resumeDialog(topic, sub, refresh) {
  const { id, version, paused, backlog = 0 } = sub;
  dialog({
    title: `Resume ${endpointName(sub)}`, label: 'Resume',
    about: `It is paused, because ${paused}. You become its operator, and it gets its backlog, now ${plural(backlog, 'message')}.`,
    command: () => cli('sns resume', [topic, id]),
    async run() {
      await saveIf('POST', snsPath(topic, 'subscriptions', id, 'resume'), version, {});
      refresh();
      return `Resumed ${endpointName(sub)}.`;
    },
  });
}
