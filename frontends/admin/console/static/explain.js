// What keeps a queue's messages from moving: the broker's findings, the state of one message, and polling clients.

import { get, path } from './api.js';
import { el, setText, sync } from './dom.js';
import { code, row, table } from './components.js';
import { age, count, timestamp, until } from './format.js';

// findingsPanel shows the sentences of "broker queue explain". Its poll stores the response in queue.explanation.
export function findingsPanel(queue) {
  const list = el('ul', { class: 'findings', 'aria-label': 'Why messages are not moving' });
  let next = 0;
  return {
    node: list,
    async poll(signal) {
      const began = performance.now();
      if (began < next) return;
      queue.explanation = await get(path('queues', queue.name, 'explain'), {}, signal);
      next = began + Math.min(10 * (performance.now() - began), 10_000); // the request is slow with very many connections
      sync(list, queue.explanation.findings.map((f, i) => ({ ...f, number: i + 1 })), (f) => `${f.code} ${f.number}`, finding);
    },
  };
}

function finding({ code: kind, number }) {
  const text = el('span');
  const advice = el('span', { class: 'advice' });
  const command = code('', `Command for finding ${number}`);
  return {
    node: el('li', { 'data-code': kind }, el('p', {}, text, ' ', advice), command.node),
    update(f) {
      setText(text, f.text);
      setText(advice, f.advice ?? '');
      command.setText(f.command ?? '');
      command.node.hidden = !f.command;
    },
  };
}

// receiverText describes the client that holds a message.
function receiverText(r) {
  if (!r) return 'unknown, from before a restart or failover';
  return [r.connection ? `${r.protocol} connection ${r.connection}` : `${r.protocol ?? 'internal'} client`, r.user && `of user ${r.user}`, r.remote && `at ${r.remote}`].filter(Boolean).join(' ');
}

// stateText says whether a peeked message can be delivered, and otherwise what it waits for.
export function stateText(m) {
  const left = m.visible_at ? `, ${until(m.visible_at)} left` : '';
  switch (m.state) {
    case 'in_flight': return `in flight${left}`;
    case 'backoff': return `waiting for a retry${left}`;
    case 'blocked': return m.blocked_by ? `waiting for its group, behind ${m.blocked_by.slice(0, 8)}` : 'waiting for its group\'s consumer';
    default: return m.state + left;
  }
}

// stateProperties returns the labels and values that explain a peeked message's state.
export const stateProperties = (m) => [
  ['Blocked by', m.blocked_by],
  [m.state === 'in_flight' ? 'Receiver' : 'Group held by', m.state === 'in_flight' || m.receiver ? receiverText(m.receiver) : undefined],
  ['Held since', m.received_at && `${timestamp(m.received_at)} (${age(m.received_at)} ago)`],
];

// pollersTable lists the clients that receive without a subscription, such as those of SQS.
export function pollersTable() {
  const columns = ['Polling client', '#In flight', '#Holding for', '#Last receive'];
  const list = table('Polling clients', columns);
  return {
    node: list.node,
    update: (pollers) => sync(list.body, pollers, (p) => receiverText(p.receiver), (first) => {
      const r = row([receiverText(first.receiver), '', '', ''], columns);
      return { node: r.node, update: (p) => [count(p.in_flight), age(p.holding_since), p.polled_at ? `${age(p.polled_at)} ago` : ''].forEach((t, i) => r.setText(i + 1, t)) };
    }),
  };
}
