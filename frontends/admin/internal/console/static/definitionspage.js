// The Definitions page exports the definitions, and imports a file after a preview of what it would change.

import { get, identity, queryString, request } from './api.js';
import { el } from './dom.js';
import { code, empty, field } from './components.js';
import { changeDialog } from './definitions.js';
import { form, withWarning } from './dialog.js';
import { cli, plural } from './format.js';
import { saveFile } from './transfer.js';

const exportName = 'definitions.json';
const exportTimeout = 5 * 60_000; // the broker reads every queue

export function definitionsPage(_, __, app) {
  const title = 'Definitions';
  if (['monitor', 'operator'].includes(identity.role)) {
    return { title, node: empty('Exporting and importing definitions requires the admin role.') };
  }
  const section = (name, about, content) => el('section', {}, el('h2', {}, name), el('p', { class: 'about' }, about), content);
  return {
    title,
    node: el('div', {}, el('div', { class: 'columns' },
      section('Export', 'Saves queues, bindings, SNS topics and subscriptions, users, access key IDs, roles, permissions, '
        + 'quotas, policies and named schedules. The file holds no secrets and no queued messages.', exportForm()),
      section('Import', 'Creates and updates what the file lists, and removes nothing. '
        + 'You see the changes before they are made.', importForm(app)))),
  };
}

const exportForm = () => form({
  label: 'Export definitions',
  command: () => cli('definitions export', [exportName]),
  async run() {
    const definitions = await get('definitions', {}, undefined, exportTimeout);
    saveFile(exportName, [JSON.stringify(definitions, null, 2), '\n']);
    return `Exported the definitions to ${exportName}.`;
  },
});

function importForm(app) {
  const input = el('input', { type: 'file', required: true });
  return form({
    label: 'Preview import', fields: [field('File', input)],
    command: () => '',
    async run() {
      const [file] = input.files;
      // The import sends this copy, whatever happens to the file. It holds bytes, because the broker detects the encoding.
      const bytes = await file.arrayBuffer().catch(() => {
        input.value = '';
        throw new Error(`cannot read ${file.name}, which may have changed since you chose it; choose it again`);
      });
      const body = new Blob([bytes], { type: 'application/json' });
      const send = (query) => request('POST', `definitions${queryString(query)}`, body);
      const plan = await send({ dry_run: true });
      if (!plan.changes.length) return withWarning(`Importing ${file.name} would change nothing.`, plan.warnings.join('; '));
      importDialog(app, file.name, send, plan);
      return '';
    },
  });
}

// importDialog shows the plan, which is the result of a dry run. It imports the file only while that plan still holds.
function importDialog(app, name, send, plan) {
  const preview = el('div', { class: 'stack' }, describe(plan));
  let result;
  changeDialog(app, {
    title: `Import ${name}`, label: 'Import', danger: needsConsent(plan), fields: [preview],
    command: () => cli('definitions import', [name]),
    async send() {
      const shown = plan;
      plan = await send({ dry_run: true });
      preview.replaceChildren(...describe(plan));
      if (summary(plan) !== summary(shown)) {
        throw new Error('Nothing was imported, because the broker has changed since the preview. Check the new preview.');
      }
      result = await send({ discard: needsConsent(plan) });
      return result;
    },
    done: () => [`Imported ${name}: ${plural(result.changes.length, 'change')}.`, credentials(result)],
  });
}

const needsConsent = (plan) => !!(plan.discards || plan.effects);

// summary returns what a user agrees to. It leaves out the numbers of discarded messages, which change with the traffic.
function summary({ changes, effects = [], discards }) {
  const losses = discards?.queues.map((q) => `${q.queue} ${q.setting}`) ?? [];
  return JSON.stringify([changes.toSorted(), effects.toSorted(), losses.toSorted(), discards?.partial]);
}

function describe({ changes, warnings, effects = [], discards, new_users: users = [], new_access_keys: keys = [] }) {
  const cautions = [...effects, ...warnings];
  for (const q of discards?.queues ?? []) {
    cautions.push(`the ${q.setting} of ${q.queue} will discard about ${plural(q.messages, 'message')}`);
  }
  if (discards?.partial) cautions.push('some messages cannot be counted now, and may be discarded');
  if (users.length || keys.length) cautions.push('new users and access keys get generated credentials, which are shown only once');
  return [
    el('p', {}, `The import makes ${plural(changes.length, 'change')}.`), code(changes.join('\n'), 'Changes').node,
    ...cautions.map((text) => el('p', { class: 'warning' }, `${text[0].toUpperCase()}${text.slice(1)}.`)),
  ];
}

function credentials({ passwords = {}, secrets = {} }) {
  const lines = [
    ...Object.entries(passwords).map(([user, password]) => `password of user ${user}: ${password}`),
    ...Object.entries(secrets).map(([id, secret]) => `secret of access key ${id}: ${secret}`),
  ];
  return lines.length > 0 && el('span', { class: 'result generated' },
    el('strong', {}, 'Copy these credentials now. They are shown only once.'), code(lines.join('\n'), 'Generated credentials').node);
}
