// Export and import of messages as files with one line of JSON per message.

import { APIError, get, path, request } from './api.js';
import { el, setText } from './dom.js';
import { field, reason } from './components.js';
import { dialog, withWarning } from './dialog.js';
import { filterFlags, filterText } from './filter.js';
import { amount, countLine, dryRun } from './taskstab.js';
import { cli, plural } from './format.js';

const linesPerRequest = 1000;
const bytesPerRequest = 1 << 20;

// progressLine creates the status line of a dialog. The dialog was canceled once the line is no longer connected.
const progressLine = () => el('p', { role: 'status', class: 'about' });

// saveFile lets the browser download a file with the given parts of a Blob.
export function saveFile(name, parts) {
  const href = URL.createObjectURL(new Blob(parts, { type: 'application/octet-stream' }));
  el('a', { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

// exportDialog downloads the messages, or the entries of the history, that match a filter. It saves nothing unless it
// has read them all.
export function exportDialog(name, filter, history) {
  const progress = progressLine();
  const rest = history ? 'The entries stay in the history.' : 'The messages stay in the queue. Expired messages are left out unless you search for that state.';
  const counted = countLine(() => dryRun(name, { filter, history, delete: true }), (n) => amount(n, history), 'exported');
  dialog({
    title: `Export from ${name}`, label: 'Download', fields: [progress], cancelable: true,
    about: [counted, filterText(filter), rest],
    command: () => `${cli('queue export', [name], { history, ...filterFlags(filter) })} > messages.jsonl`,
    async run() {
      const parts = [];
      let [found, damaged] = [0, 0];
      for (let page = { next: '' }; page.next !== undefined;) {
        page = await get(path('queues', name, 'export'), { ...filter, history, after: page.next, limit: linesPerRequest });
        if (!progress.isConnected) return '';
        damaged += page.damaged ?? 0;
        parts.push(new Blob(page.messages.map((m) => `${JSON.stringify(m)}\n`)));
        setText(progress, `${plural(found += page.messages.length, 'message')} read`);
      }
      saveFile(`${name}.jsonl`, parts);
      return withWarning(`Exported ${amount(found, history)}.`, damaged && `skipped ${plural(damaged, 'damaged message')}`);
    },
  });
}

// utf8Stream converts a file from UTF-16 if its byte order mark says so. The broker checks the bytes of any other file.
async function utf8Stream(file) {
  const mark = new Uint8Array(await file.slice(0, 2).arrayBuffer()).join();
  const encoding = { '255,254': 'utf-16le', '254,255': 'utf-16be' }[mark];
  if (!encoding) return file.stream();
  return file.stream().pipeThrough(new TextDecoderStream(encoding)).pipeThrough(new TextEncoderStream());
}

// batches yields a file's lines from the given line number on, as pairs of a line number and the lines of one request.
async function* batches(file, from) {
  const reader = (await utf8Stream(file)).getReader();
  let [first, lines, size, parts] = [from, [], 0, []];
  for (let number = 1, done = false; !done;) {
    const read = await reader.read();
    done = read.done;
    for (let rest = read.value ?? Uint8Array.of(10); rest.length;) { // a newline ends the last line
      const end = rest.indexOf(10) + 1;
      parts.push(rest.subarray(0, end || rest.length));
      if (!end) break;
      const length = parts.reduce((n, p) => n + p.length, 0);
      if (lines.length === linesPerRequest || (lines.length && size + length > bytesPerRequest)) {
        yield [first, lines];
        [first, lines, size] = [number, [], 0];
      }
      if (number++ >= from) {
        lines.push(parts);
        size += length;
      }
      [rest, parts] = [rest.subarray(end), []];
    }
  }
  if (lines.length) yield [first, lines];
}

// importDialog uploads an exported file, and stops at the first line that fails.
export function importDialog(name, refresh) {
  const file = el('input', { type: 'file', required: true });
  const from = el('input', { type: 'number', min: 1, value: 1, required: true });
  const progress = progressLine();
  dialog({
    title: `Import into ${name}`, about: 'Adds the messages of an exported file to the queue, in order.',
    label: 'Import', fields: [field('File', file), field('Start at line', from, 'Use it to continue an import that failed.'), progress],
    command: () => cli('queue import', [name, file.files[0].name], { 'from-line': from.value === '1' ? '' : from.value }),
    async run() {
      const sum = { imported: 0, duplicates: [], expired: [] };
      const list = (lines, what) => (lines.length ? ` ${plural(lines.length, 'line')} (${lines.slice(0, 20).join(', ')}${lines.length > 20 ? ', …' : ''}) ${what}.` : '');
      const summary = () => `Imported ${plural(sum.imported, 'message')}.${list(sum.duplicates, 'not imported: duplicate deduplication ID')}${list(sum.expired, 'already expired')}`;
      try {
        for await (const [first, lines] of batches(file.files[0], Number(from.value))) {
          const result = await request('POST', path('queues', name, 'import'), new Blob(lines.flat(), { type: 'application/x-ndjson' })).catch((err) => {
            if (err instanceof APIError && err.status < 500) return { imported: 0, failed_line: 1, error: err };
            throw new Error(`${reason(err)}. Lines ${first} to ${first + lines.length - 1} may or may not have been imported, and later lines were not.`);
          });
          sum.imported += result.imported;
          for (const kind of ['duplicates', 'expired']) sum[kind].push(...(result[kind] ?? []).map((n) => first + n - 1));
          setText(progress, summary());
          if (result.error) {
            const line = first + result.failed_line - 1;
            from.value = line;
            throw new Error(`Line ${line}: ${result.error.message}. This line and later lines were not imported. Correct the problem, then start at line ${line}.`);
          }
        }
        return summary();
      } finally {
        refresh();
      }
    },
  });
}
