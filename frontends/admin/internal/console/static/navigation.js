// The navigation: the sections in the header, and the tabs of the current section.

import { identity } from './api.js';
import { el, set, sync } from './dom.js';

const isAdmin = () => !['monitor', 'operator'].includes(identity.role);

// A tab is listed if its needs function accepts app.node, or if the user has opened its URL.
const tab = (at, name, needs = () => true) => ({ at, name, needs });

const sections = [
  { name: 'Overview', tabs: [tab('')] },
  { name: 'Queues', tabs: [tab('queues')] },
  { name: 'Dead letters', tabs: [tab('dead-letters')] },
  { name: 'Topics', tabs: [
    tab('topics', 'Bindings'),
    tab('topics/subscriptions', 'Subscriptions'),
    tab('topics/retained', 'Retained'),
    tab('topics/live', 'Live'),
    tab('sns', 'SNS', (node) => node.sns?.enabled),
  ] },
  { name: 'Clients', tabs: [tab('connections', 'Connections'), tab('sessions', 'Sessions')] },
  { name: 'Cluster', tabs: [tab('cluster', 'Nodes', (node) => node.name), tab('shards', 'Shards', (node) => node.sharded)] },
  { name: 'Admin', tabs: [
    tab('users', 'Users', isAdmin),
    tab('users/access-keys', 'Access keys', isAdmin),
    tab('users/permissions', 'Permissions', isAdmin),
    tab('users/quotas', 'Quotas'),
    tab('policies', 'Policies'),
    tab('schedules', 'Schedules'),
    tab('definitions', 'Definitions', isAdmin),
    tab('bridges', 'Bridges', (node) => node.bridge?.enabled),
    tab('backups', 'Backups', (node) => node.backups),
  ] },
];

// navigation returns the navigation for a path such as "topics/live". Its heading is set if the section has tabs.
export function navigation(path, node) {
  const current = sections.flatMap((s) => s.tabs).findLast((t) => `${path}/`.startsWith(`${t.at}/`));
  const section = sections.find((s) => s.tabs.includes(current));
  const listed = (s) => s.tabs.filter((t) => t === current || t.needs(node));
  const tabs = el('nav', { class: 'tabs', 'aria-label': 'Tabs' });
  return {
    heading: current?.name && section.name,
    tabs,
    update() {
      const available = sections.filter((s) => listed(s).length);
      drawLinks(document.getElementById('nav'), available.map((s) => ({ name: s.name, at: listed(s)[0].at })), section);
      const own = section ? listed(section) : [];
      tabs.hidden = own.length < 2;
      drawLinks(tabs, tabs.hidden ? [] : own, current);
    },
  };
}

function drawLinks(parent, links, current) {
  sync(parent, links.map((l) => ({ ...l, chosen: l.name === current?.name })), (l) => l.name, ({ name }) => {
    const node = el('a', {}, name);
    return { node, update({ at, chosen }) {
      set(node, 'href', `#/${at}`);
      set(node, 'aria-current', chosen && 'page');
    } };
  });
}
