// Formatting of numbers, times and CLI commands.

import { now } from './api.js';

const whole = new Intl.NumberFormat('en');

export const count = (n) => whole.format(n);

// rate formats a per-second rate, which is undefined if it has not been measured.
export function rate(n) {
  if (n === undefined) return '–';
  return n >= 10 || Number.isInteger(n) ? whole.format(Math.round(n)) : n.toFixed(1);
}

export function bytes(n) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let i = 0;
  for (; n >= 1024 && i < units.length - 1; i++) n /= 1024;
  return `${i > 0 && n < 10 ? n.toFixed(1) : Math.round(n)} ${units[i]}`;
}

// age formats the time elapsed since an API timestamp.
export const age = (time) => (time ? duration(now() - Date.parse(time)) : '');
export const isPast = (time) => Date.parse(time) <= now();
export const until = (time) => duration(Math.max(Date.parse(time) - now(), 1000));

// duration formats a number of milliseconds.
export function duration(ms) {
  const s = Math.max(0, Math.round(ms / 1000));
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  if (s < 48 * 3600) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d`;
}

export const timestamp = (time) => (time ? new Date(time).toLocaleString('sv') : '');

export const plural = (n, one, more = `${one}s`) => `${count(n)} ${n === 1 ? one : more}`;

// showSpaces makes the white space around a name visible.
export const showSpaces = (name) => name.replace(/^\s+|\s+$/g, (spaces) => '␣'.repeat(spaces.length));

// shards formats a list of shard numbers.
export const shards = (list) => `${list.length === 1 ? 'shard' : 'shards'} ${list.join(', ')}`;

// atLeast formats one of a queue's counts. The count is only a lower bound while a partition is unreachable.
// A lower bound of zero says nothing, so it becomes a dash.
export function atLeast({ partial }, text) {
  if (!partial) return text;
  return /[1-9]/.test(text) ? `≥ ${text}` : '–';
}

// consumerCount formats the consumers of a queue or of a sample. Some polling clients cannot be counted.
export function consumerCount({ consumers, polling, stats = {} }) {
  if (!polling) return atLeast(stats, count(consumers));
  return consumers ? `${count(consumers)}+polling` : 'polling';
}

// deadLetterQueue returns the name of a queue's dead-letter queue, or '' if there is none. It expands "{queue}" in the
// setting like core.DeadLetterName, but does not shorten names that exceed the length limit.
export function deadLetterQueue({ name, effective_settings: { dead_letter: { queue: configured = '' } } }) {
  if (!configured.includes('{queue}')) return configured;
  const base = (queue) => queue.replace(/\.fifo$/, '');
  return base(configured).split('{queue}').join(base(name).replaceAll('/', '.')) + name.slice(base(name).length);
}

// flatten lists nested settings as [key, text] pairs, with keys such as "dead_letter.queue".
export const flatten = (value, key = '') => (value && typeof value === 'object' && !Array.isArray(value)
  ? Object.entries(value).flatMap(([k, v]) => flatten(v, key ? `${key}.${k}` : k))
  : [[key, [value].flat().join(', ')]]);

// shell quotes a word for a POSIX shell if necessary. It also allows for zsh, which expands a leading "=", and for fish,
// in which a backslash can escape the closing quote.
export const shell = (word) => (/^(?!=)[\w@%+=:,./-]+$/.test(word) ? word : `'${String(word).replace(/['\\]/g, "'\\$&'")}'`);

// pretty indents JSON without parsing it, because parsing would round large numbers.
export function pretty(json) {
  let depth = 0;
  const maxIndent = 40; // or the output of deeply nested input would grow quadratically
  const line = () => `\n${'  '.repeat(Math.min(depth, maxIndent))}`;
  return json.replace(/\s*("[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[\]{}:,]|[^\s[\]{}:,"]+)\s*/g, (_, part) => {
    switch (part) {
      case '{': case '[': depth++; return part + line();
      case '}': case ']': depth--; return line() + part;
      case ',': return part + line();
      case ':': return ': ';
      default: return part;
    }
  });
}

// cli formats a broker command with its arguments and flags.
//   - A flag whose value is '', false or undefined is left out.
//   - A flag whose value is null is printed with an empty value.
export function cli(command, names = [], flags = {}) {
  const words = ['broker', command];
  if (location.origin !== 'http://127.0.0.1:9325') words.push('--admin', shell(location.origin));
  for (const [flag, value] of Object.entries(flags)) {
    if (value === undefined || value === '' || value === false) continue;
    for (const one of [value].flat()) words.push(one === true ? `--${flag}` : `--${flag}=${one === null ? '' : shell(one)}`);
  }
  if (names.some((name) => name.startsWith('-'))) words.push('--');
  return [...words, ...names.map(shell)].join(' ');
}
