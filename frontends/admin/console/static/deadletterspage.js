// The Dead letters page summarizes each dead-letter queue and starts redrives.

import { get } from './api.js';
import { el, fill, setText, set, sync } from './dom.js';
import { moveDialog } from './movestab.js';
import { button, code, empty, link, queueLink } from './components.js';
import { age, atLeast, cli, count, plural } from './format.js';

const perPage = 25;
const reasons = { max_receives: 'exceeded max receives', expired: 'expired', rejected: 'rejected by a consumer', '': 'published directly to this queue' };

export function deadLettersPage(query) {
  const after = query.get('after') ?? '';
  const list = el('div', { class: 'letters' });
  const none = empty('No dead-letter queues. Configure one to collect messages that cannot be processed:');
  const how = code(cli('queue set', ['orders'], { 'dead-letter-queue': 'dead', 'dead-letter-max-receives': 5 }));
  const next = link('', 'Next page');
  return {
    title: 'Dead letters',
    node: el('div', {}, list, none, how.node, el('p', { class: 'pages' }, next)),
    async poll(signal) {
      const page = await get('dead-letters', { after, limit: perPage }, signal);
      none.hidden = how.node.hidden = page.queues.length > 0;
      sync(list, page.queues, (q) => q.name, queueSummary);
      next.hidden = !page.next;
      if (page.next) set(next, 'href', `#/dead-letters?${new URLSearchParams({ after: page.next })}`);
    },
  };
}

function queueSummary({ name }) {
  const total = el('strong');
  const why = el('ul');
  const from = el('p', { class: 'about' });
  let back = true; // whether any message may have a source queue to be moved back to
  const redrive = button('Redrive', () => moveDialog(name, back), 'needs-operator');
  const node = el('section', { class: 'dlq' }, el('div', { class: 'head' }, el('h2', {}, queueLink(name)), total, redrive), from, why);
  return { node, update(q) {
    setText(total, q.missing ? 'does not exist; failed messages stay in their source queues' : q.stats.messages || q.stats.partial ? atLeast(q.stats, plural(q.stats.messages, 'message')) : 'empty');
    set(node, 'class', q.stats.messages ? 'dlq full' : 'dlq');
    redrive.hidden = !q.stats.ready;
    back = q.sampled < q.stats.messages || q.reasons.some((r) => r.source);
    setText(redrive, back ? 'Redrive' : 'Move');
    const key = q.sources.join('\n');
    if (from.key !== key) {
      from.key = key;
      fill(from, 'Source queues: ', q.sources.flatMap((s, i) => [i ? ', ' : '', queueLink(s)]), q.more_sources && ' and others', '.');
    }
    const partly = q.sampled < q.stats.messages ? ` (of the first ${count(q.sampled)} messages)` : '';
    sync(why, q.reasons, (r) => `${r.reason}/${r.source}`, (r) => {
      const n = el('b');
      const when = el('span');
      return { node: el('li', {}, n, ' ', reasons[r.reason] ?? r.reason, r.source && [' in ', queueLink(r.source)], when),
        update(x) { setText(n, count(x.messages)); setText(when, `${partly}${x.last ? `; most recent ${age(x.last)} ago` : ''}`); } };
    });
  } };
}
