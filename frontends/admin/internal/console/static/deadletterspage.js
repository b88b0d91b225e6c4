// The Dead letters page summarizes each dead-letter queue and starts redrives.

import { get, path, queryString } from './api.js';
import { el, fill, setText, set, sync } from './dom.js';
import { moveDialog } from './taskstab.js';
import { button, empty, link, problem, queueHash, queueLink } from './components.js';
import { age, atLeast, count, plural } from './format.js';

const perPage = 25;
const shownGroups = 20; // until the user asks for all
const maxGroups = 1000; // from which new explanations are counted together
const recountFactor = 10; // a queue that keeps changing is counted during at most a tenth of the time
const reasons = { max_receives: 'exceeded max receives', expired: 'expired', rejected: 'rejected by a consumer', '': 'published directly to this queue' };

export function deadLettersPage(query) {
  const after = query.get('after') ?? '';
  const list = el('div', { class: 'letters' });
  const none = empty('No dead-letter queues. To collect messages that keep failing, name one on a queue\'s Settings tab.');
  const next = link('', 'Next page');
  // The counts of all queues take turns, one request at a time, so a large queue does not hold up the others.
  let turn = Promise.resolve();
  const inTurn = (request) => (turn = turn.then(request, request));
  return {
    title: 'Dead letters',
    node: el('div', {}, list, none, el('p', { class: 'pages' }, next)),
    async poll(signal) {
      const page = await get('dead-letters', { after, limit: perPage }, signal);
      none.hidden = page.queues.length > 0;
      sync(list, page.queues, (q) => q.name, (q) => queueSummary(q, signal, inTurn));
      next.hidden = !page.next;
      if (page.next) set(next, 'href', `#/dead-letters?${new URLSearchParams({ after: page.next })}`);
    },
  };
}

// addGroup adds a group from one page of a count to a map of the groups so far.
function addGroup(sums, group) {
  const key = (g) => JSON.stringify([g.source, g.cause]);
  const fits = sums.has(key(group)) || sums.size < maxGroups || !group.explanation;
  const g = fits ? group : { ...group, explanation: '', cause: group.reason, other: true };
  const sum = sums.get(key(g)) ?? { messages: 0 };
  sums.set(key(g), { ...g, messages: sum.messages + g.messages, last: Date.parse(sum.last) > Date.parse(g.last) ? sum.last : g.last });
}

function queueSummary({ name }, signal, inTurn) {
  const total = el('strong');
  const why = el('ul');
  const from = el('p', { class: 'about' });
  const counting = empty('Counting the failures…');
  const failed = problem();
  let groups = [];
  let size = 0; // messages in the queue
  let shown = shownGroups;
  let counted = { at: 0 }; // the queue's counters at the latest count, and the earliest time of the next
  const back = () => !groups.length || groups.some((g) => g.source); // whether any message may have a source queue
  const redrive = button('Redrive', () => moveDialog(name, back()), 'needs-operator');
  const all = button('', () => { shown = Infinity; draw(); }, 'plain');

  // recount reads the whole queue, so it runs in the background, and only after the queue has changed.
  async function recount(key) {
    const began = performance.now();
    counted = { key, at: Infinity };
    try {
      const sums = new Map();
      let [examined, damaged] = [0, 0];
      for (let page = { next: '' }; page.next !== undefined;) {
        page = await inTurn(() => get(path('queues', name, 'failures'), { after: page.next }, signal));
        for (const g of page.failures) addGroup(sums, g);
        examined += page.examined ?? 0;
        damaged += page.damaged ?? 0;
        counting.hidden = !page.next;
        setText(counting, `Counting the failures: ${count(examined)} of ${plural(Math.max(size, examined), 'message')}…`);
      }
      groups = [...sums.values()].sort((x, y) => y.messages - x.messages);
      failed.setText(damaged ? new Error(`The count leaves out ${plural(damaged, 'damaged message')}.`) : null);
    } catch (err) {
      [groups, counted.key] = [[], undefined];
      failed.setText(err);
    }
    counted.at = began + recountFactor * (performance.now() - began);
    counting.hidden = true;
    draw();
  }
  function draw() {
    setText(redrive, back() ? 'Redrive' : 'Move');
    all.hidden = groups.length <= shown;
    setText(all, `Show all ${count(groups.length)} groups`);
    sync(why, groups.slice(0, shown), (g) => JSON.stringify([g.source, g.cause, g.other]), (g) => {
      const n = el('b');
      const when = el('span');
      const search = link(queueHash(name) + queryString({ source: g.source, cause: g.cause }), n, ' ', reasons[g.reason] ?? g.reason);
      return { node: el('li', {}, search, g.source && [' in ', queueLink(g.source)], g.explanation && [': ', el('code', {}, g.explanation)], g.other && ', with other explanations', when),
        update(x) { setText(n, count(x.messages)); setText(when, x.last ? `; most recent ${age(x.last)} ago` : ''); } };
    });
  }
  const node = el('section', { class: 'dlq' }, el('div', { class: 'head' }, el('h2', {}, queueLink(name)), total, redrive), from, counting, failed.node, why, el('p', {}, all));
  return { node, update(q) {
    setText(total, q.missing ? 'does not exist; failed messages stay in their source queues' : q.stats.messages || q.stats.partial ? atLeast(q.stats, plural(q.stats.messages, 'message')) : 'empty');
    set(node, 'class', q.stats.messages ? 'dlq full' : 'dlq');
    size = q.stats.messages;
    redrive.hidden = !q.stats.ready;
    const key = q.sources.join('\n');
    if (from.key !== key) {
      from.key = key;
      from.hidden = !q.sources.length;
      fill(from, 'Source queues: ', q.sources.flatMap((s, i) => [i ? ', ' : '', queueLink(s)]), q.more_sources && ' and others', '.');
    }
    const counters = `${q.stats.enqueued} ${q.stats.messages} ${q.stats.partial}`;
    if (!q.stats.messages && !q.stats.partial) [groups, counting.hidden, failed.node.hidden] = [[], true, true];
    else if (counters !== counted.key && performance.now() >= counted.at) recount(counters);
    draw();
  } };
}
