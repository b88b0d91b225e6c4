// Translates the API's errors into the words of the form that has caused them.

import { APIError } from './api.js';

// The labels of the fields whose API names are not simply their labels in lowercase with underscores.
const labels = {
  body_base64: 'Body', content_dedup: 'Content-based deduplication', dedup_id: 'Deduplication ID',
  dead_letter_max_receives: 'Max receives', overflow: 'Overflow behavior', filter_policy_scope: 'Filter policy tests',
  max_message_bytes: 'Largest message in bytes', apply_to: 'Applies to', match: 'Pattern', cron: 'Cron expression',
  zone: 'Time zone', destination: 'Destination queue', rate: 'Rate limit (msg/s)', allow_reorder: 'Allow another order',
  source: 'Source queue', cause: 'Failure cause', id: 'IDs', from: 'Finished from', until: 'Finished before',
};

// The classes of errors with which the API starts a message. They tell the user of a form nothing.
const errorClass = /^((bad request|argument is not valid|invalid request body|invalid parameter): )+/i;

// A name such as dedup_id or dead_letter.queue, or a word that introduces a detail, as in "ttl: ". Quoted text, which is
// the user's, is matched so that it can be skipped.
const apiName = /"(?:[^"\\]|\\.)*"|(?<![\w./-])([a-z]+(?:[_.][a-z\d]+)+)(?![\w/-])(?:: (\w+))?|(?<=^|: )([a-z]+)(?=: )/g;

const slug = (text) => text.toLowerCase().replace(/[^a-z\d]+/g, '_');

// inFormWords returns an error whose message names fields by their labels in a form.
export function inFormWords(err, form) {
  if (!(err instanceof APIError)) return err;
  const captions = [...form.querySelectorAll('label[for], legend')];
  const find = (name) => captions.find((c) => slug(c.textContent) === slug(name) || c.textContent === labels[slug(name)]);

  const [, detail, pointer] = err.message.replace(errorClass, '').match(/^(.*?)(?: at ((?:\/\w+)+))?$/s);
  const message = detail.replace(apiName, (all, name, value, word) => {
    const caption = (name ?? word) && find(name ?? word);
    if (!caption) return all;
    const option = [...caption.control?.options ?? []].find((o) => o.value === value);
    return value ? `${caption.textContent}: ${option?.text ?? value}` : caption.textContent;
  });
  if (!pointer) return new APIError(err.status, err.code, message);
  const names = pointer.split('/').filter((part) => /\D/.test(part));
  const caption = [names.slice(-2).join('_'), ...names.toReversed()].map(find).find(Boolean);
  return new APIError(err.status, err.code, `${caption?.textContent ?? names.at(-1)}: ${message}`);
}
