// Dialogs that publish a message to a queue or topic.

import { get, request, path } from './api.js';
import { el } from './dom.js';
import { field, text } from './components.js';
import { dialog, withWarning } from './dialog.js';
import { cli, showSpaces } from './format.js';
import { messageFields } from './messagefields.js';
import { publishResult } from './routing.js';

// followTarget adapts a message's fields to the destination in an input. describe returns the arguments of setTarget.
function followTarget(input, message, describe) {
  async function update() {
    const name = input.value;
    const target = await describe(name).catch(() => null); // the publish itself reports a missing destination
    if (target && name === input.value) message.setTarget(...target);
  }
  input.addEventListener('change', update);
  update();
}

async function describeQueue(name) {
  const { kind, effective_settings: settings } = await get(path('queues', name));
  return [kind, !settings.content_dedup];
}

async function describeTopic(name) {
  const [, fifo] = name.match(/^sns\/(.+\.fifo)$/) ?? [];
  if (!fifo) return [''];
  const { topics: [topic] } = await get('plugins/sns/topics', { name: fifo, brief: true });
  return topic ? ['fifo', !topic.content_dedup] : [''];
}

// sendDialog opens the dialog that publishes to a queue, optionally prefilled from an existing message.
export function sendDialog(queue, kind, refresh, copied = undefined) {
  const message = messageFields(kind, copied);
  const to = text({ required: true, value: copied?.dead_letter?.source || queue });
  followTarget(to, message, describeQueue);
  dialog({
    title: copied ? 'Publish a copy' : `Publish to ${queue}`, label: 'Publish',
    about: copied ? 'The original message stays in its queue.' : [],
    fields: [copied && field('Queue', to), ...message.fields],
    command: () => message.plain && message.body.value && cli('pub', [to.value, message.body.value], message.flags()),
    async run() {
      const body = { messages: [message.message()], copy_of: copied && { queue, ref: copied.ref } };
      const { messages: [sent], warnings } = await request('POST', path('queues', to.value, 'messages'), body);
      refresh();
      if (sent.duplicate) return `Dropped as a duplicate of ${sent.id}.`;
      return withWarning(`Published to ${showSpaces(to.value)} as ${sent.id}.`, warnings?.join('; '));
    },
  });
}

// publishDialog opens the dialog that publishes to a topic. The kind is 'fifo' for a FIFO topic.
export function publishDialog(topic, refresh, kind = '') {
  const message = messageFields(kind);
  const to = text({ required: true, value: topic });
  const retain = el('input', { type: 'checkbox' });
  const retainField = field('Retain', retain, 'An empty body clears the retained message.');
  const subject = text({ 'data-exact': 'true' });
  const subjectField = field('Subject', subject, 'Optional. Subscribers get it in the JSON envelope.');
  function drawFields() {
    retainField.hidden = to.value.trim().startsWith('sns/');
    subjectField.hidden = !retainField.hidden;
  }
  to.addEventListener('input', drawFields);
  drawFields();
  followTarget(to, message, describeTopic);
  const options = () => (retainField.hidden ? { subject: subject.value } : { retain: retain.checked });
  const flags = () => ({ ...message.flags(), retain: options().retain });
  dialog({
    title: 'Publish to a topic', label: 'Publish',
    fields: [
      field('Topic', to, 'Levels separated by /, such as orders/eu/new.'),
      subjectField, ...message.fields, retainField,
    ],
    command: () => message.plain && !options().subject && to.value && cli('topic pub', [to.value, message.body.value], flags()),
    async run() {
      const body = { topic: to.value, messages: [message.message()], ...options() };
      const { messages: [sent], warning } = await request('POST', 'topics/messages?routing=true', body);
      refresh();
      return withWarning(publishResult(sent, body), warning);
    },
  });
}
