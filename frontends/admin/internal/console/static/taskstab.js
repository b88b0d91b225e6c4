// The Tasks tab lists tasks that move messages to another queue, redrive, replay or delete them.

import { request, get, path } from './api.js';
import { confirmDiscards } from './discards.js';
import { el, fill, set, sync } from './dom.js';
import { button, choice, empty, field, queueHash, queueLink, reason, row, table, text } from './components.js';
import { dialog, navigate } from './dialog.js';
import { filterFlags } from './filter.js';
import { age, cli, count, plural } from './format.js';

const columns = ['Started', 'Action', 'State', 'Progress', '#Messages', ''];
export const active = (task) => task.state === 'running' || task.state === 'cancelling';
export const taken = (task) => task.moved + task.deleted;
export const failures = {
  no_destination: 'the destination queue does not exist', no_origin: 'a message has no source queue',
  too_large: 'a message is too large for the destination queue',
  destination_full: 'the destination queue is full', unreadable: 'a message cannot be read', time_over: 'timed out after 36 hours',
};

export function tasksTab(name, app) {
  const list = table('Tasks', columns);
  const none = empty('No tasks for this queue. ', button('Move messages', () => moveDialog(name), 'plain needs-operator'));
  return {
    node: el('section', {}, el('h2', { class: 'hidden' }, 'Tasks'), list.node, none),
    async poll(signal) {
      const { tasks } = await get(path('queues', name, 'tasks'), {}, signal);
      list.node.hidden = !tasks.length;
      none.hidden = !list.node.hidden;
      sync(list.body, tasks, (m) => m.id, (m) => taskRow(name, m, app));
    },
  };
}

const cancelDialog = (queue, task, refresh) => dialog({
  title: 'Cancel the task', about: 'The task stops. What it has done so far is not undone.', label: 'Stop the task',
  command: () => cli('task cancel', [queue, task.id]),
  async run() {
    const progress = await request('DELETE', path('queues', queue, 'tasks', task.id));
    refresh();
    const done = { delete: 'deleted', replay: 'replayed' }[task.action] ?? 'moved';
    return `Task canceled; it has ${done} ${plural(taken(progress), 'message')}.`;
  },
});

function taskRow(queue, m, app) {
  const bar = el('progress', { 'aria-label': 'Progress' });
  const cancel = button('Cancel', () => cancelDialog(queue, m, app.refresh), 'needs-operator');
  const action = m.history && m.action === 'delete' ? 'erase from the history' : m.action;
  const r = row(['', m.destination ? el('span', {}, `${action} to `, queueLink(m.destination)) : action, '', bar, '', cancel], columns);
  return { node: r.node, update(next) {
    r.setText(0, `${age(next.started_at)} ago`);
    const done = next.state === 'completed';
    r.setText(2, next.failure ? `failed: ${failures[next.failure] ?? next.failure}` : next.skipped ? `${next.state}; skipped ${count(next.skipped)} without ${m.history ? 'content' : 'a source queue'}` : next.state);
    // The number of matches of a filter is known only at the end.
    const [value, max] = next.filtered ? [next.examined ?? 0, next.to_examine ?? 0] : [taken(next), next.total];
    set(bar, 'max', Math.max(max, value, 1));
    set(bar, 'value', done ? Math.max(max, value, 1) : value);
    r.setText(4, next.filtered && next.state !== 'completed' ? count(taken(next)) : `${count(taken(next))} of ${count(Math.max(next.total, taken(next)))}`);
    cancel.hidden = next.state !== 'running';
  } };
}

// amount formats a number of messages, or of the entries of a history.
export const amount = (n, history) => (history ? plural(n, 'entry', 'entries') : plural(n, 'message'));

export const dryRun = (queue, task) => request('POST', path('queues', queue, 'tasks'), { ...task, dry_run: true });

// countLine creates the line of a dialog that says how many things(n) "will be" done. load() returns the result of a dry
// run. counted() then gets the number, or Infinity if it is only a lower bound, and that result.
export function countLine(load, things, done, counted) {
  const line = el('strong', { role: 'status' });
  async function recount() {
    fill(line, 'Counting…');
    try {
      const result = await load();
      const { matched, partial, skipped = 0 } = result;
      fill(line, partial && 'At least ', `${things(matched - skipped)} will be ${done}.`,
        skipped > 0 && ` ${things(skipped)} without a source queue will stay.`);
      counted?.(partial ? Infinity : matched - skipped, result);
      line.closest('dialog')?.querySelector('form').dispatchEvent(new Event('change')); // the form may be ready now
    } catch (err) {
      fill(line, `The count failed: ${reason(err)}. `, button('Count again', recount, 'plain'));
    }
  }
  recount();
  return line;
}

// countReady returns the result of a dry run for the ready messages, with the filter that selects them. Only a redrive
// reads them all, to find those without a source queue.
async function countReady(name, redrive) {
  const first = await dryRun(name, { filter: { state: ['ready'] }, delete: true, count: 1 });
  const { kind, stats } = await get(path('queues', name));
  const state = kind === 'fifo' ? ['ready'] : ['ready', 'blocked'];
  const filter = { state, as_of: first.as_of };
  if (redrive) return { ...await dryRun(name, { filter }), filter };
  return { matched: state.reduce((n, s) => n + (stats[s] ?? 0), 0), partial: stats.partial, filter };
}

// moveDialog opens the dialog that moves the ready messages that it has counted. It offers to return them to their
// source queues only if the queue holds dead letters, or if "back" is true, which also preselects that.
export async function moveDialog(name, back = false) {
  const tasks = path('queues', name, 'tasks');
  const way = choice([['to', 'Another queue']]);
  const to = text();
  const rate = el('input', { type: 'number', min: 0, max: 500, value: 0 });
  const target = field('Queue', to);
  const announced = {}; // for each way, the limit and the filter
  const line = (key) => countLine(() => countReady(name, key === 'back'), (n) => plural(n, 'ready message'), 'moved',
    (limit, { filter }) => { announced[key] = { limit, filter }; });
  const counted = { to: line('to'), back: el('span') };
  const flags = () => ({ ...filterFlags(announced[way.value]?.filter ?? {}), rate: rate.value === '0' ? '' : rate.value });
  dialog({
    title: `Move messages out of ${name}`, label: 'Start',
    about: [[counted.to, counted.back], 'Ready messages are moved in the background and enqueued as new messages. The task continues if you close this page.'],
    fields: [field('Destination', way), target, field('Rate limit (msg/s)', rate, 'Up to 500; 0: no limit.')],
    command() {
      target.hidden = counted.to.hidden = way.value === 'back';
      to.required = counted.back.hidden = !target.hidden;
      if (target.hidden) return cli('queue redrive', [name], flags());
      return to.value && cli('queue move', [name, to.value], flags());
    },
    ready: () => announced[way.value]?.limit > 0,
    async run() {
      const { limit, filter } = announced[way.value];
      const task = { filter, ...(way.value === 'to' && { destination: to.value }), rate: Number(rate.value) };
      if (limit < Infinity) task.count = limit;
      await confirmDiscards(tasks, task);
      await request('POST', tasks, task);
      navigate(queueHash(name, 'tasks'));
      return `Started moving messages from ${name} to ${task.destination ?? 'their source queues'}.`;
    },
  });
  const hasDeadLetters = () => get(path('queues', name, 'failures')).then((page) => page.failures.some((g) => g.source), () => false);
  if (!back && !await hasDeadLetters()) return;
  counted.back.append(line('back'));
  way.add(new Option('Source queues (redrive)', 'back', false, back));
  way.dispatchEvent(new Event('change', { bubbles: true }));
}
