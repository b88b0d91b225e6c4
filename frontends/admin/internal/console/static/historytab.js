// The History tab searches the messages that a queue has finished, and replays or erases them.

import { request, path } from './api.js';
import { el, setText } from './dom.js';
import { button, code, link, queueHash, text } from './components.js';
import { dialog } from './dialog.js';
import { historyForm } from './filter.js';
import { message, previewText } from './messagestab.js';
import { searchTab, selectableRow } from './searchtab.js';
import { taskDialog } from './selection.js';
import { exportDialog } from './transfer.js';
import { bytes, cli, plural, timestamp } from './format.js';

const columns = ['Message', 'Finished', 'Outcome', 'By', '#Attempts'];
const noun = ['entry', 'entries'];
const entries = (n) => plural(n, ...noun);
const copiesStay = 'Dead letters, replayed copies and backups of these messages stay.';
const historyOf = (q) => q.history ?? { entries: 0 };

export function historyTab(name, app, queue, query) {
  const about = el('p', { class: 'about' });
  const off = el('div', { class: 'stack' },
    el('p', { class: 'empty' }, 'History is off for this queue. To search and replay the messages that it finishes from now on, set History on the ',
      link(queueHash(name, 'settings'), 'Settings tab'), ', or run:'),
    code(cli('queue set', [name], { history: '7d' })).node);
  const search = searchTab(name, app, queue, {
    title: 'History', at: 'history', fixed: { history: true, reverse: true }, noun, columns,
    nothing: () => 'The history is empty. It gets an entry when a message is acknowledged, dead-lettered, expired or discarded.',
    total: (q) => historyOf(q).entries,
    fingerprint: (q) => JSON.stringify(historyOf(q)),
    makeRow: entryRow,
    makeForm: (buttons, refresh) => historyForm(query, buttons, button('Purge history', () => purge(queue, refresh))),
    exportAs: (filter) => exportDialog(name, filter, true),
    makeActions: (selection, refresh) => ({
      nodes: [button('Replay', () => replay(name, selection().filter)), button('Erase', () => erase(name, selection().filter, refresh))],
    }),
  });
  const on = el('div', { class: 'stack' }, about, search.node);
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
  return selectableRow(m, dropped ? 'content not kept' : previewText(m), cells, columns, () => message(null, m));
}

function replay(name, chosen) {
  // The broker has the same default, but the dialog must show every condition that applies.
  const filter = chosen.ref || chosen.id || chosen.outcome ? chosen : { ...chosen, outcome: ['acknowledged'] };
  const to = text({ required: true, value: name });
  taskDialog(name, { filter, history: true }, null, {
    title: `Replay from the history of ${name}`, label: 'Replay entries', done: 'replayed', to,
    about: 'The messages are sent again with new IDs, so consumers process them again. The entries stay in the history.',
    command: (flags) => cli('queue replay', [name], { ...flags, to: to.value === name ? '' : to.value }),
  });
}

const erase = (name, filter, refresh) => taskDialog(name, { filter, history: true, delete: true }, refresh, {
  title: `Erase from the history of ${name}`, label: 'Erase entries', done: 'erased',
  about: `An erased entry cannot be found or replayed. ${copiesStay} This cannot be undone.`,
  command: (flags) => cli('queue rm-message', [name], { history: true, ...flags }),
});

const purge = ({ name, now }, refresh) => dialog({
  title: `Purge the history of ${name}`, label: 'Purge entries', danger: true, typed: name,
  about: `The whole history (${entries(historyOf(now).entries)} now) will be erased. The messages in the queue stay. ${copiesStay} This cannot be undone.`,
  command: () => cli('queue purge', [name], { history: true }),
  async run() {
    await request('POST', `${path('queues', name, 'purge')}?history=true`);
    refresh();
    return `Purged the history of ${name}.`;
  },
});
