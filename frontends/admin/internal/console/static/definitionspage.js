// The Definitions page exports the definitions, and imports a file after a preview of what it would change.

import { get, identity, queryString, request } from './api.js';
import { el } from './dom.js';
import { empty, field } from './components.js';
import { changeDialog, subject } from './definitions.js';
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
    done: () => `Imported ${name}: ${plural(result.changes.length, 'change')}.`,
  });
}

const needsConsent = (plan) => !!(plan.discards || plan.effects);

// detailsOf returns the changes of a plan. A primary of an earlier release lists them without details.
const detailsOf = (plan) => plan.details ?? plan.changes.map((change) => ({ change }));

// summary returns what a user agrees to.
const summary = (plan) => detailsOf(plan).map((d) => JSON.stringify(d)).toSorted().join() + subject(plan);

function describe(plan) {
  const { changes, warnings, effects = [], discards, new_users: users = [], new_access_keys: keys = [] } = plan;
  const cautions = [...effects, ...warnings];
  for (const q of discards?.queues ?? []) {
    cautions.push(`the ${q.setting} of ${q.queue} will discard about ${plural(q.messages, 'message')}`);
  }
  if (discards?.partial) cautions.push('some messages cannot be counted now, and may be discarded');
  if (users.length || keys.length) cautions.push('new users and access keys get generated credentials, which are shown only once');
  return [
    el('p', {}, `The import makes ${plural(changes.length, 'change')}.`), changeList(detailsOf(plan)),
    ...cautions.map((text) => el('p', { class: 'warning' }, `${text[0].toUpperCase()}${text.slice(1)}.`)),
  ];
}

// changeList shows the changes with their old and new values. Those that widen access come first.
function changeList(details) {
  const value = ({ name, old, new: next }) => el('div', {}, `${name}: ${old ?? '(none)'} → ${next ?? '(none)'}`);
  const item = ({ change, values = [], widens_access: widens }) => el('li', {},
    change, widens && [' ', el('strong', { class: 'failing' }, 'widens access')], values.map(value));
  const list = el('ul', { class: 'changes', tabindex: 0, 'aria-label': 'Changes' });
  for (const d of details.toSorted((x, y) => !!y.widens_access - !!x.widens_access)) list.append(item(d));
  return list;
}
