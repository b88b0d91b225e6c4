// Keeps the listed and selected messages of a search up to date without moving their rows.

import { get, path } from './api.js';
import { anyState } from './filter.js';

const refsPerRequest = 100;
const slowFactor = 10; // a long queue is read during at most a tenth of the time

// gone is the state of a message that has left its queue or history.
export const gone = 'no longer in the queue';

// rechecker returns a function that reads messages again and updates them in place. That function reports whether it
// has done so; it declines while an earlier call is running or too recent, and after a failure.
export function rechecker(queue) {
  let earliest = 0;
  async function read(messages, parameters, signal) {
    const found = new Map();
    const ref = [...new Set(messages.map((m) => m.ref))];
    const query = { ...parameters, ...(!parameters.history && anyState), ref, limit: ref.length };
    for (let page = { next: '' }; page.next !== undefined && found.size < ref.length;) {
      page = await get(path('queues', queue, 'messages'), { ...query, after: page.next }, signal);
      for (const m of page.messages) found.set(m.ref, m);
    }
    for (const m of messages) {
      const stale = { visible_at: undefined, blocked_by: undefined, receiver: undefined, received_at: undefined };
      Object.assign(m, stale, found.get(m.ref) ?? { state: gone });
    }
  }
  return async (messages, parameters, signal) => {
    const began = performance.now();
    if (began < earliest) return false;
    earliest = Infinity;
    try {
      for (let i = 0; i < messages.length; i += refsPerRequest) await read(messages.slice(i, i + refsPerRequest), parameters, signal);
      return true;
    } catch {
      return false; // the page's own poll reports a broker that fails
    } finally {
      earliest = began + slowFactor * (performance.now() - began);
    }
  };
}
