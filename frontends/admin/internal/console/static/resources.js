// The disk, memory and connection panels of the Overview page.

import { get } from './api.js';
import { chart, units } from './chart.js';
import { el, set, setText, sync } from './dom.js';
import { bytes, count } from './format.js';

// resourcePanels returns the panels' node, their charts, and a function that polls the current values.
export function resourcePanels() {
  const disk = panel(chart('Disk', units.bytes, { disk_bytes: '' }));
  const memory = panel(chart('Memory', units.bytes, { memory_bytes: '' }));
  const connections = panel(chart('Connections', units.count, { connections: '' }));
  const panels = [disk, memory, connections];
  return {
    node: el('div', { class: 'panels' }, panels.map((p) => p.node)),
    charts: panels.map((p) => p.chart),
    async poll(signal) {
      const { disk: d, memory: m, connections: c } = await get('resources', {}, signal);
      disk.node.hidden = !d; // a broker that runs with --memory has no data directory
      if (d) {
        disk.update([usage('Stored data', d.store_bytes, d.limit_bytes), usage('File system', d.total_bytes - d.free_bytes, d.total_bytes)],
          d.full && 'Storage is full. Producers are refused.');
      }
      memory.update([usage('Resident', m.resident_bytes, m.limit_bytes), usage('Client buffers', m.connection_bytes, m.connection_limit_bytes)],
        m.alarm ? 'Memory is low. Producers are refused.'
          : m.deliveries_wait && 'Deliveries are waiting for memory that slow consumers hold.');
      const protocols = Object.entries(c.by_protocol ?? {}).sort().map(([name, n]) => ({ label: name.toUpperCase(), text: count(n) }));
      connections.update([{ label: 'Total', text: count(c.total) }, ...protocols]);
    },
  };
}

// usage describes a size and its limit. A limit of zero means that there is none.
const usage = (label, used, limit) => ({ label, text: limit ? `${bytes(used)} of ${bytes(limit)}` : bytes(used), share: limit ? used / limit : null });

function panel(history) {
  const list = el('dl', { class: 'usage' });
  const alarm = el('p', { class: 'problem', role: 'alert', hidden: true });
  return {
    chart: history,
    node: el('section', {}, history.node, alarm, list),
    update(rows, warning) {
      alarm.hidden = !warning;
      setText(alarm, warning || '');
      sync(list, rows, (r) => r.label, usageRow);
    },
  };
}

function usageRow({ label }) {
  const value = el('span');
  const meter = el('meter', { 'aria-label': label, high: 0.9 });
  return { node: el('div', {}, el('dt', {}, label), el('dd', {}, value, meter)), update({ text, share = null }) {
    setText(value, text);
    meter.hidden = share === null;
    set(meter, 'value', share);
  } };
}
