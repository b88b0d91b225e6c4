// The Schedules page lists the messages that the broker sends repeatedly, and lets an operator change them.

import { path, saveIf } from './api.js';
import { el, setText } from './dom.js';
import { button, choice, field, queueLink, row, text } from './components.js';
import { dialog } from './dialog.js';
import { pagedList } from './list.js';
import { messageFields } from './messagefields.js';
import { age, cli, isPast, timestamp, until } from './format.js';

const columns = ['Name', 'When', 'Sends to', 'Next run', 'User', ''];

export function schedulesPage(_, query, { refresh }) {
  const list = pagedList({
    title: 'Schedules', base: '#/schedules', endpoint: 'schedules', field: 'schedules', query, columns, refresh,
    orders: { Name: 'name', 'Next run': 'next' }, sorted: 'name',
    key: (s) => JSON.stringify({ ...s, next: null }), makeRow: (s) => scheduleRow(s, refresh),
    nothing: 'No schedules. A schedule sends a message to a queue or topic at the times of a cron expression.',
  });
  const tools = el('div', { class: 'tools' }, list.search('Search schedules'), button('Add a schedule', () => edit({}, refresh), 'needs-operator main'));
  const about = el('p', { class: 'about' }, "The next run is shown in your browser's time zone. A schedule that a client has created is listed under its job ID.");
  return { title: 'Schedules', poll: list.poll, node: el('div', { class: 'stack' }, tools, list.nodes, about) };
}

function scheduleRow(s, refresh) {
  const next = el('span');
  const delayed = s.error && el('p', { class: 'warning bad' }, `Overdue: ${s.error}.`);
  const when = s.cron ? [el('code', {}, s.cron), ' ', s.zone || (s.cron.includes('TZ=') ? '' : 'UTC')] : `every ${s.period}`;
  const editable = !!s.message; // a client's schedule has no message here
  const r = row([
    s.name, when, s.queue ? queueLink(s.queue) : ['topic ', el('code', {}, s.topic)], el('div', {}, next, delayed || ''), s.user ?? '',
    el('div', { class: 'buttons needs-operator' }, editable && button('Edit', () => edit(s, refresh)), button('Remove', () => remove(s, refresh))),
  ], columns);
  return { node: r.node, update: (now) => setText(next, `${timestamp(now.next)} (${isPast(now.next) ? `${age(now.next)} ago` : `in ${until(now.next)}`})`) };
}

function edit(s, refresh) {
  const name = text({ required: true, value: s.name });
  const cron = text({ required: true, value: s.cron });
  const zone = text({ value: s.zone, placeholder: 'UTC' });
  const kind = choice([['queue', 'A queue'], ['topic', 'A topic']], s.topic ? 'topic' : 'queue');
  const to = text({ required: true, value: s.queue ?? s.topic });
  const message = messageFields('schedule', s.message);
  const schedule = () => ({ cron: cron.value, zone: zone.value || undefined, [kind.value]: to.value });
  dialog({
    title: s.name ? `Edit schedule ${s.name}` : 'Add a schedule', label: 'Save',
    fields: [!s.name && field('Name', name),
      field('Cron expression', cron, 'Minute, hour, day of the month, month and day of the week. 30 2 * * * is every night at 02:30.'),
      field('Time zone', zone, 'Such as Europe/Berlin.'), field('Send to', kind), field('Queue or topic', to), ...message.fields],
    command: () => message.plain && name.value && cli('schedule add', [name.value, message.body.value], { ...schedule(), ...message.flags() }),
    async run() {
      await saveIf('PUT', path('schedules', name.value), s.version ?? 0, { ...schedule(), message: message.message() });
      refresh();
      return `Saved schedule ${name.value}.`;
    },
  });
}

const remove = ({ name, version }, refresh) => dialog({
  title: `Remove schedule ${name}`, about: 'It will not run again. The messages that it has sent stay.', label: 'Remove', danger: true,
  command: () => cli('schedule rm', [name]),
  async run() {
    await saveIf('DELETE', path('schedules', name), version);
    refresh();
    return `Removed schedule ${name}.`;
  },
});
