// Descriptions of where a topic's message has gone.

import { el } from './dom.js';
import { count, showSpaces } from './format.js';

const maxListed = 10; // the broker lists the subscriptions without a copy first

function describeOutcome({ result, queue: name, label, client, message_id: id, reason, selector }, published) {
  const queue = client ? `${name} (client ${client})` : label ?? showSpaces(name);
  const why = reason?.replaceAll('_', ' ');
  const note = why ? ` (${why})` : '';
  if (result === 'copied') return `Copied to ${queue}${id === published ? '' : ` as ${id}`}${note}`;
  if (result === 'not_selected') return `Not selected for ${queue}${selector ? ` by its ${why} ${selector}` : `: ${why}`}`;
  return result === 'discarded' ? `Discarded for ${queue}: ${why}` : `Pending for ${queue}${note}`;
}

const failure = (said) => el('div', { class: 'failing' }, said);

// outcomeList shows the routing of the message with the given ID. A retained message needs no subscriber.
export function outcomeList({ reached, outcomes, omitted = 0 }, id, retained = false) {
  const more = omitted + Math.max(0, outcomes.length - maxListed);
  return el('div', { class: 'outcomes' },
    !reached && retained && el('div', {}, 'No current subscriber got a copy'),
    !reached && !retained && failure(outcomes.length + omitted ? 'Reached nobody' : 'Reached nobody: no active subscription matches the topic (offline QoS 0 subscriptions are inactive)'),
    outcomes.slice(0, maxListed).map((o) => el('div', { class: o.result === 'discarded' && 'failing' }, describeOutcome(o, id))),
    more > 0 && el('div', {}, `and ${count(more)} more`));
}

// publishResult shows the response to a request that publishes one message.
export function publishResult({ id, duplicate, routing }, { topic, retain, messages: [message] }) {
  if (duplicate) return failure('Not published, because the topic has seen its deduplication ID before.');
  const isEmpty = !message.body && !message.body_base64;
  if (!routing && /[1-9]/.test(message.delay ?? '')) {
    const effect = isEmpty ? ', and clear the retained message,' : ' and retained';
    return `Scheduled as ${id}. It will be routed${retain ? effect : ''} when its delay ends.`;
  }
  const effect = isEmpty ? ` ${showSpaces(topic)} now has no retained message.` : ` It is retained for future subscribers of ${showSpaces(topic)}.`;
  const published = `Published as ${id}.${retain ? effect : ''}`;
  if (!routing) return `${published} The broker has not reported its outcome for each subscription.`;
  return el('div', {}, published, outcomeList(routing, id, retain));
}
