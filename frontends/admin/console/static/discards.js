// Asks for confirmation before a request discards stored messages.

import { request } from './api.js';
import { dialog } from './components.js';
import { plural } from './format.js';

// confirmDiscards previews a request. It throws if the request would discard messages and the user declines.
export async function confirmDiscards(endpoint, body) {
  const estimate = await request('POST', `${endpoint}/preview`, body).catch((err) => {
    if (err.status === 400) return {}; // the request is invalid, and its own failure is more precise
    throw err;
  });
  if (estimate.messages || estimate.partial) await confirmEstimate(estimate);
}

// confirmEstimate shows what would be discarded, and throws if the user declines.
export async function confirmEstimate({ messages, queues, partial }) {
  await new Promise((resolve, reject) => {
    dialog({
      title: `Discard about ${plural(messages, 'message')}?`, label: 'Discard messages', danger: true,
      about: [...queues.map((q) => `${q.queue}: ${q.setting} will discard about ${plural(q.messages, 'message')}.`),
        `${partial ? 'Some messages cannot be counted now, so more may be discarded. ' : ''}This cannot be undone.`],
      command: () => '',
      run: resolve,
    }).addEventListener('close', () => reject(new Error('Nothing was changed.')));
  });
}
