// The Settings tab has a form for common queue settings and a read-only list of all settings.

import { get, identity, path, saveIf } from './api.js';
import { confirmDiscards } from './discards.js';
import { el, fill, setText } from './dom.js';
import { choice, field, link, pairs, row, table, text } from './components.js';
import { form, withWarning } from './dialog.js';
import { cli, flatten, timestamp } from './format.js';

// Editable settings, with their API keys and CLI flags.
const edited = [
  { key: 'visibility_timeout', flag: 'visibility-timeout', label: 'Visibility timeout', detail: 'How long a received message is hidden.' },
  { key: 'delay', flag: 'delay', label: 'Delay', detail: 'How long a new message is hidden.' },
  { key: 'retention', flag: 'retention', label: 'Retention', detail: 'How long a message is kept, such as 4d, or unlimited.' },
  { key: 'history', flag: 'history', label: 'History', detail: 'How long finished messages are kept for search and replay, such as 7d; 0s: off.' },
  { key: 'delivery_rate', flag: 'delivery-rate', label: 'Delivery rate', detail: 'For all consumers together, such as 50/s, 600/m or 100/h, or unlimited.' },
  { key: 'receive_wait', flag: 'receive-wait', label: 'Receive wait', detail: 'Default long-polling wait time.' },
  { key: 'idle_expiry', flag: 'idle-expiry', label: 'Idle expiry', detail: 'Delete the queue after it is unused for this long; unlimited: never.' },
  { key: 'prefetch', flag: 'prefetch', label: 'Prefetch', detail: 'Unacknowledged messages per subscriber. If it is not set, the protocol limit applies. 0 turns prefetching off.' },
  { key: 'dead_letter.queue', flag: 'dead-letter-queue', label: 'Dead-letter queue', detail: 'Optional. It is created on demand.', optional: true },
  { key: 'dead_letter.max_receives', flag: 'dead-letter-max-receives', label: 'Max receives', detail: 'Receives allowed before a message is dead-lettered.' },
  { key: 'max_message_size', flag: 'max-message-size', label: 'Max message size', detail: 'Such as 64KiB, or unlimited. The protocol limit also applies.' },
  { key: 'max_messages', flag: 'max-messages', label: 'Max messages', detail: 'A number, or unlimited.' },
  { key: 'max_size', flag: 'max-size', label: 'Max size', detail: 'Total size of all messages, such as 4GiB, or unlimited.' },
  { key: 'shards', flag: 'shards', label: 'Shards', detail: 'Either all, or shard numbers such as 0,2; empty: shard 0.', optional: true },
  { key: 'overflow', flag: 'overflow', label: 'Overflow behavior', options: [['', 'not set'], ['reject', 'reject new messages'], ['drop-oldest', 'drop the oldest messages']] },
  {
    key: 'content_dedup', flag: 'content-dedup', label: 'Content-based deduplication', options: [['false', 'off'], ['true', 'on']],
    detail: 'A message without a deduplication ID gets a hash of its body as the ID.',
  },
  { key: 'tags', flag: 'tags', label: 'Tags', detail: 'One NAME=VALUE per line.', optional: true },
];

const canBeUnlimited = ['retention', 'delivery_rate', 'idle_expiry', 'max_message_size', 'max_messages', 'max_size'];

export function settingsTab(name, app) {
  const [above, editable, below] = [el('div'), el('div', { class: 'needs-operator' }), el('div')];
  let editor;
  let drawn = '';
  return { node: el('section', {}, el('h2', { class: 'hidden' }, 'Settings'), above, editable, below), poll(_, q) {
    editor ??= edit(q, app);
    if (!editable.firstChild) fill(editable, editor.node);
    editor.update(q);
    const sorted = (map) => Object.entries(map ?? {}).sort();
    const current = JSON.stringify([q.modified_at, q.effective_settings, [q.origins, q.policies, q.overridden].map(sorted)]);
    if (drawn === current) return;
    drawn = current;
    fill(above, overridden(q));
    fill(below, inherited(q), all(q));
  } };
}

const valueAt = (settings, key) => key.split('.').reduce((v, part) => v?.[part], settings);

// entryFor looks up a setting in one of the queue's maps. The entries of a setting such as the tags share one key.
const entryFor = (map, key) => map?.[key] ?? map?.[key.split('.')[0]];

