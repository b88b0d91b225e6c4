// Line charts of the history that the broker records. They are drawn by uPlot, a global that index.html loads.

import { get, now } from './api.js';
import { el, set, setText } from './dom.js';
import { bytes, consumerCount, count, duration, rate } from './format.js';

// A chart covers the time since the oldest sample, within these limits in seconds.
const minWindow = 5 * 60;
const maxWindow = 60 * 60;
const maxSteps = 4; // maximum number of intervals between the grid lines of the value axis
const dashes = [[], [6, 4], [2, 3], [10, 3, 2, 3]]; // these patterns distinguish the lines without relying on color
const darkScheme = matchMedia('(prefers-color-scheme: dark)');

const decimalSteps = Array.from({ length: 16 }, (_, i) => [1, 2, 5].map((n) => n * 10 ** i)).flat();
const compact = new Intl.NumberFormat('en', { notation: 'compact' });

// A unit has a format for values, a shorter format for axis labels, and the allowed distances between grid lines.
// If its inexact function returns a text for a sample, the legend shows that text and the line has a gap.
export const units = {
  consumers: { format: count, label: compact.format, steps: decimalSteps, inexact: (s) => s.polling && consumerCount(s) },
  count: { format: count, label: compact.format, steps: decimalSteps },
  rate: { format: (n) => `${rate(n)}/s`, label: (n) => `${compact.format(n)}/s`, steps: decimalSteps, inexact: (s) => s.unmeasured && '–' },
  bytes: { format: bytes, label: bytes, steps: Array.from({ length: 60 }, (_, i) => 2 ** i) },
  seconds: {
    format: (n) => duration(n * 1000), label: (n) => duration(n * 1000).replace(' 0 min', ''),
    steps: [1, 2, 5, 10, 60, 120, 300, 600, 3600, 7200, 21_600, ...decimalSteps.map((days) => days * 86_400)],
  },
};

// messageCharts returns the two charts that the overview and the queue page have in common. The argument holds
// more lines for the chart of rates.
export const messageCharts = (rates) => [
  chart('Queued messages', units.count, { messages: '' }),
  chart('Message rates', units.rate, { ...rates, published: 'Enqueued', delivered: 'Delivered', acknowledged: 'Acknowledged' }),
];

// historyPoller returns a function that updates the charts from a history endpoint. The first call fetches the last
// hour, and later calls fetch only new samples.
export function historyPoller(endpoint, charts) {
  let samples = [];
  let shard; // the shard that the samples describe
  return async (signal) => {
    const last = samples.at(-1);
    const response = await get(endpoint, { since: last?.time }, signal);
    const changed = last && response.shard !== shard;
    shard = response.shard;
    if (changed) {
      samples = []; // a load balancer has chosen another shard, so the next call fetches that shard's whole history
      return;
    }
    const added = response.samples.map((s) => ({ ...s, at: Date.parse(s.time) / 1000 })).filter((s) => !last || s.at > last.at);
    const end = Math.max(now() / 1000, added.at(-1)?.at ?? 0);
    samples = [...samples, ...added].filter((s) => s.at >= end - maxWindow);
    const start = Math.min(end - minWindow, samples[0]?.at ?? end);
    const points = withGaps(samples, response.interval_seconds, end);
    for (const c of charts) c.update({ points, start, end, shard });
  };
}

// withGaps adds points without values wherever samples are missing, so that the lines break there.
function withGaps(samples, interval, end) {
  return samples.flatMap((s, i) => {
    const next = samples[i + 1]?.at ?? end;
    return next - s.at > 2.5 * interval ? [s, { at: s.at + interval }, { at: next - interval }] : [s];
  });
}

