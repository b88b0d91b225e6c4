// The Bridges page shows the progress and the last error of each link to another broker.

import { get } from './api.js';
import { el, setText } from './dom.js';
import { code, queueLink, row } from './components.js';
import { age, cli, count } from './format.js';
import { pagedList } from './list.js';

const columns = ['Link', 'Direction', 'Moves', 'State', '#Backlog', '#Forwarded', '#Skipped', '#Poison', '#Gaps', '#Last confirmed', 'Last error'];
const value = {
  Link: (l) => `${l.remote}/${l.name}`, Direction: (l) => l.direction, Moves: (l) => l.topic ?? l.queue,
  State: (l) => l.state, '#Backlog': (l) => l.backlog, '#Forwarded': (l) => l.forwarded,
};
const failing = (l) => l.state === 'blocked' || l.state === 'disconnected';

export function bridgesPage(_, query, { node, refresh }) {
  const about = el('p', { class: 'about' });
  async function load(signal) {
    if (!node.bridge?.enabled) return [];
    const { site, links } = await get('plugins/bridge/links', {}, signal);
    const warnings = new Set(links.filter((l) => l.warning).map((l) => ` Warning for ${l.remote}: ${l.warning}.`));
    setText(about, `This is the site ${site}. A link that is blocked or disconnected retries by itself, and its messages wait at their source. The counts start at zero after a restart or failover.${[...warnings].join('')}`);
    return links.sort((x, y) => failing(y) - failing(x));
  }
  const list = pagedList({
    title: 'Bridge links', base: '#/bridges', query, refresh, columns, load, value, makeRow: linkRow,
    key: (l) => [l.remote, l.name, l.direction, l.queue, l.topic, l.on_demand].join('\n'),
    nothing: 'No bridges are configured.',
  });
  return {
    title: 'Bridges',
    node: el('div', { class: 'stack' }, about, list.nodes, el('h2', {}, 'CLI equivalent'), code(cli('bridge ls')).node),
    poll: list.poll,
  };
}

function linkRow({ remote, name, direction, queue, topic, on_demand: onDemand }) {
  const moves = topic ? `topic ${topic}` : el('span', {}, 'queue ', /[*>]/.test(queue) ? queue : queueLink(queue));
  const state = el('span');
  const error = el('span', { class: 'last-error' });
  const r = row([`${remote}/${name}`, onDemand ? `${direction}, on demand` : direction, moves, state, '', '', '', '', '', '', error], columns);
  return { node: r.node, update(l) {
    setText(state, l.state);
    state.classList.toggle('failing', failing(l));
    const counts = [l.backlog, l.forwarded, l.skipped, l.poison, l.gaps].map((n) => (n === undefined ? '–' : count(n)));
    [...counts, l.last_confirmed_at ? `${age(l.last_confirmed_at)} ago` : '–'].forEach((t, i) => r.setText(i + 4, t));
    const gap = l.last_gap && l.last_gap !== l.last_error ? `; last gap ${age(l.last_gap_at)} ago: ${l.last_gap}` : '';
    setText(error, l.last_error ? `${age(l.last_error_at)} ago: ${l.last_error}${gap}` : '–');
  } };
}
