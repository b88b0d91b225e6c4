// The Policies page lists the policies of the configuration file in order of precedence.

import { get } from './api.js';
import { el, fill } from './dom.js';
import { code, empty, row, table } from './components.js';
import { flatten } from './format.js';

const columns = ['Pattern', 'Applies to', 'Settings'];
const example = `policies:
  - match: "orders.>"
    dead_letter:
      queue: "DLQ.{queue}"
      max_receives: 5`;

export function policiesPage() {
  const node = el('div');
  let drawn = '';
  return {
    title: 'Policies',
    node,
    async poll(signal) {
      const { policies } = await get('policies', {}, signal); // the configuration allows at most 1,000 policies
      const current = JSON.stringify(policies);
      if (drawn === current) return;
      drawn = current;
      fill(node, policies.length ? list(policies) : [
        empty('No policies. A policy gives settings to every queue that matches a pattern. Add one to the configuration file and send SIGHUP:'),
        code(example, 'Example policy').node,
      ]);
    },
  };
}

function list(policies) {
  const t = table('Policies', columns);
  fill(t.body, policies.map((p) => row([
    el('code', {}, p.match), p.apply_to?.join(', ') || 'everything',
    el('ul', { class: 'settings' }, flatten(p.settings).map(([key, value]) => el('li', {}, el('span', {}, key, ':'), ' ', value))),
  ], columns).node));
  return [
    el('p', { class: 'about' }, 'For each setting, the first matching policy in this list wins, unless the queue has its own value. To change policies, edit the configuration file and send SIGHUP.'),
    t.node,
  ];
}
