// Shared by the pages for users, access keys, permissions, quotas and policies.

import { queryString, saveIf } from './api.js';
import { el } from './dom.js';
import { button, row } from './components.js';
import { dialog } from './dialog.js';
import { confirmEffects, confirmEstimate } from './discards.js';
import { pagedList } from './list.js';
import { showSecrets } from './secrets.js';

// readOnly reports whether an entry comes from a file of a standalone broker. Only a cluster node reports an ack mode.
export const readOnly = (app, source) => !!source?.file && !app.node.ack;

export function sourceText({ file, node, user } = {}) {
  if (file) return node ? `${file} on ${node}` : file;
  return user ? `API (${user})` : 'API';
}

export const textLines = (list) => el('ul', { class: 'settings' }, list.map((line) => el('li', {}, line)));

// linesInput creates a text area with one entry per line. Its lines() method returns those that are not blank.
export function linesInput(list = [], properties = {}) {
  const area = el('textarea', { rows: 4, spellcheck: 'false', ...properties }, list.join('\n'));
  area.lines = () => area.value.split('\n').map((line) => line.trim()).filter(Boolean);
  return area;
}

const filesHelp = 'To change an entry from a file, edit that file.';
const clusterHelp = ' Then run "broker definitions apply". The cluster also accepts the change here, but warns until its files match.';

// definitionList shows the entries of an endpoint. The options are those of pagedList, and also:
//   - cells(entry) returns the cells for the columns, which are followed by the source and the actions.
//   - actions(entry) returns pairs of a label and a function. It can hold false for an action that does not apply.
//   - tools holds such pairs for the buttons above the list.
export function definitionList({ about, columns, cells, actions, tools, ...options }) {
  const all = [...columns, 'Source', ''];
  const source = (entry) => el('span', { class: 'source' }, sourceText(entry.source));
  const buttons = (entry) => el('div', { class: 'buttons needs-admin' }, actions(entry).filter(Boolean).map(([label, run]) => button(label, run)));
  const list = pagedList({
    orders: { [columns[0]]: 'name' }, sorted: 'name',
    ...options, columns: all, field: options.endpoint.replace('-', '_'), key: (entry) => JSON.stringify(entry),
    makeRow: (entry) => row([...cells(entry), source(entry), buttons(entry)], all),
  });
  return {
    title: options.title,
    poll: list.poll,
    node: el('div', { class: 'stack' },
      el('div', { class: 'tools' }, list.search('Search by name'), tools.map(([label, run], i) => button(label, run, i ? 'needs-admin' : 'needs-admin main'))),
      list.nodes, el('p', { class: 'about' }, about, ' ', filesHelp, el('span', { class: 'needs-cluster' }, clusterHelp))),
  };
}

// changeDialog is a dialog whose send() function changes definitions. Afterward, it shows the text of done(), the
// broker's warnings and any generated credential.
export const changeDialog = ({ refresh }, { send, done, ...rest }) => dialog({
  ...rest,
  async run() {
    const result = await send();
    refresh();
    const pending = [...result.pending_shards.map((n) => `shard ${n}`), ...result.pending_nodes.map((n) => `node ${n}`)];
    const warnings = pending.length ? [...result.warnings, `the change is stored, but not yet in effect on ${pending.join(', ')}`] : result.warnings;
    showSecrets(done(), result);
    return el('span', { class: 'result' }, done(), warnings.map((w) => el('span', { class: 'warning' }, `Warning: ${w}.`)));
  },
});

// saveConfirmed is like saveIf for a change of definitions. If the broker requires confirmation, it shows why and asks.
export async function saveConfirmed(method, endpoint, version, body, parameters = {}) {
  const send = (query) => saveIf(method, endpoint + queryString({ ...parameters, ...query }), version, body);
  let plan = await send({ dry_run: true });
  // More can come to depend on the change while the user reads, so the question is repeated until its subject stays the same.
  for (let agreed = subject({}); subject(plan) !== agreed && (plan.effects || plan.discards);) {
    if (plan.effects) await confirmEffects(plan.effects);
    if (plan.discards) await confirmEstimate(plan.discards);
    agreed = subject(plan);
    plan = await send({ dry_run: true });
  }
  return send({ discard: !!(plan.discards || plan.effects) });
}

// subject returns what a confirmation is about. It leaves out numbers, which change with the traffic.
export function subject({ effects = [], discards }) {
  const losses = discards?.queues.map((q) => `${q.queue} ${q.setting}`) ?? [];
  return JSON.stringify([effects.map((effect) => effect.replace(/\b\d+ /g, '')).toSorted(), losses.toSorted(), discards?.partial]);
}

// versionOf returns the version of the entry that a form was filled from. The empty entry of a new form has version 0.
export const versionOf = (entry) => entry.version ?? entry.source?.version ?? 0;
