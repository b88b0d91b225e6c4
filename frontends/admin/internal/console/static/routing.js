// Descriptions of where a topic's message has gone.

import { el } from './dom.js';
import { count } from './format.js';

const maxListed = 10; // the broker lists the subscriptions without a copy first

function describeOutcome({ result, queue: name, client, message_id: id, reason, selector }, published) {
  const queue = client ? `${name} (client ${client})` : name;
  const why = reason?.replaceAll('_', ' ');
  const note = why ? ` (${why})` : '';
  if (result === 'copied') return `Copied to ${queue}${id === published ? '' : ` as ${id}`}${note}`;
  if (result === 'not_selected') return `Not selected for ${queue}${selector ? ` by its ${why} ${selector}` : `: ${why}`}`;
  return result === 'discarded' ? `Discarded for ${queue}: ${why}` : `Pending for ${queue}${note}`;
}

const failure = (said) => el('div', { class: 'failing' }, said);

// outcomeList shows the routing of the message with the given ID.
export function outcomeList({ reached, outcomes, omitted = 0 }, id) {
  const more = omitted + Math.max(0, outcomes.length - maxListed);
  return el('div', { class: 'outcomes' },
    !reached && failure(outcomes.length + omitted ? 'Reached nobody' : 'Reached nobody: no active subscription matches the topic (offline QoS 0 subscriptions are inactive)'),
    outcomes.slice(0, maxListed).map((o) => el('div', { class: o.result === 'discarded' && 'failing' }, describeOutcome(o, id))),
    more > 0 && el('div', {}, `and ${count(more)} more`));
}

// publishResult shows the response to a publish.
export function publishResult({ id, duplicate, routing }, delayed) {
  if (duplicate) return failure('Not published, because the topic has seen its deduplication ID before.');
  if (routing) return el('div', {}, `Published as ${id}.`, outcomeList(routing, id));
  if (delayed) return `Scheduled as ${id}. It will be routed when its delay ends.`;
  return `Published as ${id}, but the broker has not reported its outcome for each subscription.`;
}
