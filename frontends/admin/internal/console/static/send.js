// Dialogs that publish a message to a queue or topic.

import { request, path } from './api.js';
import { el } from './dom.js';
import { field, pairs, text } from './components.js';
import { dialog, withWarning } from './dialog.js';
import { cli } from './format.js';
import { publishResult } from './routing.js';

// messageFields creates the form fields for a message, and functions that convert the fields to an API
// request or CLI flags. If an existing message is passed as the second argument, it supplies the initial values.
// The kind is that of the queue, or 'schedule' for the message of a schedule, which cannot have a delay.
export function messageFields(kind, copied = {}) {
  const body = el('textarea', { rows: 6, spellcheck: 'false' }, copied.body ?? '');
  const initialBody = body.value; // may differ from copied.body, because the browser normalizes line endings
  // Binary and multiline attributes cannot be edited here, so they are copied unchanged.
  const onLine = (a) => !a.value_base64 && !/[\r\n]/.test(a.value ?? '');
  // A copy goes straight to the queue, so it needs the attribute in which SQS consumers get the original's topic.
  const topic = copied.topic && !/^(sns|\$temp)\//.test(copied.topic) ? [{ name: 'mqtt.topic', type: 'String', value: copied.topic }] : [];
  const had = [...topic, ...(copied.attributes ?? [])];
  const kept = had.filter((a) => !onLine(a));
  const plain = !kept.length && had.every((a) => a.type === 'String');
  const attributes = el('textarea', { rows: 2, spellcheck: 'false', placeholder: 'color=red' }, had.filter(onLine).map((a) => `${a.name}=${a.value ?? ''}`).join('\n'));
  const delay = text({ placeholder: '30s' });
  const group = text({ required: kind === 'fifo', value: copied.group ?? '' });
  const dedup = text();
  const priority = el('input', { type: 'number', min: 0, max: 9, value: copied.priority ?? 4 });
  const fields = [field('Body', body), field('Attributes', attributes, `One NAME=VALUE per line.${kept.length ? ` Copied unchanged: ${kept.map((a) => a.name).join(', ')}.` : ''}`)];
  if (kind !== 'fifo' && kind !== 'schedule') fields.push(field('Delay', delay, 'For example, 30s or 1h30m. Defaults to the delay of the queue.'));
  fields.push(field('Group', group, kind === 'fifo' ? 'Messages in the same group are received in order.' : ''));
  if (kind === 'fifo') fields.push(field('Deduplication ID', dedup, 'Messages with the same ID are dropped for five minutes. Defaults to a hash of the body if content-based deduplication is on.'));
  if (kind === 'priority') fields.push(field('Priority', priority));
  return {
    // The plain property is true if all attributes are simple strings. Only then can the CLI send the same message.
    fields, body, plain,
    flags: () => ({
      attribute: pairs(attributes.value).map((p) => p.join('=')), delay: delay.value, group: group.value, 'dedup-id': dedup.value,
      priority: priority.value === '4' ? '' : priority.value, 'content-type': copied.content_type ?? '',
    }),
    message() {
      const m = { body: body.value === initialBody ? copied.body ?? '' : body.value };
      const given = pairs(attributes.value).map(([name, value]) => had.find((a) => a.name === name && (a.value ?? '') === value) ?? { name, value });
      if (given.length || kept.length) m.attributes = [...given, ...kept];
      if (copied.content_type) m.content_type = copied.content_type;
      if (delay.value) m.delay = delay.value;
      if (group.value) m.group = group.value;
      if (dedup.value) m.dedup_id = dedup.value;
      if (priority.value !== '4') m.priority = Number(priority.value);
      return m;
    },
  };
}

// sendDialog opens the dialog that publishes to a queue, optionally prefilled from an existing message.
export function sendDialog(queue, kind, refresh, copied = undefined) {
  const message = messageFields(kind, copied);
  const to = text({ required: true, value: copied?.dead_letter?.source || queue });
  dialog({
    title: copied ? 'Publish a copy' : `Publish to ${queue}`, label: 'Publish',
    about: copied ? 'The original message stays in its queue.' : [],
    fields: [copied && field('Queue', to), ...message.fields],
    command: () => message.plain && message.body.value && cli('pub', [to.value, message.body.value], message.flags()),
    async run() {
      const { messages: [sent], warnings } = await request('POST', path('queues', to.value, 'messages'), { messages: [message.message()] });
      refresh();
      return sent.duplicate ? `Dropped as a duplicate of ${sent.id}.` : withWarning(`Published to ${to.value} as ${sent.id}.`, warnings?.join('; '));
    },
  });
}

// publishDialog opens the dialog that publishes to a topic. The kind is 'fifo' for a FIFO topic.
export function publishDialog(topic, refresh, kind = '') {
  const message = messageFields(kind);
  const to = text({ required: true, value: topic });
  const retain = el('input', { type: 'checkbox' });
  dialog({
    title: 'Publish to a topic', label: 'Publish',
    fields: [field('Topic', to, 'Levels separated by /, such as orders/eu/new.'), ...message.fields, field('Retain', retain, 'An empty body clears the retained message.')],
    command: () => to.value && cli('topic pub', [to.value, message.body.value], { ...message.flags(), retain: retain.checked }),
    async run() {
      const { messages: [sent], warning } = await request('POST', 'topics/messages?routing=true', { topic: to.value, messages: [message.message()], retain: retain.checked });
      refresh();
      return withWarning(publishResult(sent, /[1-9]/.test(message.flags().delay)), warning);
    },
  });
}
