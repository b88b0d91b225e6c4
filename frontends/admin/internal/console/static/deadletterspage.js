// The Dead letters page summarizes each dead-letter queue and starts redrives.

import { get, path, queryString } from './api.js';
import { el, fill, setText, sync } from './dom.js';
import { button, empty, link, problem, queueHash, queueLink, row } from './components.js';
import { age, atLeast, count, plural } from './format.js';
import { pagedList } from './list.js';
import { act } from './selection.js';
import { moveDialog } from './taskstab.js';

const columns = ['Queue', '#Messages', 'Failures', ''];
const shownGroups = 20; // until the user asks for all
const maxGroups = 1000; // from which new explanations are counted together
const recountFactor = 10; // a queue that keeps changing is counted during at most a tenth of the time
const reasons = { max_receives: 'exceeded max receives', expired: 'expired', rejected: 'rejected by a consumer', '': 'published directly to this queue' };

export function deadLettersPage(query, { refresh }) {
  let signal; // aborted when the user leaves the page
  // The counts of all queues take turns, one request at a time, so a large queue does not hold up the others.
  let turn = Promise.resolve();
  const inTurn = (request) => (turn = turn.then(request, request));
  const list = pagedList({
    title: 'Dead-letter queues', base: '#/dead-letters', endpoint: 'dead-letters', field: 'queues', query, refresh,
    columns, orders: { Queue: 'name', '#Messages': 'messages' }, initial: 'messages',
    key: (q) => q.name, makeRow: (q) => queueSummary(q, signal, inTurn, refresh),
    nothing: "No dead-letter queues. To collect messages that keep failing, name one on a queue's Settings tab.",
  });
  return {
    title: 'Dead letters',
    node: el('div', {}, list.nodes),
    poll(pageSignal) {
      signal = pageSignal;
      return list.poll(signal);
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

function queueSummary({ name }, signal, inTurn, refresh) {
  const noFailures = el('p');
  const why = el('ul');
  const from = el('p', { class: 'about' });
  const counting = empty('Counting the failures…');
  const failed = problem();
  let groups = [];
  let size = 0; // messages in the queue
  let ready = 0;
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
        if (!node.parentNode) return; // the queue has left the list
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
    setText(redrive, `${back() ? 'Redrive' : 'Move'} all ${count(ready)}`);
    all.hidden = groups.length <= shown;
    setText(all, `Show all ${count(groups.length)} groups`);
    sync(why, groups.slice(0, shown), (g) => JSON.stringify([g.source, g.cause, g.other]), (g) => groupItem(name, g, refresh));
  }
  const r = row([[queueLink(name), from], '', [noFailures, counting, failed.node, why, all], redrive], columns);
  const { node } = r;
  node.classList.add('dlq');
  return { node, update(q) {
    r.setText(1, atLeast(q.stats, count(q.stats.messages)));
    node.classList.toggle('full', q.stats.messages > 0);
    noFailures.hidden = q.stats.messages > 0 || !!q.stats.partial;
    noFailures.className = q.missing && !q.on_demand ? 'failing' : 'about';
    setText(noFailures, emptyText(q));
    size = q.stats.messages;
    ready = q.stats.ready;
    redrive.hidden = !ready;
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

function emptyText(q) {
  if (q.on_demand) return 'None yet. The broker creates this queue at the first failure.';
  return q.missing ? 'This queue does not exist, so failed messages stay in their source queues.' : 'None';
}

// groupItem shows the messages with one source and cause.
function groupItem(queue, g, refresh) {
  const n = el('b');
  const when = el('span');
  const filter = { source: g.source, cause: g.cause };
  const search = link(queueHash(queue) + queryString(filter), n, ' ', reasons[g.reason] ?? g.reason);
  const redrive = button('', () => act('Redrive', queue, filter, refresh), 'needs-operator');
  redrive.hidden = !g.source || !!g.other; // no filter selects only the other explanations
  const description = el('span', {}, search, g.source && [' in ', queueLink(g.source)],
    g.explanation && [': ', el('code', {}, g.explanation)], g.other && ', with other explanations', when);
  return {
    node: el('li', {}, description, ' ', redrive),
    update(latest) {
      setText(n, count(latest.messages));
      setText(when, latest.last ? `; most recent ${age(latest.last)} ago` : '');
      setText(redrive, `Redrive ${count(latest.messages)}`);
    },
  };
}
