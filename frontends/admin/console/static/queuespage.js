// The Queues page lists and creates queues.

import { request, get } from './api.js';
import { el, setText, set, sync } from './dom.js';
import { button, choice, dialog, empty, field, link, partialWarning, queueHash, queueLink, row, table, text } from './components.js';
import { age, atLeast, bytes, cli, count, deadLetterQueue } from './format.js';

const perPage = 50;
const columns = ['Queue', 'Kind', 'Shards', '#Ready', '#In flight', '#Delayed', '#Size', '#Oldest', '#Consumers', 'Dead-letter queue'];

export function queuesPage(query) {
  let prefix = query.get('prefix') ?? '';
  let after = query.get('after') ?? '';
  const list = table('Queues', columns);
  const next = link('', 'Next page');
  const first = link('', 'First page');
  const none = empty();
  const incomplete = partialWarning();
  const filter = text({
    type: 'search', value: prefix, 'data-filter': true, placeholder: 'Filter by name prefix', 'aria-label': 'Filter by name prefix', title: 'Press / to focus',
    oninput() {
      prefix = filter.value;
      after = '';
      // Store the filter in the URL without adding a history entry per keystroke.
      history.replaceState(null, '', hash(''));
      refresh();
    },
  });
  const internal = el('input', {
    type: 'checkbox', checked: query.get('internal') === 'true', onchange: () => filter.dispatchEvent(new Event('input')),
  });
  const hash = (from) => `#/queues${from || prefix || internal.checked ? `?${new URLSearchParams({ ...(prefix && { prefix }), ...(internal.checked && { internal: true }), ...(from && { after: from }) })}` : ''}`;

  let lastRequest = 0;
  async function poll(signal) {
    const requestID = ++lastRequest;
    const page = await get('queues', { prefix, after, internal: internal.checked, limit: perPage }, signal);
    if (requestID !== lastRequest) return; // superseded by a newer request
    sync(list.body, page.queues, (q) => q.name, queueRow);
    list.node.classList.toggle('unsharded', !page.queues.some((q) => q.placement));
    incomplete.hidden = !page.queues.some((q) => q.stats.partial);
    list.node.hidden = !page.queues.length;
    none.hidden = !list.node.hidden;
    setText(none, prefix || after ? 'No matching queues.' : 'No queues yet. Add one here, or see the Overview page for client examples.');
    next.hidden = !page.next;
    first.hidden = !after;
    if (page.next) set(next, 'href', hash(page.next));
    set(first, 'href', hash(''));
  }
  const refresh = () => poll().catch(() => {}); // the polling loop reports errors

  return {
    title: 'Queues', poll,
    node: el('div', {}, el('div', { class: 'tools' }, filter, el('label', {}, internal, ' Show internal queues'), button('Add a new queue', () => create(prefix), 'main needs-operator')),
      incomplete, list.node, none, el('p', { class: 'pages' }, first, next)),
  };
}

function queueRow(q) {
  const dead = el('span');
  const r = row([queueLink(q.name), '', '', '', '', '', '', '', '', dead], columns);
  return { node: r.node, update({ kind, stats, settings, placement, consumers = 0 }) {
    const counts = [count(stats.ready), count(stats.in_flight), count(stats.delayed), bytes(stats.bytes)].map((t) => atLeast(stats, t));
    [kind, placement?.partitions.join(', ') ?? '0', ...counts, age(stats.oldest), atLeast(stats, count(consumers))].forEach((t, i) => r.setText(i + 1, t));
    const name = deadLetterQueue({ name: q.name, settings });
    if (dead.textContent !== name) dead.replaceChildren(...(name ? [queueLink(name)] : []));
  } };
}

function create(prefix) {
  const name = text({ required: true, value: prefix, oninput() {
    if (name.value.endsWith('.fifo') !== (kind.value === 'fifo')) kind.value = name.value.endsWith('.fifo') ? 'fifo' : 'standard';
  } });
  const kind = choice([['standard', 'standard'], ['fifo', 'FIFO: ordered and deduplicated'], ['priority', 'priority: 0 to 9']]);
  const dead = text();
  const maxReceives = el('input', { type: 'number', min: 1, max: 1000, value: 5 });
  const receives = field('Max receives', maxReceives, 'Receives allowed before a message is dead-lettered.');
  const flags = () => ({ priority: kind.value === 'priority', 'dead-letter-queue': dead.value, 'dead-letter-max-receives': dead.value && maxReceives.value });
  dialog({
    title: 'Add a new queue', label: 'Add queue',
    fields: [
      field('Name', name, 'FIFO queue names must end in .fifo.'), field('Kind', kind),
      field('Dead-letter queue', dead, 'Optional. An existing queue for messages that exceed the receive limit.'),
      receives,
    ],
    command() {
      receives.hidden = !dead.value;
      return name.value && cli('queue create', [name.value], flags());
    },
    async run() {
      const settings = { fifo: kind.value === 'fifo', priority: kind.value === 'priority' };
      if (dead.value) settings.dead_letter = { queue: dead.value, max_receives: Number(maxReceives.value) };
      await request('POST', 'queues', { name: name.value, settings });
      location.hash = queueHash(name.value);
    },
  });
}
