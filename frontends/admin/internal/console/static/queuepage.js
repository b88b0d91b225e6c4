// The queue page shows one queue's statistics and actions. Each tab has its own URL.

import { canReadMessages, request, get, path, queryString, saveIf } from './api.js';
import { chart, historyPoller, messageCharts, units } from './chart.js';
import { consumersTab } from './clientspage.js';
import { el, fill, setText, sync } from './dom.js';
import { findingsPanel, producersTab } from './explain.js';
import { historyTab } from './historytab.js';
import { messagesTab } from './messagestab.js';
import { tasksTab, moveDialog } from './taskstab.js';
import { button, empty, link, metric, partialWarning, queueHash, queueLink } from './components.js';
import { dialog, failureNotice, navigate } from './dialog.js';
import { sendDialog } from './send.js';
import { settingsTab } from './settingstab.js';
import { showSNSSources } from './snspage.js';
import { addressTable } from './connect.js';
import { bindingsTab } from './topicspage.js';
import { traceTab } from './trace.js';
import { age, atLeast, bytes, cli, consumerCount, count, deadLetterQueue, plural, shards, showSpaces } from './format.js';

const parts = [
  { at: '', name: 'Messages', open: (...args) => (canReadMessages() ? messagesTab(...args) : { node: empty('Viewing messages requires the operator role.') }) },
  { at: 'history', name: 'History', open: historyTab, needs: canReadMessages },
  { at: 'trace', name: 'Trace', open: (name) => (canReadMessages() ? traceTab(name) : { node: empty('Tracing requires the operator role.') }) },
  { at: 'charts', name: 'Charts', open: chartsTab },
  { at: 'settings', name: 'Settings', open: settingsTab },
  { at: 'producers', name: 'Producers', open: producersTab },
  { at: 'consumers', name: 'Consumers', open: consumersTab },
  { at: 'bindings', name: 'Bindings', open: (name, app, _, query) => bindingsTab(name, query, app) },
  { at: 'tasks', name: 'Tasks', open: tasksTab },
  { at: 'connect', name: 'Connect', open: connectTab },
];

export function queuePage(name, at = '', query, app) {
  const metrics = el('dl', { class: 'metrics' });
  const about = el('p', { class: 'about' });
  const incomplete = partialWarning();
  const offered = parts.filter((p) => p.needs?.() ?? true);
  const chosen = offered.find((p) => p.at === at) ?? offered[0];
  const queue = { name, now: null }; // queue.now holds the result of the latest poll
  const findings = findingsPanel(queue);
  const reload = () => {
    queue.reload?.();
    app.refresh();
  };
  const pauseButton = button('Pause delivery', () => pause(queue, reload));
  const part = chosen.open(name, app, queue, query);
  const tabs = el('nav', { class: 'tabs', 'aria-label': 'Queue tabs' }, offered.map((p) => el('a', { href: queueHash(name, p.at), 'aria-current': p === chosen ? 'page' : null }, p.name)));
  const seen = {}; // a figure stays once it has appeared, to keep the page still

  async function poll(signal) {
    const q = await get(path('queues', name), {}, signal);
    queue.now = q;
    const { stats, effective_settings: settings } = q;
    seen.groups ||= q.kind === 'fifo' || stats.blocked > 0;
    seen.retries ||= stats.backoff > 0;
    sync(metrics, [
      [q.paused_at ? 'Paused' : 'Ready', count(stats.ready)], ...(seen.groups ? [['Waiting for their group', count(stats.blocked)]] : []),
      [seen.retries ? 'In flight or waiting for a retry' : 'In flight', count(stats.in_flight)], ['Delayed', count(stats.delayed)],
      ['Size', bytes(stats.bytes)],
    ].map(([label, text]) => [label, atLeast(stats, text)]).concat([['Oldest', age(stats.oldest) || '–'], ['Consumers', consumerCount(q)]]), (f) => f[0], metric);
    setText(pauseButton, q.paused_at ? 'Resume delivery' : 'Pause delivery');
    incomplete.hidden = !stats.partial;
    const dead = deadLetterQueue(q);
    const key = q.kind + placementText(q) + dead + settings.dead_letter.max_receives + q.dead_letter_sources + settings.retention;
    if (about.key !== key) {
      about.key = key;
      fill(about, `A ${q.kind === 'fifo' ? 'FIFO' : q.kind} ${role(q)}queue${placementText(q)}. `, roleText(q), dead && [`Messages that fail ${settings.dead_letter.max_receives === 1 ? 'once' : `${settings.dead_letter.max_receives} times`} are dead-lettered to `, queueLink(dead), '. '],
        settings.retention === 'unlimited' ? 'Retention is unlimited.' : `Messages expire after ${settings.retention}.`);
    }
    await findings.poll(signal).finally(() => part.poll?.(signal, q));
  }
  const actions = el('div', { class: 'tools needs-operator' },
    button('Publish message', () => sendDialog(name, queue.now?.kind, reload), 'main'),
    pauseButton,
    button('Move messages', () => moveDialog(name, !!queue.now?.dead_letter_sources)),
    button('Purge', () => purge(queue, reload)),
    button('Delete queue', () => deleteQueue(name, app.node).catch(failureNotice)));
  return { title: showSpaces(name), poll, node: el('div', {}, about, actions, incomplete, metrics, findings.node, tabs, part.node) };
}

