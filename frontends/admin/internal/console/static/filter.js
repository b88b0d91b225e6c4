// The form that selects messages. A filter is an object with the REST API's names for its conditions.

import { el } from './dom.js';
import { choice, field, text } from './components.js';

const states = ['ready', 'in_flight', 'delayed', 'backoff', 'blocked', 'paused', 'expired'];
const lists = ['id', 'state'];
const conditions = [
  ['id', 'IDs', 'Separated by spaces.'], ['selector', 'Selector', "Such as: region = 'eu' AND size > 5"], ['state', 'State'], ['group', 'Group'],
  ['older_than', 'Older than', 'Such as 90s, 2h or 3d.'], ['newer_than', 'Newer than'],
  ['source', 'Source queue', 'Of a dead letter.'], ['cause', 'Failure cause', "max_receives, expired, rejected, or part of the consumer's explanation."],
];

// filterFlags converts a filter to the flags of a CLI command.
export const filterFlags = (filter) => Object.fromEntries(Object.entries(filter).map(([name, value]) => [name.replace('_', '-'), value]));

// filterForm creates the form's fields and fills them from a URL query. read() returns the filter that they hold.
export function filterForm(query, ...buttons) {
  const initial = (name) => query.getAll(name).join(' ');
  const inputs = { text: text({ value: initial('text'), 'aria-label': 'Text in the body', placeholder: 'Text in the body', 'data-filter': true }) };
  const stateOptions = [...new Set(['', ...states, initial('state')])].map((s) => [s, s.replace('_', ' ') || 'any']);
  const fields = conditions.map(([name, label, detail]) => {
    inputs[name] = name === 'state' ? choice(stateOptions, initial(name)) : text({ value: initial(name) });
    return field(label, inputs[name], detail);
  });
  return {
    nodes: [
      el('div', { class: 'tools' }, inputs.text, buttons),
      el('details', { open: conditions.some(([name]) => initial(name)) }, el('summary', {}, 'More conditions'), el('div', { class: 'grid' }, fields)),
    ],
    read: () => Object.fromEntries(Object.entries(inputs).filter(([, input]) => input.value.trim())
      .map(([name, { value }]) => [name, lists.includes(name) ? value.split(/[\s,]+/).filter(Boolean) : value])),
  };
}
