// The Overview page shows node health, message totals, rates and resource usage.

import { get, ready, request } from './api.js';
import { historyPoller, messageCharts } from './chart.js';
import { confirmDiscards } from './discards.js';
import { el, fill, setText, set, sync } from './dom.js';
import { attentionPanel } from './explain.js';
import { button, link, metric, partialWarning, queueLink, row, table } from './components.js';
import { dialog } from './dialog.js';
import { age, atLeast, cli, count, plural, rate } from './format.js';
import { resourcePanels } from './resources.js';
import { addressTable } from './connect.js';

// The page's "Ready", "In flight" and "Delayed" totals include only the maxSampled largest queues.
const maxSampled = 100;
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
  const busiest = queueTable('Busiest queues', 'Enqueued', (q) => `${rate(q.rate)}/s`);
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
  const before = new Map(); // each queue's count of enqueued messages at the previous poll, for computing rates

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
      get('overview', { limit: maxSampled }, signal), get('node', {}, signal), node.name ? get('cluster', {}, signal) : { problems: [] },
      pollHistory(signal), resources.poll(signal),
    ]);
    draw(all);
    const shards = cluster.shards > 1 || all.partial ? await get('shards', {}, signal) : { problems: [] };
    const lasting = [...own.problems ?? [], ...all.problems ?? []];
    failing.hidden = !lasting.length;
    setText(failing, ['Problems:', ...lasting].join('\n'));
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
    const sum = (of, queues = all.largest) => queues.reduce((n, q) => n + (q.stats[of] ?? 0), 0);
    const less = all.others > 0 ? `, in the ${maxSampled} largest queues` : '';
    const total = (label, n) => [label + less, atLeast(all, count(n))];
    seen.groups ||= sum('blocked') > 0;
    seen.retries ||= sum('backoff') > 0;
    sync(metrics, [
      total('Ready', sum('ready')), seen.groups && total('Waiting for their group', sum('blocked')),
      total(seen.retries ? 'In flight or waiting for a retry' : 'In flight', sum('in_flight')), total('Delayed', sum('delayed')),
      ['Queues', count(all.queues)], all.internal_queues && ['Internal queues', count(all.internal_queues)],
      ['Dead letters', atLeast({ partial: all.partial || all.more_dead_letters }, count(sum('messages', deadLetterQueues)))],
    ].filter(Boolean), (f) => f[0], metric);
    charts[0].setCurrent({ messages: sum('messages') + (all.others ?? 0) });
    attention.update(all);
    incomplete.hidden = !all.partial;
    dead.hidden = !deadLetterQueues.length;
    sync(letters, deadLetterQueues.slice(0, maxNamed), (q) => q.name, deadLetterCount);
    setText(more, deadLetterQueues.length > maxNamed ? ` and ${plural(deadLetterQueues.length - maxNamed, 'other queue')}` : '');

    const measured = before.size > 0; // the rate of a queue is known only from the second poll on
    const time = performance.now();
    for (const q of all.largest) {
      const last = before.get(q.name);
      q.rate = last ? Math.max(0, (q.stats.enqueued - last.enqueued) / ((time - last.time) / 1000)) : 0;
    }
    before.clear();
    for (const q of all.largest) before.set(q.name, { enqueued: q.stats.enqueued, time });
    deepest.update(all.largest.filter((q) => q.stats.messages > 0).slice(0, maxListed), all.partial ? 'No messages on the reachable shards.' : 'All queues are empty.');
    busiest.update(all.largest.filter((q) => q.rate > 0).sort((a, b) => b.rate - a.rate).slice(0, maxListed), measured ? 'No messages are entering stored queues.' : 'Measuring…');
    setText(busiest.heading, all.queues + all.internal_queues > maxSampled ? `Busiest of the ${maxSampled} largest queues` : 'Busiest queues');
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

function deadLetterCount({ name }) {
  const n = el('span');
  return { node: el('span', {}, queueLink(name), ' ', n), update: (q) => setText(n, `(${atLeast(q.stats, count(q.stats.messages))})`) };
}

function queueTable(title, column, value) {
  const columns = ['Queue', `#${column}`, '#Oldest'];
  const t = table(title, columns);
  const none = el('p', { class: 'empty' });
  const heading = el('h2', {}, title);
  return { heading, node: el('section', {}, heading, t.node, none), update(queues, otherwise) {
    t.node.hidden = !queues.length;
    none.hidden = queues.length > 0;
    setText(none, otherwise);
    sync(t.body, queues, (q) => q.name, (q) => {
      const r = row([queueLink(q.name), '', ''], columns);
      return { node: r.node, update(next) { r.setText(1, value(next)); r.setText(2, age(next.stats.oldest) || '–'); } };
    });
  } };
}