const role = (q) => (q.dead_letter_sources ? 'dead-letter ' : '');

// roleText says what a dead-letter queue or an internal queue is for.
function roleText({ internal, dead_letter_sources: sources }) {
  const maxNamed = 10;
  if (internal) return ['It is an internal queue, which the broker manages for a ', link('#/sessions', 'session'), ', a subscription or delayed messages. '];
  return sources && ['It receives the failed messages of ', el('span', { class: 'list' }, sources.slice(0, maxNamed).map((name) => el('span', {}, queueLink(name)))),
    sources.length > maxNamed ? ' and others. ' : '. '];
}

// placementText names the shards that hold a queue. It returns '' for a queue that is only on shard 0.
function placementText({ placement: p }) {
  if (!p) return '';
  return ` on ${shards(p.partitions)}${p.sends.length < p.partitions.length ? `, with new messages going to ${shards(p.sends)}` : ''}`;
}

// depthSuffix formats the current message count for confirmation dialogs.
const depthSuffix = ({ now }) => (now ? ` (${atLeast(now.stats, count(now.stats.messages))} now)` : '');

// historyWarning tells the reader of a confirmation dialog that the queue's history is deleted too.
const historyWarning = ({ now }) => (now?.history ? ` The queue's history (${plural(now.history.entries, 'entry', 'entries')} now) will be deleted too.` : '');

const purge = (queue, refresh, { name } = queue) => dialog({
  title: `Purge ${name}`, about: `All messages${depthSuffix(queue)} will be deleted, including those in flight and those that arrive until you confirm.${historyWarning(queue)} This cannot be undone.`,
  label: 'Purge messages', danger: true, typed: name,
  command: () => cli('queue purge', [name]),
  async run() {
    await request('POST', path('queues', name, 'purge'));
    refresh();
    return `Purged ${name}.`;
  },
});

function pause({ name, now }, refresh) {
  const [verb, label, about] = now?.paused_at
    ? ['resume', 'Resume', 'Waiting consumers will get messages at once.']
    : ['pause', 'Pause', 'Consumers will get no messages until the queue is resumed. Sends continue, and messages in flight can still be acknowledged.'];
  dialog({
    title: `${label} ${name}`, about, label,
    command: () => cli(`queue ${verb}`, [name]),
    async run() {
      await request('POST', path('queues', name, verb));
      refresh();
      return `${label}d delivery from ${name}.`;
    },
  });
}

// deleteQueue says what depends on the queue now. The broker refuses the deletion if that has changed, or if a queue that
// was empty has got messages.
async function deleteQueue(name, node) {
  const now = await get(path('queues', name), { removal: true });
  const sns = el('span');
  const fedBySNS = node.sns?.enabled && await showSNSSources(sns, name);
  const isEmpty = !now.stats.messages && !now.history?.entries && !now.placement && !now.internal;
  const messages = isEmpty ? 'The queue is empty, and will be deleted.'
    : `The queue and all its messages${depthSuffix({ now })} will be deleted, including those that arrive until you confirm.`;
  const effects = now.removal.effects.map((effect) => `${effect[0].toUpperCase()}${effect.slice(1)}.`);
  const conditions = now.internal ? {} : { if_removal: now.removal.version, if_empty: isEmpty };
  dialog({
    title: `Delete ${name}`, label: 'Delete', danger: true, typed: name,
    about: [`${messages}${historyWarning({ now })} This cannot be undone.`, ...effects, ...(fedBySNS ? [sns] : []),
      ...(now.internal ? ['If the queue belongs to a session or a durable subscription, that is deleted too.'] : [])],
    command: () => cli('queue rm', [name]),
    async run() {
      await saveIf('DELETE', path('queues', name) + queryString(conditions), now.internal ? undefined : now.version).catch((err) => {
        if (err.code === 'queue_not_empty') err.message = 'Nothing was deleted, because the queue is no longer empty. Cancel, and look at its messages.';
        throw err;
      });
      navigate('#/queues');
      return `Deleted the queue ${name}.`;
    },
  });
}

function chartsTab(name) {
  const charts = [
    ...messageCharts(),
    chart('Consumers', units.consumers, { consumers: '' }),
    chart('Age of the oldest message', units.seconds, { oldest_seconds: '' }),
  ];
  const pollHistory = historyPoller(path('queues', name, 'history'), charts);
  return { node: el('div', { class: 'charts' }, charts.map((c) => c.node)), poll(signal, q) {
    charts[0].setCurrent({ messages: q.stats.messages });
    return pollHistory(signal);
  } };
}

function connectTab(name, { node }) {
  const list = el('div');
  return { node: el('section', {}, el('h2', { class: 'hidden' }, 'Connect'), list), poll() {
    if (!list.firstChild) fill(list, addressTable(node, name));
  } };
}