// policyOf returns the name of the policy that supplies a setting, or undefined if no policy does.
const policyOf = (q, key) => entryFor(q.policies, key);

// originOf returns "file", "explicit", "default" or "policy NAME".
const originOf = (q, key) => (policyOf(q, key) ? `policy ${policyOf(q, key)}` : entryFor(q.origins, key) ?? '');

const isLimit = (key) => key === 'max_messages' || key === 'max_size';

// mustChooseOverflow reports whether q is a subscription without limits, which needs an overflow along with its first one.
function mustChooseOverflow(q) {
  const { overflow, max_messages: count, max_size: size } = q.effective_settings;
  const unlimited = [count, size].every((limit) => !limit || limit === 'unlimited');
  return unlimited && overflow === 'drop-oldest' && originOf(q, 'overflow') === 'default';
}

function storedText(q, key) {
  const settings = q.effective_settings;
  if (key === 'overflow' && mustChooseOverflow(q)) return '';
  if (key === 'delivery_rate') return settings.delivery_rate || 'unlimited';
  if (key === 'tags') return Object.entries(settings.tags ?? {}).map((t) => t.join('=')).sort().join('\n');
  return String(valueAt(settings, key) ?? (key === 'content_dedup' ? false : ''));
}

// sourceOf says where a value comes from that is not the queue's own, and otherwise returns ''.
function sourceOf(q, key) {
  if (policyOf(q, key)) return `from policy ${policyOf(q, key)}`;
  return originOf(q, key) === 'default' ? 'the default' : '';
}

// checkRemovable throws if the queue has no value of its own that emptying a field could remove.
function checkRemovable(q, { key, label, was }) {
  if (!sourceOf(q, key)) return;
  const example = canBeUnlimited.includes(key) && was !== 'unlimited' ? ', such as unlimited' : '';
  throw new Error(`Nothing was saved. ${label} is ${was}, which is ${sourceOf(q, key)}, so an empty field does not remove it. `
    + `Enter another value${example}${policyOf(q, key) ? ', or change the policy' : ''}.`);
}

// stillApplies describes what the saved queue has in a field although the user has removed it, or returns ''.
function stillApplies(q, { key, label, input }) {
  const value = storedText(q, key);
  const typedTags = key === 'tags' && new Set(pairs(input.value).map(([name]) => name));
  const remains = typedTags ? pairs(value).some(([name]) => !typedTags.has(name)) : value && !input.value;
  return remains ? ` ${label} is now ${value.replaceAll('\n', ', ')}${sourceOf(q, key) && `, which is ${sourceOf(q, key)}`}.` : '';
}

// settingField creates the field of one setting. It follows the queue's value, "was", until the user edits it.
function settingField(setting) {
  const { key, label, detail, options } = setting;
  const plain = () => (key === 'tags' ? el('textarea', { rows: 2, spellcheck: 'false' }) : text());
  const input = options ? choice(options) : plain();
  const origin = el('span', { class: 'origin' });
  const conflict = el('strong', { class: 'origin', role: 'status' });
  const self = { ...setting, input, was: input.value, node: field(label, input, [conflict, ' ', origin, ' ', detail]) };
  self.isEdited = () => input.value !== self.was;
  // update reports whether the queue's value has changed under the user's edit.
  self.update = (q) => {
    const stored = storedText(q, key);
    const changed = stored !== self.was;
    if (changed && !self.isEdited()) input.value = stored;
    self.was = stored;
    if (input.type === 'text') input.defaultValue = stored; // the form trims only other values
    if (!self.isEdited()) setText(conflict, '');
    else if (changed) setText(conflict, `Someone else has changed this to ${stored || 'nothing'}.`);
    const policy = policyOf(q, key);
    const declared = originOf(q, key) === 'file' || q.overridden?.[key];
    if (declared) setText(origin, 'Declared in the configuration file; a change here is temporary.');
    else setText(origin, policy ? `From policy ${policy}.` : '');
    return changed && self.isEdited();
  };
  return self;
}

