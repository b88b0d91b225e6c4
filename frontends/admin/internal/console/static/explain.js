// What keeps a queue's messages from moving: the broker's findings, the state of one message, and polling clients.

import { get, identity, path } from './api.js';
import { el, setText, sync } from './dom.js';
import { button, code, link, queueLink, row, table } from './components.js';
import { age, cli, count, isPast, plural, rate, timestamp, until } from './format.js';

// The findings of a queue that is working, but whose messages are not due yet.
const waiting = ['delayed', 'in_flight', 'backlog_draining'];

// The broker's advice names a command for what this page has a button for.
const pageAdvice = { dead_letters: { advice: 'Fix the cause of the failures, and then return the messages with the Move messages button.', command: '' } };

// findingsPanel shows the sentences of "broker queue explain": one at once, and the others on request.
// Those of a healthy queue change all the time, so they are all folded to keep the page still.
// Its poll stores the response in queue.explanation.
export function findingsPanel(queue) {
  const list = el('ul', { class: 'findings', 'aria-label': 'Why messages are not moving' });
  const others = el('ul', { class: 'findings', 'aria-label': 'More findings' });
  const summary = el('summary');
  const folded = el('details', { hidden: true }, summary, others);
  let next = 0;
  // The audit log records each response that names a message group, so ask for the names only on request.
  let hideGroups = true;
  const reveal = el('p', { hidden: true }, button('Show group names', () => { hideGroups = false; }));
  return {
    node: el('section', {}, list, folded, reveal),
    async poll(signal) {
      const began = performance.now();
      if (began < next) return;
      queue.explanation = await get(path('queues', queue.name, 'explain'), { hide_groups: hideGroups }, signal);
      const codes = queue.explanation.findings.map((f) => f.code);
      const healthy = codes.includes('ok') || (codes.includes('delayed') && codes.every((c) => waiting.includes(c)));
      reveal.hidden = !hideGroups || identity.role === 'monitor' || !codes.some((c) => c.startsWith('group_')) || (healthy && !folded.open);
      next = began + Math.min(10 * (performance.now() - began), 10_000); // the request is slow with very many connections
      // A finding without advice describes normal operation, and must not hide one that calls for action.
      const all = queue.explanation.findings.toSorted((a, b) => (healthy ? 0 : !a.advice - !b.advice)).map((f, i) => ({ ...f, ...pageAdvice[f.code], number: i + 1 }));
      const key = (f) => `${f.code} ${f.number}`;
      const shown = healthy ? 0 : 1;
      sync(list, all.slice(0, shown), key, finding);
      sync(others, all.slice(shown), key, finding);
      list.hidden = healthy;
      folded.hidden = all.length <= shown;
      setText(summary, healthy ? 'Delivery details' : plural(all.length - 1, 'more finding'));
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
      setLinkedText(text, f.text);
      setText(advice, f.advice ?? '');
      // The broker does not know the address that the reader uses, so cli adds it after the command's name.
      command.setText(f.command?.replace(/^broker (\w+( \w[\w-]*)?)/, (_, name) => cli(name)) ?? '');
      command.node.hidden = !f.command;
    },
  };
}

const subscriptionHash = (topic, id) => `#/sns/${topic}?search=${id}`;

// targetOf returns the link for a part of a text that names a connection or an SNS subscription.
function targetOf(part) {
  const connection = part.match(/^connection (\d+)$/)?.[1];
  if (connection) return `#/connections?search=${connection}`;
  const [, id, topic] = part.match(/^(?:webhook|subscription) ([\da-f]{16}) of SNS topic "([\w.-]+)"$/) ?? [];
  return id && subscriptionHash(topic, id);
}

// setLinkedText is like setText, but links each connection and SNS subscription to its row. Quoted names are chosen by
// clients, so nothing inside them becomes a link.
export function setLinkedText(parent, text) {
  const parts = text.split(/("(?:[^"\\]|\\.)*"|\bconnection \d+|\b(?:webhook|subscription) [\da-f]{16} of SNS topic "[\w.-]+")/)
    .map((part, position) => ({ part, position, to: targetOf(part) }));
  sync(parent, parts, (p) => `${p.position} ${p.to}`, ({ to }) => {
    const node = to ? link(to) : document.createTextNode('');
    return { node, update: (p) => setText(node, p.part) };
  });
}

// clientText describes the client that holds or has sent a message.
function clientText(r) {
  if (!r) return 'unknown, from before a restart or failover';
  return [r.connection ? `${r.protocol} connection ${r.connection}` : `${r.protocol ?? 'internal'} client`,
    r.client_id && `(client ID "${r.client_id}")`, r.user && `of user ${r.user}`, r.remote && `at ${r.remote}`].filter(Boolean).join(' ');
}

