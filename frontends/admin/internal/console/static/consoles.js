// Links to the consoles of the other nodes of a cluster.

import { link } from './components.js';
import { loopback } from './connect.js';
import { el, set, sync } from './dom.js';

// consoleURL returns the URL of the console of node n, one of the nodes in a response of GET /cluster. It returns ''
// for the reporting node, and for a node that has no admin listener within the browser's reach.
export function consoleURL(cluster, n) {
  if (n.node === cluster.node) return '';
  const own = Object.values(cluster.nodes.find((other) => other.node === cluster.node)?.addresses ?? {});
  const listeners = [['http:', n.addresses?.admin], ['https:', n.addresses?.admin_tls]];
  if (location.protocol === 'https:') listeners.reverse();
  // If both nodes have the same address, it is a loopback address on two machines.
  const urls = listeners.filter(([, address]) => address && !own.includes(address))
    .map(([scheme, address]) => `${scheme}//${address}/console/`).filter((url) => URL.canParse(url));
  const external = urls.find((url) => !loopback(new URL(url).hostname));
  const local = loopback(location.hostname) ? urls[0] : undefined;
  return external ?? local ?? '';
}

// otherConsoles renders links that open the current page on the other nodes. update takes a response of GET /cluster.
export function otherConsoles() {
  const list = el('span', { class: 'list' });
  const node = el('span', { hidden: true }, ' Open this page on another node: ', list);
  function entry({ name }) {
    const anchor = link('', name);
    return { node: el('span', {}, anchor), update: ({ url }) => set(anchor, 'href', url + location.hash) };
  }
  return { node, update(cluster) {
    const others = (cluster?.nodes ?? []).map((n) => ({ name: n.node, url: consoleURL(cluster, n) })).filter((n) => n.url);
    node.hidden = !others.length;
    sync(list, others, (n) => n.name, entry);
  } };
}
