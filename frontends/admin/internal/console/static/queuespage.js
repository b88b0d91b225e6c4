// The Queues page lists and creates queues.

import { get, saveIf } from './api.js';
import { el, set, setText } from './dom.js';
import { button, choice, field, partialWarning, queueHash, queueLink, row, text } from './components.js';
import { dialog, navigate, withWarning } from './dialog.js';
import { pagedList } from './list.js';
import { age, atLeast, bytes, cli, consumerCount, count, deadLetterQueue, rate } from './format.js';

const columns = ['Queue', 'Kind', 'Shards', '#Messages', '#Ready', '#In flight', '#Delayed', '#Size', '#Oldest', '#In/s', '#Out/s', '#Consumers', 'Dead-letter queue'];
const orders = { Queue: 'name', '#Messages': 'messages', '#In flight': 'in_flight', '#Oldest': 'age', '#In/s': 'in_rate', '#Out/s': 'out_rate' };

export function queuesPage(query, { refresh }) {
  const list = pagedList({
    title: 'Queues', base: '#/queues', query, refresh, endpoint: 'queues', field: 'queues', columns, orders, sorted: 'name',
    initial: 'attention',
    key: (q) => q.name, makeRow: queueRow, nothing: 'No queues yet. Add one here, or see the Overview page for client examples.',
  });
  const incomplete = partialWarning();
  const more = el('p', { class: 'about', hidden: true }, 'Only the most urgent of the queues that need attention are marked.');
  const internal = el('input', { type: 'checkbox', checked: query.get('internal') === 'true', onchange: () => list.change({ internal: internal.checked }) });
  async function poll(signal) {
    const [{ queues }, overview] = await Promise.all([list.poll(signal), get('overview', { limit: 1 }, signal)]);
    for (const mark of list.table.querySelectorAll('[data-queue]')) {
      const reason = overview.attention.find((q) => q.name === mark.dataset.queue)?.text;
      set(mark, 'title', reason);
      mark.hidden = !reason;
    }
    more.hidden = !overview.more_attention;
    list.table.classList.toggle('unsharded', !queues.some((q) => q.placement));
    incomplete.hidden = !queues.some((q) => q.stats.partial);
  }
  return {
    title: 'Queues', poll,
    node: el('div', {}, el('div', { class: 'tools' }, list.search('Search by name'), el('label', {}, internal, ' Show internal queues'),
      button('Add a new queue', () => create(query.get('search')?.trim() ?? ''), 'main needs-operator')), incomplete, more, list.nodes),
  };
}

function queueRow(q) {
  const dead = el('span');
  const held = el('small', { class: 'origin' });
  const mark = el('small', { class: 'origin failing', 'data-queue': q.name, hidden: true }, 'needs attention');
  const r = row([[queueLink(q.name), mark, held], ...columns.slice(2).map(() => ''), dead], columns);
  return { node: r.node, update({ kind, stats, effective_settings: settings, placement, consumers, polling, paused_at: pausedAt }) {
    setText(held, [pausedAt && 'paused', stats.blocked && `${count(stats.blocked)} waiting for their group`,
      stats.backoff && `${count(stats.backoff)} in flight waiting for a retry`].filter(Boolean).join(', '));
    const counts = [count(stats.messages), count(stats.ready), count(stats.in_flight), count(stats.delayed), bytes(stats.bytes)].map((t) => atLeast(stats, t));
    const rates = [stats.in_rate, stats.out_rate].map((n) => atLeast(stats, rate(n)));
    [kind, placement?.partitions.join(', ') ?? '0', ...counts, age(stats.oldest) || '–', ...rates, consumerCount({ consumers, polling, stats })].forEach((t, i) => r.setText(i + 1, t));
    const name = deadLetterQueue({ name: q.name, effective_settings: settings });
    if (dead.textContent !== name) dead.replaceChildren(...(name ? [queueLink(name)] : []));
  } };
}

function create(suggested) {
  const name = text({ required: true, value: suggested, oninput: suggestKind });
  const kind = choice([['standard', 'standard'], ['fifo', 'FIFO: ordered and deduplicated'], ['priority', 'priority: 0 to 9']]);
  let kindChosen = false;
  kind.addEventListener('change', () => { kindChosen = true; });
  function suggestKind() {
    if (!kindChosen) kind.value = name.value.endsWith('.fifo') ? 'fifo' : 'standard';
  }
  suggestKind();
  const fullName = () => (kind.value === 'fifo' && !name.value.endsWith('.fifo') ? `${name.value}.fifo` : name.value);
  const dead = text();
  const maxReceives = el('input', { type: 'number', min: 1, max: 1000, value: 5 });
  const receives = field('Max receives', maxReceives, 'Receives allowed before a message is dead-lettered.');
  const flags = () => ({ priority: kind.value === 'priority', 'dead-letter-queue': dead.value, 'dead-letter-max-receives': dead.value && maxReceives.value });
  dialog({
    title: 'Add a new queue', label: 'Add queue',
    fields: [
      field('Name', name, 'The name of a FIFO queue ends in .fifo, which is added if you omit it.'), field('Kind', kind),
      field('Dead-letter queue', dead, 'Optional. Takes the messages that exceed the receive limit, and is created on demand.'),
      receives,
    ],
    command() {
      receives.hidden = !dead.value;
      return name.value && cli('queue create', [fullName()], flags());
    },
    async run() {
      const settings = { fifo: kind.value === 'fifo', priority: kind.value === 'priority' };
      if (dead.value) settings.dead_letter = { queue: dead.value, max_receives: Number(maxReceives.value) };
      const added = await saveIf('POST', 'queues', 0, { name: fullName(), settings });
      navigate(queueHash(added.name));
      return withWarning(`Added queue ${added.name}.`, added.warning);
    },
  });
}
