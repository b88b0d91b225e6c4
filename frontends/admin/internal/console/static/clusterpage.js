// The Cluster page shows node roles, disk and memory, replication lag and failover readiness.

import { request, get } from './api.js';
import { el, setText, set, sync } from './dom.js';
import { button, choice, code, empty, field, link, metric, row, table } from './components.js';
import { consoleURL } from './consoles.js';
import { dialog } from './dialog.js';
import { bytes, cli, count } from './format.js';

const columns = ['Node', 'Role', 'Disk', 'Memory', 'Log replica', 'Store', 'Relay', '#Lag', '#Applied', '#Round trip', '#Fsync', '#Clients', 'Version', 'Warning'];
const milliseconds = (ms) => (ms ? `${ms.toFixed(1)} ms` : '');

export function clusterPage(_, __, { node, refresh }) {
  const metrics = el('dl', { class: 'metrics' });
  const loss = el('p', { class: 'about' });
  const problems = el('div', { class: 'stack', role: 'list', 'aria-label': 'Problems' });
  const list = table('Nodes', columns);
  list.node.classList.add('nodes');
  const standalone = empty('This node is standalone. A cluster needs two brokers and a witness, or three brokers. Run');
  standalone.append(' ', el('code', {}, 'broker cluster demo'), ' to try one locally.');
  const rest = el('div', { class: 'stack', hidden: true },
    el('div', { class: 'tools needs-admin' },
      button('Hand over', () => handover(node.cluster, refresh)),
      button('Verify replicas', verify),
      button('Remove broker', () => remove(node.cluster, refresh))),
    metrics, loss, problems, list.node, el('p', { class: 'about' }, "The name of another node opens that node's console."),
    el('h2', {}, 'CLI equivalent'), code(`${cli('cluster status')}\n${cli('cluster verify')}`).node);
  return {
    title: 'Cluster',
    node: el('div', {}, standalone, rest),
    async poll(signal) {
      standalone.hidden = !!node.name;
      if (!node.name) return;
      const st = await get('cluster', {}, signal);
      rest.hidden = false;
      node.cluster = st;
      node.sharded = st.shard > 0 || st.shards > 1;
      const replicas = st.log.replicas ?? [];
      sync(metrics, [
        ...(node.sharded ? [['Shard', String(st.shard)]] : []),
        ['Primary', st.primary || 'none'], ['This node', `${st.node}, ${st.role}`], ['Failures tolerated', count(st.failures_tolerated)],
        ['Current log replicas', replicas.length ? `${replicas.filter((l) => l.state === 'current').length} of ${replicas.length}` : '–'], ['Epoch', count(st.epoch)],
        ['Log leader', st.log.leader || 'none'], ['Log size', st.log.last || st.log.max_bytes ? bytes(st.log.bytes) + (st.log.max_bytes ? ` of ${bytes(st.log.max_bytes)}` : '') : '–'],
        ...('holds_all_data' in st.log ? [['Database holds all data', st.log.holds_all_data ? 'yes' : 'not yet']] : []),
        ...(st.log.commit_ms ? [['Database commit', milliseconds(st.log.commit_ms)]] : []),
      ], (f) => f[0], metric);
      const [how, what] = failoverRisk(st, node.ack);
      set(loss, 'class', how);
      setText(loss, what);
      problems.hidden = !st.problems.length;
      sync(problems, st.problems, (t) => t, (t) => ({ node: el('p', { class: 'warning', role: 'listitem' }, t), update() {} }));
      sync(list.body, st.nodes.map((n) => ({
        ...n,
        role: roleOf(n),
        url: consoleURL(st, n),
        replica: replicas.find((l) => n.log_member && l.name === n.node)?.state,
        warning: st.problems.some((t) => t.endsWith(`: ${n.warning}`)) ? 'see above' : n.warning,
      })), (n) => `${n.node} ${n.url}`, nodeRow);
    },
  };
}

// roleOf returns the role to show. The API lists a broker that does not respond as a standby, unless log records are
// still arriving from it as the primary.
const roleOf = (n) => (n.reachable || n.role === 'primary' ? n.role : 'unreachable');

