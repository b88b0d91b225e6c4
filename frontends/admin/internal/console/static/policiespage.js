// The Policies page lists the policies in order of precedence, and lets an administrator change them.

import { path } from './api.js';
import { el } from './dom.js';
import { field, pairs, text } from './components.js';
import { changeDialog, definitionList, linesInput, readOnly, saveConfirmed, textLines, versionOf } from './definitions.js';
import { cli, flatten } from './format.js';

export const policiesPage = (_, query, app) => definitionList({
  title: 'Policies', base: '#/policies', endpoint: 'policies', query, refresh: app.refresh, sorted: 'precedence',
  nothing: 'No policies. A policy gives settings to every queue that matches a pattern.',
  about: 'For each setting, the first matching policy in this list wins, unless the queue has its own value.',
  columns: ['Name', 'Pattern', 'Applies to', '#Order', 'Settings'],
  cells: (p) => [p.name, el('code', {}, p.match), p.apply_to.join(', ') || 'everything', p.order,
    textLines(flatten(p.settings).map(([key, value]) => [el('span', {}, key, ':'), ' ', value]))],
  tools: [['Add a policy', () => edit(app, {})]],
  actions: (p) => (readOnly(app, p.source) ? [] : [['Edit', () => edit(app, p)], ['Remove', () => remove(app, p)]]),
});

const commaList = (value) => value.split(',').map((word) => word.trim()).filter(Boolean);

// splitKey divides a key such as "tags.team" at its first dot.
const splitKey = (key) => key.split(/\.(.*)/s, 2);

function toSettings(entries) {
  const settings = {};
  for (const [key, value] of entries) {
    const [outer, inner] = splitKey(key);
    if (inner) settings[outer] = { ...settings[outer], [inner]: value };
    else settings[key] = key === 'copy_to' ? commaList(value) : value;
  }
  return settings;
}

function toFlags(entries) {
  const flags = {};
  for (const [key, value] of entries) {
    const [outer, inner] = splitKey(key);
    const isMap = ['tags', 'sqs_attributes'].includes(outer);
    const flag = (isMap ? outer : key).replace(/[._]/g, '-');
    flags[flag] = [...flags[flag] ?? [], isMap ? `${inner}=${value}` : value];
  }
  return flags;
}

function edit(app, p) {
  const name = text({ required: true, value: p.name });
  const match = text({ required: true, value: p.match });
  const applyTo = text({ value: p.apply_to?.join(', ') });
  const order = text({ type: 'number', required: true, value: p.order ?? 0 });
  const before = flatten(p.settings ?? {});
  const settings = linesInput(before.map((entry) => entry.join('=')), { required: true });
  const entries = () => pairs(settings.value).map(([key, value]) => [key, value.trim()]);
  // The CLI changes single settings, so it has no simple equivalent of a form that drops one.
  const keepsAll = () => before.every(([key]) => entries().some(([other]) => other === key));
  changeDialog(app, {
    title: p.name ? `Edit policy ${p.name}` : 'Add a policy', label: 'Save',
    fields: [!p.name && field('Name', name), field('Pattern', match, 'Such as orders.> for queues, or sensors/# for topics.'),
      field('Applies to', applyTo, 'Optional. Some of: queues, standard, auto-created, topics, durable, non-durable, temporary.'),
      field('Order', order, 'A lower number takes precedence.'),
      field('Settings', settings, 'One NAME=VALUE per line, such as retention=14d, history=7d, delivery_rate=50/s or dead_letter.max_receives=5.')],
    command: () => (name.value && keepsAll()
      ? cli('policy set', [name.value], { match: match.value, 'apply-to': commaList(applyTo.value).join(',') || (p.apply_to?.length ? null : ''), order: order.value, ...toFlags(entries()) }) : ''),
    send: () => saveConfirmed('PUT', path('policies', name.value), versionOf(p), {
      match: match.value, apply_to: commaList(applyTo.value), order: Number(order.value), settings: toSettings(entries()),
    }),
    done: () => `Saved policy ${name.value}.`,
  });
}

const remove = (app, p, { name } = p) => changeDialog(app, {
  title: `Remove policy ${name}`, label: 'Remove', danger: true,
  about: 'Its queues get their settings from the remaining policies and the defaults.',
  command: () => cli('policy rm', [name]),
  send: () => saveConfirmed('DELETE', path('policies', name), versionOf(p)),
  done: () => `Removed policy ${name}.`,
});
