// Line charts of the samples collected since the console was opened.

import { el, setText, set } from './dom.js';

const maxWindow = 5 * 60_000; // longest time span that a chart shows, in milliseconds
const minWindow = 60_000;
const maxHistories = 20;
const width = 600;
const height = 120;

const histories = new Map();

// history returns the samples stored under a key, oldest first. At most maxHistories keys are kept. Beyond that, the
// least recently used key is dropped together with its samples.
export function history(of) {
  const samples = histories.get(of) ?? [];
  histories.delete(of);
  histories.set(of, samples);
  if (histories.size > maxHistories) histories.delete(histories.keys().next().value);
  return samples;
}

// sample adds a data point to samples and returns it. The arguments are the current number of queued messages and the
// total number ever enqueued. The incoming and outgoing rates are computed from how these two numbers have changed
// since the previous sample.
export function sample(samples, messages, arrived) {
  const time = performance.now();
  const last = samples.at(-1);
  const next = { time, messages, arrived, in: null, out: null };
  // A decreasing counter means that the queue was deleted and recreated.
  if (last && arrived >= last.arrived && time > last.time && time - last.time < 60_000) {
    const seconds = (time - last.time) / 1000;
    next.in = (arrived - last.arrived) / seconds;
    next.out = Math.max(0, arrived - last.arrived - (messages - last.messages)) / seconds;
  }
  samples.push(next);
  while (samples[0].time < time - maxWindow) samples.shift();
  return next;
}

// chart draws a line chart. Each line has a name and a function that extracts its value from a sample.
export function chart(title, lines, write) {
  const top = el('span', { class: 'top' });
  const values = lines.map((line, i) => {
    const value = el('b');
    return { ...line, value, key: el('span', { class: `key line${i}` }, line.name, ' ', value), path: el('path', { class: `line${i}` }) };
  });
  const cursor = el('line', { class: 'cursor', y1: 0, y2: height });
  const svg = el('svg', { viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: 'none', 'aria-hidden': 'true' }, cursor, values.map((v) => v.path));
  const when = el('span');
  let samples = [];
  let at = null; // horizontal pointer position, from 0 to 1
  let shown = minWindow;
  const since = el('span');

  const x = (s, end) => width * (1 - (end - s.time) / shown);
  function draw() {
    const end = samples.at(-1)?.time ?? 0;
    shown = Math.max(minWindow, end - (samples[0]?.time ?? end));
    setText(since, `${Math.round(shown / 60_000)} min ago`);
    const high = ceiling(Math.max(0, ...samples.flatMap((s) => lines.map((l) => l.of(s) ?? 0))));
    const chosen = at === null ? samples.at(-1) : nearest(end - (1 - at) * shown);
    for (const v of values) {
      let d = '';
      let points = 0;
      for (const s of samples) {
        const y = v.of(s);
        if (y !== null) d += `${points++ ? 'L' : 'M'}${x(s, end).toFixed(1)} ${(height - 1 - (y / high) * (height - 2)).toFixed(1)}`;
      }
      set(v.path, 'd', points === 1 ? `${d}h-1` : d || null);
      const value = chosen && v.of(chosen);
      setText(v.value, value === null || value === undefined ? '–' : write(value));
    }
    setText(top, write(high));
    setText(when, at === null || !chosen ? 'now' : `${Math.round((end - chosen.time) / 1000)} s ago`);
    set(cursor, 'class', at === null ? 'cursor' : 'cursor on');
    if (chosen) for (const side of ['x1', 'x2']) set(cursor, side, x(chosen, end).toFixed(1));
  }
  const nearest = (time) => samples.reduce((a, b) => (Math.abs(b.time - time) < Math.abs(a.time - time) ? b : a), samples[0]);

  svg.addEventListener('pointermove', (e) => {
    const box = svg.getBoundingClientRect();
    at = (e.clientX - box.left) / box.width;
    draw();
  });
  svg.addEventListener('pointerleave', () => { at = null; draw(); });
  const node = el('figure', { class: 'chart' },
    el('figcaption', {}, el('strong', {}, title), values.map((v) => v.key)),
    el('div', { class: 'plot' }, top, svg),
    el('div', { class: 'times' }, since, when));
  return { node, update(next) { samples = next; draw(); } };
}

// ceiling rounds n up to the next number in the sequence 1, 2, 5, 10, 20, 50, 100 and so on.
function ceiling(n) {
  if (n <= 1) return 1;
  const power = 10 ** Math.floor(Math.log10(n));
  return [1, 2, 5, 10].find((f) => f * power >= n) * power;
}

const perSecond = [
  { name: 'Incoming', of: (s) => s.in },
  { name: 'Outgoing', of: (s) => s.out },
];

// charts returns the queue depth and message rate charts.
export function charts(write, writeRate) {
  const depth = chart('Queued messages', [{ name: '', of: (s) => s.messages }], write);
  const rates = chart('Message rates (msg/s)', perSecond, writeRate);
  return {
    node: el('div', { class: 'charts' }, depth.node, rates.node),
    update(samples) { depth.update(samples); rates.update(samples); },
  };
}
