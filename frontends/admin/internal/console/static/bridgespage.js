// The Bridges page shows the progress and the last error of each link to another broker.

import { get } from './api.js';
import { el, setText, sync } from './dom.js';
import { code, queueLink, row, table } from './components.js';
import { age, cli, count } from './format.js';

const columns = ['Link', 'Direction', 'Moves', 'State', '#Backlog', '#Forwarded', '#Skipped', '#Poison', '#Gaps', '#Last confirmed', 'Last error'];

export function bridgesPage(_, __, { node }) {
  const about = el('p', { class: 'about' });
  const list = table('Bridge links', columns);
  return {
    title: 'Bridges',
    node: el('div', { class: 'stack' }, about, list.node, el('h2', {}, 'CLI equivalent'), code(cli('bridge ls')).node),
    async poll(signal) {
      list.node.hidden = !node.bridge?.enabled;
      if (list.node.hidden) {
        setText(about, 'No bridges are configured.');
        return;
      }
      const { site, links } = await get('plugins/bridge/links', {}, signal);
      const warnings = new Set(links.filter((l) => l.warning).map((l) => ` Warning for ${l.remote}: ${l.warning}.`));
      setText(about, `This is the site ${site}. A link that is blocked or disconnected retries by itself, and its messages wait at their source. The counts start at zero after a restart or failover.${[...warnings].join('')}`);
      sync(list.body, links, (l) => [l.remote, l.name, l.direction, l.queue, l.topic, l.on_demand].join('\n'), linkRow);
    },
  };
}

function linkRow({ remote, name, direction, queue, topic, on_demand: onDemand }) {
  const moves = topic ? `topic ${topic}` : el('span', {}, 'queue ', /[*>]/.test(queue) ? queue : queueLink(queue));
  const state = el('span');
  const error = el('span', { class: 'last-error' });
  const r = row([`${remote}/${name}`, onDemand ? `${direction}, on demand` : direction, moves, state, '', '', '', '', '', '', error], columns);
  return { node: r.node, update(l) {
    setText(state, l.state);
    state.classList.toggle('failing', l.state === 'blocked' || l.state === 'disconnected');
    const counts = [l.backlog, l.forwarded, l.skipped, l.poison, l.gaps].map((n) => (n === undefined ? '–' : count(n)));
    [...counts, l.last_confirmed_at ? `${age(l.last_confirmed_at)} ago` : '–'].forEach((t, i) => r.setText(i + 4, t));
    const gap = l.last_gap && l.last_gap !== l.last_error ? `; last gap ${age(l.last_gap_at)} ago: ${l.last_gap}` : '';
    setText(error, l.last_error ? `${age(l.last_error_at)} ago: ${l.last_error}${gap}` : '–');
  } };
}