// failoverRisk describes what would happen if the primary failed now. It returns [CSS class, text].
function failoverRisk(st, syncMode) {
  if (!st.primary) return ['problem', 'No primary. The cluster is unavailable until one is elected.'];
  if (!st.log.leader) return ['problem', 'The replication log has no leader. The cluster is unavailable until a quorum is restored.'];
  if (!st.failures_tolerated) return ['problem', 'The cluster has no redundancy. One more node failure can make it unavailable.'];
  if (syncMode === 'async') return ['about', 'Replication is asynchronous (cluster.ack: async). Recently acknowledged writes may be lost if the primary fails.'];
  return ['about', 'No acknowledged writes will be lost if the primary fails.'];
}

// gauge shows how much of a limit is used. It is empty while the limit is unknown.
function gauge(label) {
  const text = el('span');
  const meter = el('meter', { 'aria-label': label, high: 0.9 });
  const node = el('div', { class: 'gauge' }, text, meter);
  return { node, update(used, limit) {
    node.hidden = !limit;
    if (!limit) return;
    setText(text, `${bytes(used)} of ${bytes(limit)}`);
    set(meter, 'value', used / limit);
  } };
}

function nodeRow(n) {
  const disk = gauge(`Disk of ${n.node}`);
  const memory = gauge(`Memory of ${n.node}`);
  const role = el('span');
  const first = [n.url ? link(n.url, n.node) : el('code', {}, n.node), role, disk.node, memory.node];
  const r = row([...first, ...columns.slice(first.length).map(() => '')], columns);
  return { node: r.node, update(next) {
    const { usage = {} } = next;
    setText(role, next.role);
    set(role, 'class', !next.reachable && 'failing');
    disk.update(usage.disk_total_bytes - usage.disk_free_bytes, usage.disk_total_bytes);
    memory.update(usage.memory_bytes, usage.memory_limit_bytes);
    const clients = Object.values(next.clients ?? {}).reduce((a, b) => a + b, 0);
    const known = next.reachable && next.role !== 'witness'; // a witness stores the log but no queue state
    [next.replica ?? 'none', next.store ?? '', next.relay ?? '',
      known ? count(next.lag) : '', known ? count(next.applied) : '', milliseconds(next.round_trip_ms), milliseconds(next.fsync_ms),
      next.clients ? count(clients) : '', next.version ?? '', next.reachable ? next.warning ?? '' : next.warning ?? 'unreachable']
      .forEach((t, i) => r.setText(first.length + i, t));
  } };
}

const verify = () => dialog({
  title: 'Verify replicas', label: 'Verify', cancelable: true,
  about: 'Computes a checksum of the data on each broker, and compares them. This may take a while.',
  command: () => cli('cluster verify'),
  async run() {
    const { equal, sequence, nodes } = await request('POST', 'cluster/verify');
    const at = `at position ${count(sequence)} of the log.`;
    if (equal) return `All replicas match ${at}`;
    return el('span', { class: 'result' }, el('span', { class: 'problem' }, `Replicas differ or did not respond ${at}`),
      nodes.map((n) => el('code', {}, `${n.node}: ${n.error ?? n.sha256}`)));
  },
});

function remove({ nodes }, refresh) {
  const removable = nodes.filter((n) => !n.log_member);
  const broker = choice([
    ['', removable.length ? 'select a broker' : 'none: every node holds a log replica'],
    ...removable.map((n) => [n.node, `${n.node} (${roleOf(n)})`]),
  ]);
  broker.required = true;
  dialog({
    title: 'Remove broker',
    about: 'The broker stops, and can join again only with an empty data directory. Nodes that hold a log replica cannot be removed.',
    label: 'Remove', danger: true, fields: [field('Broker', broker)],
    command: () => cli('cluster remove', [broker.value || 'NAME']),
    async run() {
      await request('POST', 'cluster/remove', { node: broker.value });
      refresh();
      return `Removed ${broker.value}.`;
    },
  });
}

function handover({ nodes }, refresh) {
  const standbys = nodes.filter((n) => roleOf(n) === 'standby').map((n) => [n.node, n.node]);
  const to = choice([['', standbys.length ? 'any standby' : 'none: no standby is reachable'], ...standbys]);
  to.required = !standbys.length;
  dialog({
    title: 'Hand over', about: 'The primary commits its pending writes and a standby is promoted. Clients are briefly interrupted.',
    label: 'Hand over', fields: [field('New primary', to)],
    command: () => cli('cluster handover', [], { to: to.value }),
    async run() {
      await request('POST', 'cluster/handover', to.value ? { to: to.value } : {});
      refresh();
      return `Handed over to ${to.value || 'a standby'}.`;
    },
  });
}
