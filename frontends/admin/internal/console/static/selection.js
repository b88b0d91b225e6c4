// Deletes, moves or redrives selected messages. A selection is a filter; see filter.js.

import { request, get, path } from './api.js';
import { confirmDiscards } from './discards.js';
import { el, setText } from './dom.js';
import { button, field, link, queueHash, reason, text } from './components.js';
import { dialog } from './dialog.js';
import { filterFlags } from './filter.js';
import { cli, plural } from './format.js';
import { active, failures, taken } from './taskstab.js';

const longestWait = 3000; // milliseconds for which a dialog waits for its task
const messages = (n) => plural(n, 'message');
const actions = {
  Redrive: { command: 'queue redrive', done: 'redriven', about: 'Each dead letter returns to its source queue as a new message.' },
  Move: { command: 'queue move', done: 'moved', about: 'The messages arrive as new messages, without their remaining delay.' },
  Delete: { command: 'queue rm-message', done: 'deleted', about: 'A deletion cannot be undone.' },
};

// selectionActions returns the buttons that act on a selection. selection() returns an object with the filter.
export const selectionActions = (queue, selection, refresh) => Object.keys(actions)
  .map((verb) => button(verb, () => act(verb, queue, selection().filter, refresh)));

// messageActions returns the buttons that act on one message. Copies of a topic message share its ID, so the filter also
// names a dead letter's source.
export function messageActions(queue, m, refresh) {
  const filter = { id: [m.id], ...(m.dead_letter && { source: m.dead_letter.source }), ...(m.state === 'expired' && { state: [m.state] }) };
  return Object.keys(actions).filter((verb) => verb !== 'Redrive' || m.dead_letter)
    .map((verb) => button(`${verb} this message`, () => act(verb, queue, filter, refresh)));
}

// runTask starts a task, and returns it once it has ended or longestWait has passed.
export async function runTask(tasks, body) {
  let task = await request('POST', tasks, body);
  for (const until = Date.now() + longestWait; active(task) && Date.now() < until;) {
    await new Promise((resolve) => { setTimeout(resolve, 50); });
    task = (await get(tasks)).tasks.find(({ id }) => id === task.id) ?? task;
  }
  return task;
}

// act opens the dialog of an action. It shows the result of a dry run, which also finds a missing message early.
function act(verb, queue, filter, refresh) {
  const tasks = path('queues', queue, 'tasks');
  const to = verb === 'Move' && text({ required: true });
  const counted = el('strong', { role: 'status' }, 'Counting the messages…');
  // A filter selects the same messages for every action, and only a deletion needs no destination.
  const preview = request('POST', tasks, { filter, delete: true, dry_run: true });
  preview.then(({ matched, partial }) => setText(counted, `${partial ? 'At least ' : ''}${messages(matched)} will be ${actions[verb].done}.`),
    (err) => setText(counted, reason(err)));
  dialog({
    title: `${verb} messages from ${queue}`, about: [counted, `${actions[verb].about} A message is taken even if a consumer holds it.`],
    label: `${verb} messages`, danger: verb === 'Delete', fields: to ? [field('Destination queue', to)] : [],
    command: () => (!to || to.value) && cli(actions[verb].command, to ? [queue, to.value] : [queue], filterFlags(filter)),
    async run() {
      const { matched, partial } = await preview;
      if (!matched && !partial) throw new Error('No message matches.');
      // The count keeps the task from taking more messages than the dialog has announced.
      const body = { filter, ...(!partial && { count: matched }), delete: verb === 'Delete', ...(to && { destination: to.value }) };
      if (!body.delete) await confirmDiscards(tasks, body);
      const task = await runTask(tasks, body);
      refresh();
      const done = `${messages(taken(task))} ${actions[verb].done}`;
      if (task.failure) throw new Error(`${done}, and then the task failed: ${failures[task.failure]}.`);
      if (task.skipped) throw new Error(`${done}. ${messages(task.skipped)} stayed for lack of a source queue; use Move instead.`);
      return active(task) ? [`${done} so far. `, link(queueHash(queue, 'tasks'), 'Follow or cancel the task')] : `${done}.`;
    },
  });
}
