// The Backups page lists the backups stored on this node.

import { download, request, get, path, saveIf } from './api.js';
import { el } from './dom.js';
import { button, field, row, text } from './components.js';
import { dialog } from './dialog.js';
import { bytes, cli, timestamp } from './format.js';
import { pagedList } from './list.js';
import { saveFile } from './transfer.js';

const columns = ['Backup', 'Created', '#Size', 'Path', ''];

export function backupsPage(_, query, { refresh }) {
  const list = pagedList({
    title: 'Backups', base: '#/backups', query, refresh, columns,
    load: async (signal) => (await get('backups', {}, signal)).backups ?? [],
    value: { Backup: (b) => b.name, Created: (b) => timestamp(b.created_at), '#Size': (b) => b.bytes },
    key: (b) => b.name + b.created_at,
    makeRow: (b) => row([
      b.name, el('time', {}, timestamp(b.created_at)), bytes(b.bytes), el('code', {}, b.path),
      button('Delete', () => remove(b.name, refresh), 'needs-admin'),
    ], columns),
    nothing: 'No backups on this node. Backups run online and include every write acknowledged before they start.',
  });
  const tools = el('div', { class: 'tools' }, list.search('Search backups'),
    button('Create backup', () => create(refresh), 'main needs-admin'), button('Download backup', save, 'needs-admin'));
  return {
    title: 'Backups',
    node: el('div', {}, tools, list.nodes,
      el('p', { class: 'about' }, 'A backup shares files with the live database, so it prevents the space of deleted messages from being reclaimed. Copy it to another disk, then delete it here. Download backup saves a new backup on your computer instead.',
        el('span', { class: 'needs-cluster' }, ' In a sharded cluster, a backup covers only the shard of this node.'))),
    poll: list.poll,
  };
}

function create(refresh) {
  const name = text({ required: true, value: new Date().toISOString().slice(0, 10) });
  dialog({
    title: 'Create backup', label: 'Create', fields: [field('Name', name)],
    command: () => name.value && cli('backup create', [name.value]),
    async run() {
      const made = await saveIf('POST', 'backups', 0, { name: name.value });
      refresh();
      return `Created backup ${made.name}: ${bytes(made.bytes)} in ${made.path}. ${made.warning ?? ''}`.trim();
    },
  });
}

function save() {
  const file = `leasemq-${new Date().toISOString().slice(0, 10)}.tar`;
  const canceled = new AbortController();
  dialog({
    title: 'Download backup', label: 'Download', cancelable: true,
    about: 'Takes a new backup and saves it on your computer. It contains every message. The browser holds the whole file before it saves it, so use the command for a store of several gigabytes.',
    command: () => cli('backup download', [file]),
    async run() {
      const { blob, headers } = await download('backups/download', canceled.signal);
      saveFile(file, [blob]);
      return `Downloaded ${file}: ${bytes(blob.size)}. ${headers.get('Backup-Warning') ?? ''}`;
    },
  }).addEventListener('close', () => canceled.abort());
}

const remove = (name, refresh) => dialog({
  title: `Delete backup ${name}`, label: 'Delete backup', danger: true, typed: name,
  command: () => cli('backup rm', [name]),
  async run() {
    await request('DELETE', path('backups', name));
    refresh();
    return `Deleted backup ${name}.`;
  },
});
