// Deletes, moves or redrives selected messages. A selection is a filter; see filter.js.

import { request, get, path } from './api.js';
import { confirmDiscards } from './discards.js';
import { el, fill } from './dom.js';
import { button, field, link, queueHash, text } from './components.js';
import { dialog, withWarning } from './dialog.js';
import { filterFlags, filterText, refFilter, unexpired } from './filter.js';
import { cli } from './format.js';
import { active, amount, countLine, dryRun, failures, taken } from './taskstab.js';

const longestWait = 3000; // milliseconds for which a dialog waits for its task
const actions = {
  Redrive: { command: 'queue redrive', done: 'redriven', about: 'Each dead letter returns to its source queue as a new message.' },
  Move: { command: 'queue move', done: 'moved', about: 'The messages arrive as new messages, without their remaining delay.' },
  Delete: { command: 'queue rm-message', done: 'deleted', about: 'A deletion cannot be undone.' },
};

// selectionActions returns the buttons that act on a selection: Redrive, Move and Delete. selection() returns an object
// with the filter.
export const selectionActions = (queue, selection, refresh) => Object.keys(actions)
  .map((verb) => button(verb, () => act(verb, queue, selection().filter, refresh)));

// messageActions returns the buttons that act on one message.
export const messageActions = (queue, m, refresh) => Object.keys(actions)
  .filter((verb) => verb !== 'Redrive' || m.dead_letter)
  .map((verb) => button(`${verb} this message`, () => act(verb, queue, refFilter([m]), refresh)));

// act opens the dialog that redrives, moves or deletes the messages that match a filter, which may be empty.
export function act(verb, queue, filter, refresh) {
  const { command, done, about } = actions[verb];
  const to = verb === 'Move' && text({ required: true });
  taskDialog(queue, { filter, delete: verb === 'Delete' }, refresh, {
    title: `${verb} messages from ${queue}`, label: `${verb} messages`, done, to,
    about: `${about} A message is taken even if a consumer holds it.`,
    command: (flags) => (!to || to.value) && cli(command, to ? [queue, to.value] : [queue], flags),
  });
}

// taskDialog confirms a task with a filter, and runs it. The task takes no more messages than the dialog has announced,
// and none that arrived after the count. If given, to is the input for the destination. command() gets the filter's flags.
export function taskDialog(queue, task, refresh, { title, label, done, about, to, command }) {
  const tasks = path('queues', queue, 'tasks');
  const things = (n) => amount(n, task.history);
  const conditions = el('span', {}, filterText(task.filter));
  let { filter } = task;
  let limit = 0;
  const replays = task.history && !task.delete;
  const missing = el('span', { class: 'warning', hidden: true }); // what the history does not cover
  const reorder = el('input', { type: 'checkbox' });
  // A move selects the same messages as a deletion, which needs no destination. A filter needs a condition.
  const trial = { ...task, ...(to && { delete: true }), filter: Object.keys(filter).length ? filter : unexpired };
  const counted = countLine(() => dryRun(queue, trial), things, done, (announced, { as_of: asOf, coverage }) => {
    limit = announced;
    missing.hidden = !replays || !coverage;
    fill(missing, coverage && `Warning: ${coverage.summary}.`);
    if (!filter.ref) filter = { as_of: asOf, ...filter };
    fill(conditions, filterText(filter));
  });
  dialog({
    title, label, about: [counted, conditions, ...(replays ? [missing] : []), about], danger: task.delete,
    fields: [
      to && field('Destination queue', to),
      replays && field('Allow another order', reorder, 'Adds the copies of a FIFO group behind the messages that it has in the destination.'),
    ].filter(Boolean),
    command: () => command({ ...filterFlags(filter), 'allow-reorder': reorder.checked }),
    ready: () => limit > 0,
    async run() {
      const body = { ...task, filter, ...(to && { destination: to.value }) };
      if (limit < Infinity) body.count = limit;
      if (reorder.checked) body.allow_reorder = true;
      if (!missing.hidden) body.allow_incomplete = true; // the user confirms the task with the warning in view
      if (!task.delete) await confirmDiscards(tasks, body);
      const result = await runTask(tasks, body);
      refresh?.();
      const said = `${things(taken(result))} ${done}`;
      if (active(result)) return [`${said} so far. `, link(queueHash(queue, 'tasks'), 'Follow or cancel the task')];
      // The dialog closes even if the task has failed, because its count is then out of date.
      const gaps = [
        result.failure && `the task failed: ${failures[result.failure]}`,
        result.skipped && `skipped ${things(result.skipped)} without ${task.history ? 'content' : 'a source queue'}`,
        result.expired && `${things(result.expired)} ${task.history ? 'left the history' : 'expired'} during the task`,
      ];
      return withWarning(`${said}.`, gaps.filter(Boolean).join('; '));
    },
  });
}

// runTask starts a task, and returns it once it has ended or longestWait has passed.
async function runTask(tasks, body) {
  let task = await request('POST', tasks, body);
  for (const until = Date.now() + longestWait; active(task) && Date.now() < until;) {
    await new Promise((resolve) => { setTimeout(resolve, 50); });
    // The task has started, so a failed poll must not invite the user to start it again.
    const list = await get(tasks).catch(() => null);
    task = list?.tasks.find(({ id }) => id === task.id) ?? task;
  }
  return task;
}