// edit creates the form. Its update(q) shows the queue's current settings in the fields that the user has not edited.
function edit({ name, kind, internal }, app) {
  const applies = { shards: !!app.node.ack, content_dedup: kind === 'fifo' };
  const fields = edited.filter((e) => applies[e.key] ?? true).map(settingField);
  // A new limit on a subscription must state its overflow, so the one in the form goes with it.
  const goesWithLimit = (e) => internal && e.key === 'overflow' && fields.some((f) => isLimit(f.key) && f.isEdited());
  const changed = () => fields.filter((e) => (e.isEdited() || goesWithLimit(e)) && (e.input.value || e.optional));
  // Emptying a field removes the queue's own value, so that a policy or the default applies.
  const emptied = () => fields.filter((e) => e.was && !e.input.value && !e.optional);
  const unset = () => emptied().map((e) => e.key);
  let latest; // the queue
  let version; // the version that a change is based on
  // If someone else changes a setting that the user has edited, the version stays behind until the broker has refused it.
  let conflict = false;
  const node = form({
    label: 'Save',
    fields: [el('div', { class: 'grid' }, fields.map((e) => e.node))],
    command() {
      const flags = Object.fromEntries(changed().map((e) => [e.flag, e.input.value.trim() || null]));
      if (unset().length) flags.unset = unset().join(',');
      if (flags.tags) flags.tags = pairs(flags.tags).map((p) => p.join('='));
      return Object.keys(flags).length ? cli('queue set', [name], flags) : '';
    },
    async run() {
      for (const e of emptied()) checkRemovable(latest, e);
      const next = unset().length ? { unset: unset() } : {};
      for (const { key, input: { value } } of changed()) {
        const [outer, inner] = key.split('.');
        if (inner) next[outer] = { ...next[outer], [inner]: value };
        else if (key === 'tags') next.tags = Object.fromEntries(pairs(value));
        else next[outer] = key === 'content_dedup' ? value === 'true' : value;
      }
      if (!Object.keys(next).length) return 'No setting was changed.';
      await confirmDiscards(path('queues', name), next);
      try {
        const saved = await saveIf('PATCH', path('queues', name), version, next);
        const remaining = fields.filter((e) => e.isEdited()).map((e) => stillApplies(saved, e)).join('');
        for (const e of fields) e.was = e.input.value;
        return withWarning(`Saved the settings of ${name}.${remaining}`, saved.warning);
      } catch (err) {
        if (err.code !== 'definition_changed') throw err;
        update(await get(path('queues', name)));
        conflict = false;
        version = latest.version;
        throw new Error('Nothing was saved, because someone else has changed the queue. Check the form, and save again.');
      } finally {
        app.refresh();
      }
    },
  });
  function update(q) {
    for (const e of fields) conflict = e.update(q) || conflict;
    conflict &&= fields.some((e) => e.isEdited());
    latest = q;
    if (!conflict) version = q.version;
    node.dispatchEvent(new Event('change')); // the CLI equivalent may differ now
  }
  return { node, update };
}

// overridden warns about the settings that differ from the configuration file.
function overridden(q) {
  const declared = Object.entries(q.overridden ?? {}).sort().map(([key, value], i) => [i ? ', ' : '', el('code', {}, `${key}: ${value}`)]);
  return declared.length > 0 && el('p', { class: 'warning overridden' }, 'This queue differs from the configuration file, which declares ', declared.flat(),
    '. Settings that can be changed get the declared value again at the next start, failover or reload.');
}

// inherited lists the settings that come from policies, including those that the form does not have.
function inherited(q) {
  const columns = ['Setting', 'Value', 'Policy'];
  const list = table('Settings from policies', columns);
  const settings = flatten(q.effective_settings).filter(([key]) => policyOf(q, key));
  fill(list.body, settings.map(([key, value]) => row([key, el('code', {}, value), link('#/policies', el('code', {}, policyOf(q, key)))], columns).node));
  return settings.length > 0 && el('section', { class: 'inherited' }, el('h3', {}, 'Settings from policies'), list.node);
}

function all(q) {
  const rows = [['created', timestamp(q.created_at)], ['modified', timestamp(q.modified_at)], ...flatten(q.effective_settings)];
  return el('details', { open: identity.role === 'monitor' }, el('summary', {}, 'All settings'),
    el('dl', { class: 'properties' }, rows.map(([key, value]) => [el('dt', {}, key), el('dd', {}, value, originOf(q, key) && ` (${originOf(q, key)})`)])));
}
