// The Overview page shows node health, message totals, rates and resource usage.

import { get, ready, request } from './api.js';
import { historyPoller, messageCharts } from './chart.js';
import { confirmDiscards } from './discards.js';
import { el, fill, setText, set, sync } from './dom.js';
import { attentionPanel, labeledLink, setLinkedText } from './explain.js';
import { button, link, metric, partialWarning, row, table } from './components.js';
import { dialog } from './dialog.js';
import { age, atLeast, cli, count, plural, rate } from './format.js';
import { resourcePanels } from './resources.js';
import { addressTable } from './connect.js';

const maxListed = 8;
const maxNamed = 5; // maximum number of dead-letter queues that the warning banner lists by name

export function overviewPage(_, __, { node }) {
  const checks = el('ul');
  const verdict = el('summary');
  const health = el('details', { class: 'health' }, verdict, checks);
  const failing = el('p', { class: 'warning bad lines', hidden: true });
  const warnings = el('p', { class: 'warning lines', hidden: true });
  const stopped = el('p', { class: 'warning', hidden: true });
  const reload = el('p', { class: 'needs-admin' }, button('Reload configuration', () => reloadDialog(node)));
  const metrics = el('dl', { class: 'metrics' });
  const seen = {}; // a figure stays once it has appeared, to keep the page still
  const charts = messageCharts({ accepted: 'Published' });
  const resources = resourcePanels();
  const pollHistory = historyPoller('history', [...charts, ...resources.charts]);
  const deepest = queueTable('Largest queues', 'Messages', (q) => atLeast(q.stats, count(q.stats.messages)));
  const busiest = queueTable('Busiest queues', 'Enqueued', ({ stats }) => (stats.in_rate ? atLeast(stats, `${rate(stats.in_rate)}/s`) : 'measuring…'));
  const letters = el('span', { class: 'list' });
  const more = el('span');
  const dead = el('p', { class: 'warning', hidden: true }, 'Dead-lettered messages in ', letters, more, '. ', link('#/dead-letters', 'View details'));
  const problems = el('span');
  const degraded = el('p', { class: 'warning', hidden: true }, 'The cluster is degraded: ', problems, '. ', link('#/cluster', 'View details'));
  const shardProblems = el('span');
  const shardsDegraded = el('p', { class: 'warning', hidden: true }, 'Shards are degraded: ', shardProblems, '. ', link('#/shards', 'View details'));
  const incomplete = partialWarning();
  const attention = attentionPanel();
  const lists = el('div', { class: 'columns' }, deepest.node, busiest.node);
  const start = el('section', { hidden: true });
  const rest = el('div', { class: 'stack' }, failing, warnings, stopped, degraded, shardsDegraded, incomplete, dead, start, metrics, attention.node, el('div', { class: 'charts' }, charts.map((c) => c.node)), resources.node, lists, reload);

  async function poll(signal) {
    const state = await ready(signal);
    const failed = state.checks.filter((c) => !c.ok);
    setText(verdict, failed.length ? `Node is not ready: ${failed.map((c) => c.name).join(', ')}` : 'Node is ready');
    if (health.className !== (failed.length ? 'health bad' : 'health')) health.open = failed.length > 0;
    set(health, 'class', failed.length ? 'health bad' : 'health');
    sync(checks, state.checks, (c) => c.name, check);
    if (!state.ok) {
      rest.hidden = true; // the node is not ready, so hide everything except the readiness checks
      return;
    }
    const [all, own, cluster] = await Promise.all([
      get('overview', { limit: maxListed, states: true }, signal), get('node', {}, signal), node.name ? get('cluster', {}, signal) : { problems: [] },
      pollHistory(signal), resources.poll(signal),
    ]);
    draw(all);
    const shards = cluster.shards > 1 || all.partial ? await get('shards', {}, signal) : { problems: [] };
    const lasting = [...own.problems ?? [], ...all.problems ?? []];
    failing.hidden = !lasting.length;
    setLinkedText(failing, ['Problems:', ...lasting].join('\n'));
    const pending = (shards.warnings ?? cluster.warnings ?? own.warnings ?? []) // each list includes the next
      .filter((w) => !lasting.some((p) => p.includes(w)));
    stopped.hidden = !all.stopped;
    setText(stopped, all.stopped ? `Stopped, because their users are disabled, removed or lack a permission: ${all.stopped.join('; ')}.` : '');
    warnings.hidden = !pending.length;
    setText(warnings, ['Warnings:', ...pending].join('\n'));
    const others = shards.problems.filter((p) => !cluster.problems.some((own) => p === `shard ${cluster.shard}: ${own}`));
    shardsDegraded.hidden = !others.length;
    setText(shardProblems, others.join('; '));
    degraded.hidden = !cluster.problems.length;
    setText(problems, cluster.problems.join('; '));
    rest.hidden = false;
  }
  function draw(all) {
    const deadLetterQueues = all.dead_letters.filter((q) => q.stats.messages);
    const messagesIn = (queues) => queues.reduce((n, q) => n + q.stats.messages, 0);
    const { states } = all;
    const total = (label, n) => [label, atLeast({ partial: all.partial || states.partial }, count(n))];
    seen.groups ||= states.blocked > 0;
    seen.retries ||= states.backoff > 0;
    sync(metrics, [
      total('Ready', states.ready), seen.groups && total('Waiting for their group', states.blocked),
      total(seen.retries ? 'In flight or waiting for a retry' : 'In flight', states.in_flight), total('Delayed', states.delayed),
      ['Queues', count(all.queues)], all.internal_queues && ['Internal queues', count(all.internal_queues)],
      ['Dead letters', atLeast({ partial: all.partial || all.more_dead_letters }, count(messagesIn(deadLetterQueues)))],
    ].filter(Boolean), (f) => f[0], metric);
    charts[0].setCurrent({ messages: messagesIn(all.largest) + (all.others ?? 0) });
    attention.update(all);
    incomplete.hidden = !all.partial;
    dead.hidden = !deadLetterQueues.length;
    sync(letters, deadLetterQueues.slice(0, maxNamed), (q) => q.name, (q) => deadLetterCount(all, q));
    setText(more, deadLetterQueues.length > maxNamed ? ` and ${plural(deadLetterQueues.length - maxNamed, 'other queue')}` : '');

    deepest.update(all, all.largest.filter((q) => q.stats.messages > 0), all.partial ? 'No messages on the reachable shards.' : 'All queues are empty.');
    busiest.update(all, all.busiest, `No messages are entering stored queues${all.partial ? ' on the reachable shards' : ''}.`);
    lists.hidden = !all.queues && !all.internal_queues;
    start.hidden = !lists.hidden;
    if (!start.hidden && !start.firstChild) fill(start, el('h2', {}, 'Getting started'),
      el('p', {}, link('#/queues', 'Add a queue'), ', or connect a client to one of these addresses.'), addressTable(node));
  }
  return { title: 'Overview', node: el('div', {}, health, rest), poll };
}

