// Asks for confirmation before a request discards stored messages or stops clients.

import { request } from './api.js';
import { dialog } from './dialog.js';
import { plural } from './format.js';

// confirmDiscards previews a request. It throws if the request would discard messages and the user declines.
export async function confirmDiscards(endpoint, body) {
  const estimate = await request('POST', `${endpoint}/preview`, body).catch((err) => {
    if (err.status === 400) return {}; // the request is invalid, and its own failure is more precise
    throw err;
  });
  if (estimate.effects) await confirmEffects(estimate.effects);
  if (estimate.messages || estimate.partial) await confirmEstimate(estimate);
}

// ask shows a dialog, and throws if the user declines.
const ask = (options) => new Promise((resolve, reject) => {
  dialog({ ...options, danger: true, command: () => '', run: () => resolve() })
    .addEventListener('close', () => reject(new Error('Nothing was changed.')));
});

// confirmEstimate shows what would be discarded, and throws if the user declines.
export const confirmEstimate = ({ messages, queues, partial }) => ask({
  title: `Discard about ${plural(messages, 'message')}?`, label: 'Discard messages',
  about: [...queues.map((q) => `${q.queue}: ${q.setting} will discard about ${plural(q.messages, 'message')}.`),
    `${partial ? 'Some messages cannot be counted now, so more may be discarded. ' : ''}This cannot be undone.`],
});

// confirmEffects shows what a change of access would stop, turn on or lock out, and throws if the user declines.
export const confirmEffects = (effects) => ask({
  title: 'Apply this change?', label: 'Apply change',
  about: effects.map((effect) => `${effect[0].toUpperCase()}${effect.slice(1)}.`),
});