// stateText says whether a peeked message can be delivered, and otherwise what it waits for.
export function stateText(m) {
  const left = m.visible_at && !isPast(m.visible_at) ? `, ${until(m.visible_at)} left` : '';
  switch (m.state) {
    case 'in_flight': return `in flight${left}`;
    case 'backoff': return `waiting for a retry${left}`;
    case 'blocked': return m.blocked_by ? `waiting for its group, behind ${m.blocked_by.slice(0, 8)}` : 'waiting for its group\'s consumer';
    default: return m.state + left;
  }
}

// isOutdated reports whether the passing of time has ended the state in which a message was peeked.
export function isOutdated({ state, visible_at: due, expires_at: expiry }) {
  if (['in_flight', 'delayed', 'backoff'].includes(state) && isPast(due)) return true;
  return ['ready', 'delayed', 'backoff', 'blocked', 'paused'].includes(state) && isPast(expiry);
}

// stateProperties returns the labels and values that explain a peeked message's state.
export const stateProperties = (m) => [
  ['Blocked by', m.blocked_by],
  [m.state === 'in_flight' ? 'Receiver' : 'Group held by', m.state === 'in_flight' || m.receiver ? clientText(m.receiver) : undefined],
  ['Held since', timestamp(m.received_at)],
];

// producersTab lists the largest producers in queue.explanation.
export function producersTab(_, __, queue) {
  const columns = ['Producer', '#Rate', '#Share'];
  const list = table('Largest producers', columns);
  const about = el('p', { class: 'about' });
  const name = (p) => (p.queue ? `queue "${p.queue}" (dead letters or moved messages)` : clientText(p.client ?? {}));
  return {
    node: el('section', {}, el('h2', {}, 'Largest producers'), about, list.node),
    poll() {
      const { producers = [], traffic } = queue.explanation ?? {};
      list.node.hidden = !producers.length;
      setText(about, traffic?.published
        ? `In the last ${Math.round(traffic.seconds)} s: ${rate(traffic.published)}/s published, ${rate(traffic.acknowledged)}/s acknowledged.${producers.length ? '' : ' No producer stands out.'}`
        : 'No recent publishes have been measured.');
      sync(list.body, producers.map((p) => ({ ...p, share: p.rate / traffic.published })), name, (first) => {
        const r = row([name(first), '', ''], columns);
        return { node: r.node, update(p) { r.setText(1, `${rate(p.rate)}/s`); r.setText(2, `${Math.round(100 * p.share)}%`); } };
      });
    },
  };
}

// labeledLink links to a queue of the overview, and shows a queue with a generated name by its label. The queue of
// a webhook leads to its subscription.
export function labeledLink({ labels = {} }, name) {
  if (!Object.hasOwn(labels, name)) return queueLink(name);
  const [, topic, id] = labels[name].match(/ of SNS topic ([\w.-]+) \(webhook ([\da-f]{16})\)$/) ?? [];
  return id ? link(subscriptionHash(topic, id), labels[name]) : queueLink(name, labels[name]);
}

// attentionPanel lists the queues that need attention, given the overview. It is hidden if there are none.
export function attentionPanel() {
  const title = 'Queues that need attention';
  const list = el('ul', { class: 'findings', 'aria-label': title });
  const more = el('p', { class: 'about' }, 'More queues need attention. These are the most urgent.');
  const node = el('section', { hidden: true }, el('h2', {}, title), list, more);
  return {
    node,
    update(overview) {
      node.hidden = !overview.attention.length;
      more.hidden = !overview.more_attention;
      sync(list, overview.attention, (q) => q.name, ({ name }) => {
        const text = el('span');
        return { node: el('li', {}, el('p', {}, labeledLink(overview, name), ': ', text)), update: (q) => setLinkedText(text, q.text) };
      });
    },
  };
}

// pollersTable shows the polling clients that hold messages, and the latest poll, given a queue's explanation.
export function pollersTable() {
  const columns = ['Polling client with messages', '#In flight', '#Holding for'];
  const list = table('Polling clients', columns);
  const about = el('p', { class: 'about' });
  list.node.hidden = true;
  return {
    node: el('div', { class: 'stack' }, list.node, about),
    update({ pollers = [], more_pollers: more }) {
      const holders = pollers.filter((p) => p.in_flight);
      const latest = pollers.find((p) => p.polled_at);
      list.node.hidden = !holders.length;
      sync(list.body, holders, (p) => clientText(p.receiver), (first) => {
        const r = row([clientText(first.receiver), '', ''], columns);
        return { node: r.node, update: (p) => [count(p.in_flight), age(p.holding_since)].forEach((t, i) => r.setText(i + 1, t)) };
      });
      setText(about, [more && 'Some messages are held by clients that are not listed.',
        latest && `The latest poll was ${age(latest.polled_at)} ago, by ${clientText(latest.receiver)}.`].filter(Boolean).join(' '));
    },
  };
}
