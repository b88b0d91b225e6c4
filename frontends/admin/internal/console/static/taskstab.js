// The Tasks tab lists tasks that move messages to another queue, redrive, replay or delete them.

import { request, get, path } from './api.js';
import { confirmDiscards } from './discards.js';
import { el, set, sync } from './dom.js';
import { button, choice, empty, field, problem, queueHash, queueLink, row, table, text } from './components.js';
import { dialog, navigate, notice } from './dialog.js';
import { age, cli, count } from './format.js';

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
  const failed = problem();
  return {
    node: el('section', {}, el('h2', { class: 'hidden' }, 'Tasks'), failed.node, list.node, none),
    async poll(signal) {
      const { tasks } = await get(path('queues', name, 'tasks'), {}, signal);
      list.node.hidden = !tasks.length;
      none.hidden = !list.node.hidden;
      sync(list.body, tasks, (m) => m.id, (m) => taskRow(name, m, app, failed));
    },
  };
}

function taskRow(queue, m, app, failed) {
  const bar = el('progress', { 'aria-label': 'Progress' });
  const cancel = button('Cancel', async () => {
    cancel.disabled = true;
    try {
      const progress = await request('DELETE', path('queues', queue, 'tasks', m.id));
      notice(`Task canceled; ${count(taken(progress))} messages were ${{ delete: 'deleted', replay: 'replayed' }[m.action] ?? 'moved'}. CLI equivalent: ${cli('task cancel', [queue, m.id])}`);
      app.refresh();
    } catch (err) {
      cancel.disabled = false;
      failed.setText(err);
    }
  }, 'needs-operator');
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

// moveDialog opens the dialog that starts a move task. If the "back" argument is true, the dialog preselects moving the
// messages back to their source queues.
export function moveDialog(name, back = false) {
  const way = choice([['to', 'Another queue'], ['back', 'Source queues (redrive)']], back ? 'back' : 'to');
  const to = text();
  const rate = el('input', { type: 'number', min: 0, max: 500, value: 0 });
  const target = field('Queue', to);
  const flags = () => ({ rate: rate.value === '0' ? '' : rate.value });
  dialog({
    title: `Move messages out of ${name}`, about: 'Ready messages are moved in the background and enqueued as new messages. The task continues if you close this page.',
    label: 'Start', fields: [field('Destination', way), target, field('Rate limit (msg/s)', rate, 'Up to 500; 0: no limit.')],
    command() {
      target.hidden = way.value === 'back';
      to.required = !target.hidden;
      if (target.hidden) return cli('queue redrive', [name], flags());
      return to.value && cli('queue move', [name, to.value], flags());
    },
    async run() {
      const task = { ...(way.value === 'to' && { destination: to.value }), rate: Number(rate.value) };
      await confirmDiscards(path('queues', name, 'tasks'), task);
      await request('POST', path('queues', name, 'tasks'), task);
      navigate(queueHash(name, 'tasks'));
    },
  });
}
