// The History tab searches the messages that a queue has finished, and replays or erases them.

import { request, path } from './api.js';
import { confirmDiscards } from './discards.js';
import { el, setText } from './dom.js';
import { button, code, field, link, queueHash, reason, text } from './components.js';
import { dialog, withWarning } from './dialog.js';
import { filterFlags, historyForm } from './filter.js';
import { message, previewText, searchTab, selectableRow } from './messagestab.js';
import { runTask } from './selection.js';
import { active, failures, taken } from './taskstab.js';
import { exportDialog } from './transfer.js';
import { bytes, cli, plural, timestamp } from './format.js';

const columns = ['Message', 'Finished', 'Outcome', 'By', '#Attempts'];
const noun = ['entry', 'entries'];
const entries = (n) => plural(n, ...noun);
const historyOf = (q) => q.history ?? { entries: 0 };

export function historyTab(name, app, queue, query) {
  const about = el('p', { class: 'about' });
  const off = el('div', { class: 'stack' },
    el('p', { class: 'empty' }, 'History is off for this queue. To search and replay the messages that it finishes from now on, set History on the ',
      link(queueHash(name, 'settings'), 'Settings tab'), ', or run:'),
    code(cli('queue set', [name], { history: '7d' })).node);
  const search = searchTab(name, app, queue, {
    title: 'History', at: 'history', fixed: { history: true, reverse: true }, noun, columns,
    nothing: 'The history is empty. It gets an entry when a message is acknowledged, dead-lettered, expired or discarded.',
    total: (q) => historyOf(q).entries,
    fingerprint: (q) => JSON.stringify(historyOf(q)),
    makeRow: entryRow,
    makeForm: ({ submit, selection, describe, refresh }) => historyForm(query, submit,
      button('Export', () => exportDialog(name, { history: true, ...selection().filter }, describe())), button('Purge history', () => purge(queue, refresh))),
    makeActions: (selection, refresh) => [button('Replay', () => replay(name, selection().filter, refresh)), button('Erase', () => erase(name, selection().filter, refresh))],
  });
  const on = el('div', { class: 'stack cards' }, about, search.node);
  return { node: el('div', { class: 'stack' }, off, on), async poll(signal, q) {
    const { entries: n, bytes: size, oldest } = historyOf(q);
    const kept = q.effective_settings.history ?? '0s';
    off.hidden = kept !== '0s';
    on.hidden = !off.hidden && !n; // entries outlast the setting
    if (on.hidden) return;
    setText(about, [off.hidden ? `Finished messages are kept for ${kept}.` : 'Earlier entries stay until they age out.',
      n ? `The history has ${entries(n)} (${bytes(size)}) since ${timestamp(oldest)}.` : ''].join(' '));
    await search.poll(signal, q);
  } };
}

function entryRow(m) {
  const { at, outcome, by, attempts, content_dropped: dropped } = m.finished;
  const cells = [el('time', {}, timestamp(at)), outcome.replace('_', '-'), by ?? '', attempts];
  return selectableRow(m.id, dropped ? 'content not kept' : previewText(m), cells, columns, () => message(null, m));
}

// filterText describes a filter's conditions in the words of the search form.
const filterText = ({ id, text: body, from, until, outcome }) => [
  id && (id.length === 1 ? `ID ${id}` : `one of ${id.length} IDs`), body && `body contains "${body}"`,
  from && `finished from ${timestamp(from)}`, until && `finished before ${timestamp(until)}`, outcome && `outcome ${outcome.join(' or ').replaceAll('_', '-')}`,
].filter(Boolean).join('; ');

function replay(name, chosen, refresh) {
  // The broker has the same default, but the dialog must show every condition that applies.
  const filter = chosen.id || chosen.outcome ? chosen : { ...chosen, outcome: ['acknowledged'] };
  const to = text({ required: true, value: name });
  taskDialog(name, { filter }, refresh, {
    verb: 'Replay', done: 'replayed', to,
    about: 'The messages are sent again with new IDs, so consumers process them again. The entries stay in the history.',
    command: () => cli('queue replay', [name], { ...filterFlags(filter), to: to.value === name ? '' : to.value }),
  });
}

const erase = (name, filter, refresh) => taskDialog(name, { filter, delete: true }, refresh, {
  verb: 'Erase', done: 'erased', about: 'An erased entry cannot be found or replayed. This cannot be undone.',
  command: () => cli('queue rm-message', [name], { history: true, ...filterFlags(filter) }),
});

// taskDialog confirms a task on the history with the result of its dry run. If given, to is the input for the destination.
function taskDialog(name, options, refresh, { verb, done, about, to, command }) {
  const tasks = path('queues', name, 'tasks');
  const counted = el('strong', { role: 'status' }, 'Counting the entries…');
  const preview = request('POST', tasks, { ...options, history: true, dry_run: true });
  preview.then(({ matched, partial }) => setText(counted, `${partial ? 'At least ' : ''}${entries(matched)} will be ${done}.`), (err) => setText(counted, reason(err)));
  dialog({
    title: `${verb} from the history of ${name}`, about: [counted, `Filter: ${filterText(options.filter)}.`, about],
    label: `${verb} entries`, danger: !to, fields: to ? [field('Destination queue', to)] : [], command,
    async run() {
      const { matched, partial } = await preview;
      if (!matched && !partial) throw new Error('No entry matches.');
      // The count keeps the task from taking more entries than the dialog has announced.
      const body = { ...options, history: true, ...(!partial && { count: matched }), ...(to && { destination: to.value }) };
      if (to) await confirmDiscards(tasks, body);
      const task = await runTask(tasks, body);
      if (!to) refresh();
      const result = `${entries(taken(task))} ${done}`;
      // The dialog closes even if the task has failed, because submitting it again would replay some entries twice.
      const gaps = [task.failure && `the task failed: ${failures[task.failure]}`, task.skipped && `skipped ${entries(task.skipped)} without content`,
        task.expired && `${entries(task.expired)} left the history during the task`].filter(Boolean).join('; ');
      return active(task) ? [`${result} so far. `, link(queueHash(name, 'tasks'), 'Follow or cancel the task')] : withWarning(`${result}.`, gaps);
    },
  });
}

const purge = ({ name, now }, refresh) => dialog({
  title: `Purge the history of ${name}`, label: 'Purge entries', danger: true, typed: name,
  about: `The whole history (${entries(historyOf(now).entries)} now) will be erased. The messages in the queue stay. This cannot be undone.`,
  command: () => cli('queue purge', [name], { history: true }),
  async run() {
    await request('POST', `${path('queues', name, 'purge')}?history=true`);
    refresh();
    return `Purged the history of ${name}.`;
  },
});
