// The Settings tab has a form for common queue settings and a read-only list of all settings.

import { identity, request, path } from './api.js';
import { confirmDiscards } from './discards.js';
import { el, fill } from './dom.js';
import { choice, field, link, pairs, row, table, text } from './components.js';
import { form, withWarning } from './dialog.js';
import { cli, flatten, timestamp } from './format.js';

// Editable settings, with their API keys and CLI flags.
const edited = [
  { key: 'visibility_timeout', flag: 'visibility-timeout', label: 'Visibility timeout', detail: 'How long a received message is hidden.' },
  { key: 'delay', flag: 'delay', label: 'Delay', detail: 'How long a new message is hidden.' },
  { key: 'retention', flag: 'retention', label: 'Retention', detail: 'How long a message is kept, such as 4d, or unlimited.' },
  { key: 'history', flag: 'history', label: 'History', detail: 'How long finished messages are kept for search and replay, such as 7d; 0s: off.' },
  { key: 'delivery_rate', flag: 'delivery-rate', label: 'Delivery rate', detail: 'For all consumers together, such as 50/s, 600/m or 100/h; empty: no limit.' },
  { key: 'receive_wait', flag: 'receive-wait', label: 'Receive wait', detail: 'Default long-polling wait time.' },
  { key: 'idle_expiry', flag: 'idle-expiry', label: 'Idle expiry', detail: 'Delete the queue after it is unused for this long; unlimited: never.' },
  { key: 'prefetch', flag: 'prefetch', label: 'Prefetch', detail: 'Unacknowledged messages per subscriber; empty: the protocol limit. 0 turns prefetching off.' },
  { key: 'dead_letter.queue', flag: 'dead-letter-queue', label: 'Dead-letter queue', detail: 'Optional. It is created on demand.', optional: true },
  { key: 'dead_letter.max_receives', flag: 'dead-letter-max-receives', label: 'Max receives', detail: 'Receives allowed before a message is dead-lettered.' },
  { key: 'max_message_size', flag: 'max-message-size', label: 'Max message size', detail: 'Such as 64KiB, or unlimited. The protocol limit also applies.' },
  { key: 'max_messages', flag: 'max-messages', label: 'Max messages', detail: 'A number, or unlimited.' },
  { key: 'max_size', flag: 'max-size', label: 'Max size', detail: 'Total size of all messages, such as 4GiB, or unlimited.' },
  { key: 'shards', flag: 'shards', label: 'Shards', detail: 'Either all, or shard numbers such as 0,2; empty: shard 0.', optional: true },
  { key: 'overflow', flag: 'overflow', label: 'Overflow behavior', options: [['reject', 'reject new messages'], ['drop-oldest', 'drop the oldest messages']] },
];

export function settingsTab(name, app) {
  const node = el('section', {}, el('h2', { class: 'hidden' }, 'Settings'));
  let drawn = '';
  return { node, poll(_, q) {
    // Redraw only if the queue or its policies changed, so that polling does not discard the user's edits.
    const current = JSON.stringify([q.modified_at, q.created_at, q.effective_settings, Object.entries(q.origins ?? {}).sort(), Object.entries(q.overridden ?? {}).sort()]);
    if (drawn === current) return;
    drawn = current;
    fill(node, el('h2', { class: 'hidden' }, 'Settings'), overridden(q), el('div', { class: 'needs-operator' }, edit(q, app)), inherited(q), all(q));
  } };
}

const valueAt = (settings, key) => key.split('.').reduce((v, part) => v?.[part], settings);

// originOf returns "file", "explicit", "default" or "policy PATTERN". The entries of a map, such as the tags, share one
// origin.
const originOf = (q, key) => q.origins?.[key] ?? q.origins?.[key.split('.')[0]] ?? '';

// policyOf returns the pattern of the policy that supplies a setting, or undefined if no policy does.
const policyOf = (q, key) => originOf(q, key).match(/^policy (.*)/s)?.[1];

function edit(q, app) {
  const inputs = edited.filter((e) => e.key !== 'shards' || app.node.ack).map((e) => {
    const was = String(valueAt(q.effective_settings, e.key) ?? '');
    if (e.options) return { ...e, was, input: choice(e.options, was) };
    return { ...e, was, input: text({ value: was }) };
  });
  const tags = Object.entries(q.effective_settings.tags ?? {}).map((t) => t.join('=')).join('\n');
  const tagged = el('textarea', { rows: 2, spellcheck: 'false' });
  tagged.value = tags;
  const changed = () => inputs.filter((e) => e.input.value !== e.was && (e.input.value || e.optional));
  // Emptying a field removes the queue's own value, so that a policy or the default applies.
  const unset = () => inputs.filter((e) => e.was && !e.input.value && !e.optional).map((e) => e.key);
  function setting(key, label, input, detail = '') {
    if (originOf(q, key) === 'file' || q.overridden?.[key]) {
      return field(label, input, [el('span', { class: 'origin' }, 'Declared in the configuration file; a change here is temporary.'), ' ', detail]);
    }
    const policy = policyOf(q, key);
    return field(label, input, policy ? [el('span', { class: 'origin' }, 'From policy ', el('code', {}, policy)), ' ', detail] : detail);
  }
  return form({
    label: 'Save',
    fields: [el('div', { class: 'grid' }, inputs.map((e) => setting(e.key, e.label, e.input, e.detail)), setting('tags', 'Tags', tagged, 'One NAME=VALUE per line.'))],
    command() {
      const flags = Object.fromEntries(changed().map((e) => [e.flag, e.input.value || null]));
      if (unset().length) flags.unset = unset().join(',');
      if (tagged.value !== tags) flags.tags = tagged.value.trim() ? pairs(tagged.value).map((p) => p.join('=')) : null;
      return Object.keys(flags).length ? cli('queue set', [q.name], flags) : '';
    },
    async run() {
      const next = unset().length ? { unset: unset() } : {};
      for (const e of changed()) {
        const { value } = e.input;
        const [outer, inner] = e.key.split('.');
        if (inner) next[outer] = { ...next[outer], [inner]: value };
        else next[outer] = value;
      }
      if (tagged.value !== tags) next.tags = Object.fromEntries(pairs(tagged.value));
      if (!Object.keys(next).length) return 'No setting was changed.';
      await confirmDiscards(path('queues', q.name), next);
      const { warning } = await request('PATCH', path('queues', q.name), next);
      app.refresh();
      return withWarning(`Saved the settings of ${q.name}.`, warning);
    },
  });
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
