// The form that selects messages. A filter is an object with the REST API's names for its conditions.

import { el } from './dom.js';
import { choice, field, text } from './components.js';
import { plural, timestamp } from './format.js';

const states = ['ready', 'in_flight', 'delayed', 'backoff', 'blocked', 'paused', 'expired'];
const outcomes = ['acknowledged', 'dead_lettered', 'expired', 'discarded'];
const lists = ['id', 'state', 'outcome'];
const conditions = [
  ['id', 'IDs', 'Separated by spaces.'], ['selector', 'Selector', "Such as: region = 'eu' AND size > 5"], ['state', 'State'], ['group', 'Group'],
  ['older_than', 'Older than', 'Such as 90s, 2h or 3d.'], ['newer_than', 'Newer than'],
  ['source', 'Source queue', 'Of a dead letter.'], ['cause', 'Failure cause', "max_receives, expired, rejected, or part of the consumer's explanation."],
];

// filterFlags converts a filter to the flags of a CLI command.
export const filterFlags = (filter) => Object.fromEntries(Object.entries(filter).map(([name, value]) => [name.replace('_', '-'), value]));

// unexpired selects the same messages as a search without conditions.
export const unexpired = { state: states.filter((state) => state !== 'expired') };

// anyState selects expired messages too.
export const anyState = { state: states };

// refFilter returns the filter that selects exactly the given stored messages.
export function refFilter(messages) {
  const ref = messages.map((m) => m.ref);
  return messages.some((m) => m.state === 'expired') ? { ref, state: states } : { ref };
}

// byTypedID returns the filter that takes the text of the search box for a message ID, or null if it cannot be one.
export function byTypedID({ loose_text: typed = '', ...others }) {
  const isID = /^([\da-fA-F]{8}(-?[\da-fA-F]{4}){3}-?[\da-fA-F]{12}|ID:\S+)$/.test(typed.trim());
  return isID && !others.id ? { ...others, id: [typed.trim()] } : null;
}

const phrases = {
  id: (ids) => (ids.length === 1 ? `ID ${ids}` : `one of ${ids.length} IDs`),
  loose_text: (value) => `body contains "${value}"`,
  source: (queue) => `source queue ${queue}`,
  cause: (cause) => `cause ${cause.replace(/^(max_receives|expired|rejected):$/, '$1 without an explanation')}`,
  from: (time) => `finished from ${timestamp(time)}`,
  until: (time) => `finished before ${timestamp(time)}`,
  outcome: (values) => `outcome ${values.join(' or ').replaceAll('_', '-')}`,
};

// filterText describes all conditions of a filter, for a confirmation.
export function filterText({ ref, as_of: asOf, ...others }) {
  if (ref) return `Filter: ${plural(ref.length, 'selected row')}.`;
  const parts = Object.entries(others)
    .map(([name, value]) => phrases[name]?.(value) ?? `${name.replace('_', ' ')} ${[value].flat().join(' or ')}`);
  return `Filter: ${parts.join('; ') || 'none'}.${asOf ? ` What arrived after ${timestamp(asOf)} is left out.` : ''}`;
}

const bodyInput = (query) => text({
  value: query.get('loose_text') ?? query.get('text'), 'aria-label': 'Text in the body',
  placeholder: 'Text in the body, or a message ID', 'data-filter': true,
});
const anyOf = (values, chosen) => choice([...new Set(['', ...values, chosen])].map((s) => [s, s.replaceAll('_', ' ') || 'any']), chosen);

function readFilter(inputs) {
  return Object.fromEntries(Object.entries(inputs).filter(([, input]) => input.value.trim()).map(([name, { type, value }]) => {
    if (type === 'datetime-local') return [name, new Date(value).toISOString()];
    return [name, lists.includes(name) ? value.split(/[\s,]+/).filter(Boolean) : value];
  }));
}

// filterForm creates the form's fields and fills them from a URL query. read() returns the filter that they hold.
export function filterForm(query, ...buttons) {
  const initial = (name) => query.getAll(name).join(' ');
  const inputs = { loose_text: bodyInput(query) };
  const fields = conditions.map(([name, label, detail]) => {
    inputs[name] = name === 'state' ? anyOf(states, initial(name)) : text({ value: initial(name) });
    return field(label, inputs[name], detail);
  });
  return {
    nodes: [
      el('div', { class: 'tools' }, inputs.loose_text, buttons),
      el('details', { open: conditions.some(([name]) => initial(name)) }, el('summary', {}, 'More conditions'), el('div', { class: 'grid' }, fields)),
    ],
    read: () => readFilter(inputs),
  };
}

// historyForm is like filterForm for a queue's history. The fields show local times, and the filter holds them in UTC.
export function historyForm(query, ...buttons) {
  const initial = (name) => query.getAll(name).join(' ');
  const time = (name) => el('input', { type: 'datetime-local', step: 1, max: '9999-12-31T23:59:59', value: timestamp(initial(name)).replace(' ', 'T') });
  const inputs = { loose_text: bodyInput(query), from: time('from'), until: time('until'), outcome: anyOf(outcomes, initial('outcome')) };
  const shared = conditions.filter(([name]) => ['id', 'selector', 'group'].includes(name)).map(([name, label, detail]) => {
    inputs[name] = text({ value: initial(name) });
    return field(label, inputs[name], detail);
  });
  return {
    nodes: [
      el('div', { class: 'tools' }, inputs.loose_text, buttons),
      el('div', { class: 'grid' }, shared, field('Finished from', inputs.from), field('Finished before', inputs.until), field('Outcome', inputs.outcome)),
    ],
    read: () => readFilter(inputs),
  };
}
