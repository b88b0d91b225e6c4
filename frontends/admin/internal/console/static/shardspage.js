// The Shards page shows the state and backlog of each shard, and adds, drains and confirms shards.

import { request, get, path } from './api.js';
import { el, sync } from './dom.js';
import { button, code, row } from './components.js';
import { dialog } from './dialog.js';
import { cli, count } from './format.js';
import { pagedList } from './list.js';

const columns = ['Shard', 'State', 'Primary', 'Reachable', '#Failures tolerated', '#Partitions', '#Messages', ''];
const value = {
  Shard: (s) => String(s.shard), State: (s) => s.state, Primary: (s) => s.primary,
  '#Partitions': (s) => s.partitions, '#Messages': (s) => s.messages,
};
const troubled = (s) => !!s.suspended || (!s.reachable && s.state !== 'retired');

export function shardsPage(_, query, { refresh }) {
  const problems = el('div', { class: 'stack', role: 'list', 'aria-label': 'Problems' });
  let own; // this node's shard
  async function load(signal) {
    const all = await get('shards', {}, signal);
    own = all.shard;
    problems.hidden = !all.problems.length;
    sync(problems, all.problems, (t) => t, (t) => ({ node: el('p', { class: 'warning', role: 'listitem' }, t) }));
    return all.shards.sort((x, y) => troubled(y) - troubled(x));
  }
  const list = pagedList({
    title: 'Shards', base: '#/shards', query, refresh, columns, load, value, nothing: 'No shards.',
    key: (s) => `${s.shard} ${s.state} ${s.suspended} ${own}`, makeRow: (s) => shardRow(s, own, refresh),
  });
  return {
    title: 'Shards',
    node: el('div', { class: 'stack' },
      el('p', { class: 'about' }, 'Each shard has its own primary and standbys. To add a shard, start its nodes with ', el('code', {}, '--shard NUMBER'), '. It then appears here.'),
      problems, list.nodes, el('h2', {}, 'CLI equivalent'), code(cli('shard ls')).node),
    poll: list.poll,
  };
}

function shardRow({ shard, state, suspended }, own, refresh) {
  let action = '';
  if (state === 'joined') action = button('Add', () => add(shard, refresh), 'needs-admin');
  if (state === 'active' && shard !== 0) action = button('Drain', () => drain(shard, refresh), 'needs-admin');
  if (suspended) action = button('Confirm loss', () => confirm(shard, refresh), 'needs-admin');
  const r = row([shard === own ? `${shard} (this node)` : String(shard), suspended ? `${state}, suspended` : state, '', '', '', '', '', action], columns);
  const known = (n) => (n === undefined ? '–' : count(n));
  return { node: r.node, update(s) {
    [s.primary ?? '–', s.reachable ? 'yes' : 'no', known(s.failures_tolerated), known(s.partitions), known(s.messages)].forEach((t, i) => r.setText(i + 2, t));
  } };
}

const add = (shard, refresh) => dialog({
  title: `Add shard ${shard}`, label: 'Add shard',
  about: 'Standard queues that use all shards get a partition on this shard. Stored messages stay where they are.',
  command: () => cli('shard add', [String(shard)]),
  async run() {
    await request('POST', 'shards', { shard });
    refresh();
    return `Added shard ${shard}.`;
  },
});

async function confirm(shard, refresh) {
  const route = path('shards', shard, 'resume');
  const { effects, preview = '', error } = await get(route).catch((e) => ({ error: e.message }));
  const about = error ?? `${effects.join('; ')}. This cannot be undone.`;
  dialog({
    title: `Confirm the loss on shard ${shard}`, label: 'Confirm loss', danger: true, typed: String(shard), about,
    command: () => `${cli('shard resume', [String(shard)])} --yes${preview && ` --preview ${preview}`}`,
    async run() {
      await request('POST', `${route}?preview=${preview}`);
      refresh();
      return `Confirmed the loss on shard ${shard}.`;
    },
  });
}

const drain = (shard, refresh) => dialog({
  title: `Drain shard ${shard}`, label: 'Drain shard', danger: true, typed: String(shard),
  about: 'The shard stops taking new messages, and retires once consumers have emptied it. This cannot be undone.',
  command: () => cli('shard drain', [String(shard)]),
  async run() {
    await request('POST', path('shards', shard, 'drain'));
    refresh();
    return `Started draining shard ${shard}.`;
  },
});