function reloadDialog(node) {
  dialog({
    title: 'Reload configuration',
    about: `${node.name ? `Only node ${node.name}` : 'The broker'} reads its configuration again. Queue settings that the file declares replace any changes made here.`,
    label: 'Reload',
    command: () => cli('reload'),
    async run() {
      await confirmDiscards('reload');
      const r = await request('POST', 'reload');
      const outcome = [
        r.no_file && 'No configuration file is in use',
        `Reloaded ${r.errors.length ? 'only part of ' : ''}${r.no_file ? 'any user, ACL and TLS files' : 'the configuration'}${r.node ? ` of node ${r.node}` : ''}`,
        r.errors.slice(0, maxListed).join('; '),
        r.changed.length && `Changed: ${r.changed.join(', ')}`,
        r.queue_changes.slice(0, maxListed).join('; ') + (r.queue_changes.length > maxListed ? '; and more' : ''),
        r.need_restart.length && `Restart to apply: ${r.need_restart.join(', ')}`,
        r.warnings.length && `Not applied: ${r.warnings.slice(0, maxListed).join('; ')}`,
        r.hints && `Warning: ${r.hints.slice(0, maxListed).join('; ')}`,
      ].filter(Boolean).map((s) => `${s}.`).join(' ');
      if (r.errors.length) throw new Error(outcome);
      return outcome;
    },
  });
}

function check(c) {
  const detail = el('span');
  return { node: el('li', {}, el('b', {}, c.name), ' ', detail), update: (next) => setText(detail, next.ok ? next.detail : `failed: ${next.detail}`) };
}

function deadLetterCount(overview, { name }) {
  const n = el('span');
  return { node: el('span', {}, labeledLink(overview, name), ' ', n), update: (q) => setText(n, `(${atLeast(q.stats, count(q.stats.messages))})`) };
}

function queueTable(title, column, value) {
  const columns = ['Queue', `#${column}`, '#Oldest'];
  const t = table(title, columns);
  const none = el('p', { class: 'empty' });
  return { node: el('section', {}, el('h2', {}, title), t.node, none), update(overview, queues, otherwise) {
    t.node.hidden = !queues.length;
    none.hidden = queues.length > 0;
    setText(none, otherwise);
    sync(t.body, queues, (q) => q.name, (q) => {
      const r = row([labeledLink(overview, q.name), '', ''], columns);
      return { node: r.node, update(next) { r.setText(1, value(next)); r.setText(2, age(next.stats.oldest) || '–'); } };
    });
  } };
}