// chart creates a line chart. The lines argument maps the fields of a sample to their names in the legend. The legend
// shows the values under the pointer, or else the latest values. A sample can be ten seconds old, so a page that also shows
// a current value passes it to setCurrent.
export function chart(title, unit, lines) {
  const series = Object.entries(lines).map(([field, name]) => ({ field, name, value: el('b') }));
  const heading = el('strong', {}, title);
  const time = el('time');
  const none = el('p', { class: 'empty' }, 'No samples in the last hour');
  const area = el('div', { class: 'plot', role: 'img', 'aria-label': title }, none, time);
  let view = { points: [], start: 0, end: maxWindow };
  let plot = null;
  let current = null;

  const columns = () => [view.points.map((p) => p.at), ...series.map(({ field }) => view.points.map((p) => (unit.inexact?.(p) ? null : p[field] ?? null)))];
  const redraw = () => plot?.redraw();
  function drawLegend() {
    const hovered = view.points[plot?.cursor.idx];
    const point = hovered ?? (view.shard === undefined ? current : null) ?? view.points.at(-1) ?? {}; // current covers all shards
    setText(time, hovered ? clock(hovered.at) : '');
    for (const { field, value } of series) setText(value, field in point ? unit.inexact?.(point) || unit.format(point[field]) : '–');
  }
  // The plot exists only while the chart is displayed. Leaving the page reduces the width to zero, which releases the
  // plot's event listeners.
  new ResizeObserver(([{ contentRect: { width, height } }]) => {
    if (!width) {
      darkScheme.removeEventListener('change', redraw);
      plot?.destroy();
      plot = null;
    } else if (plot) {
      plot.setSize({ width, height });
    } else {
      darkScheme.addEventListener('change', redraw);
      plot = new uPlot({ width, height, hooks: { setCursor: [drawLegend] }, ...plotOptions(unit, series, () => [view.start, view.end]) }, columns(), area);
    }
  }).observe(area);

  const legend = series.map((s, i) => el('span', { class: s.name ? `key line${i}` : null }, s.name, ' ', s.value));
  return {
    node: el('figure', { class: 'chart' }, el('figcaption', {}, heading, el('span', { class: 'legend' }, legend)), area),
    setCurrent(values) {
      current = values;
      drawLegend();
    },
    update(next) {
      view = next;
      setText(heading, view.shard === undefined ? title : `${title} on shard ${view.shard}`);
      none.hidden = view.points.length > 0;
      set(area, 'aria-label', describe(title, unit, series, view));
      plot?.setData(columns());
      drawLegend();
    },
  };
}

// describe returns a chart's text alternative for screen readers.
function describe(title, unit, series, { points, start, end }) {
  const summaries = series.map(({ field, name }) => {
    const values = points.filter((p) => field in p && !unit.inexact?.(p)).map((p) => p[field]);
    const [first, last, min, max] = [values[0], values.at(-1), Math.min(...values), Math.max(...values)];
    const text = values.length ? `from ${unit.format(first)} to ${unit.format(last)}, minimum ${unit.format(min)}, maximum ${unit.format(max)}` : 'no samples';
    return `${name} ${text}`.trim();
  });
  return `${title} in the last ${Math.round((end - start) / 60)} minutes: ${summaries.join('; ')}.`;
}

const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString('sv');

// color returns a function that reads a CSS variable. uPlot calls the function each time it draws, so that the colors
// follow the color scheme.
const color = (name) => () => getComputedStyle(document.documentElement).getPropertyValue(name);

function plotOptions(unit, series, timeRange) {
  const step = (max) => unit.steps.find((n) => n * maxSteps >= max) ?? max;
  const axis = {
    stroke: color('--quiet'), font: `12px ${getComputedStyle(document.body).fontFamily}`,
    grid: { stroke: color('--line'), width: 1 }, ticks: { show: false },
  };
  return {
    legend: { show: false },
    padding: [10, 16, 0, 0],
    cursor: { y: false, drag: { x: false, y: false }, points: { size: 7 } },
    scales: { x: { range: timeRange }, y: { range: (_, __, max) => [0, max ? Math.ceil(max / step(max)) * step(max) : 1] } },
    axes: [
      { ...axis, size: 24, space: 64, incrs: [60, 120, 300, 600, 900, 1800], values: (_, times) => times.map((t) => clock(t).slice(0, 5)) },
      {
        ...axis, size: 60, space: 10, values: (_, values) => values.map((n) => unit.label(n)),
        splits: (_, __, ___, max) => Array.from({ length: Math.floor(max / step(max)) + 1 }, (_, i) => i * step(max)),
      },
    ],
    series: [{}, ...series.map((_, i) => ({
      stroke: color(`--series${i}`), fill: series.length === 1 ? color('--area') : undefined,
      width: 1.5, pxAlign: false, dash: dashes[i].map((n) => n * devicePixelRatio),
      // A sample without neighbors is not part of any line segment, so it is drawn as a dot.
      points: { show: false, size: 4, fill: color(`--series${i}`), filter: (plot, index) => isolated(plot.data[index]) },
    }))],
  };
}

// isolated returns the indexes of the values that have no value on either side.
const isolated = (values) => [...values.keys()].filter((i) => values[i] !== null && (values[i - 1] ?? values[i + 1] ?? null) === null);
