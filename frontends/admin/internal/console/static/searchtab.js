// The list that the Messages and History tabs share. It searches, shows the matches in pages, and holds the selection.

import { get, path, queryString } from './api.js';
import { el, fill, set, setText } from './dom.js';
import { button, choice, empty, keepFocus, problem, queueHash, reason, row, table } from './components.js';
import { isOutdated } from './explain.js';
import { byTypedID, refFilter } from './filter.js';
import { count, plural } from './format.js';
import { inFormWords } from './formerrors.js';
import { gone, rechecker } from './recheck.js';
import { spaceTrimmer } from './spaces.js';

const perPage = 20;
const notSearched = 'The text is not looked for in attributes, or in bodies that are compressed or encoded in Base64.';

// searchTab is a tab that searches a queue or its history, and lets the user select what it finds.
//   - at is the tab's part of the URL, and fixed holds the parameters that every search request has.
//   - reverse, if given, lets the user choose the order, and says whether the newest come first at the start.
//   - noun is the singular and plural for what is listed.
//   - total(q), fingerprint(q) and nothing(q) take the queue. The list is out of date once the fingerprint has changed,
//     and nothing returns the text for an empty list.
//   - makeRow returns a selectableRow with an optional update(), and makeForm a form as in filter.js.
//   - exportAs(filter) opens the dialog of the Export button.
//   - makeActions returns the nodes of the actions, and an optional update(messages) that gets the selected messages.
export function searchTab(name, app, queue, options) {
  const { title, at, fixed, noun, columns, nothing, total, fingerprint, makeRow, makeForm, exportAs, makeActions } = options;
  const list = table(title, columns);
  const none = empty();
  const failed = problem();
  const stale = el('p', { class: 'stale' });
  const edited = el('p', { class: 'stale' }, 'The conditions have been edited. Press Search to apply them.');
  const status = el('span', { role: 'status' });
  const bar = el('progress', { 'aria-label': 'Search progress' });
  const cancel = button('Cancel', () => search.stop.abort());
  const resume = button('Continue the search', () => find().then(() => keepFocus(resume, next, previous)));
  const range = el('span');
  const previous = button('Previous', () => turn(-perPage).then(() => keepFocus(previous, next)));
  const next = button('Next', () => turn(perPage).then(() => keepFocus(next, resume, previous)));
  const order = choice([['', 'Queue order'], ['true', 'Newest first']], options.reverse ? 'true' : '');
  Object.assign(order, { ariaLabel: 'Order', hidden: options.reverse === undefined, onchange: () => searchForm.requestSubmit() });
  const foundByID = el('p', { class: 'stale', hidden: true }, 'The text is a message ID. ',
    button('Look for it in the bodies instead', () => restart(false), 'plain'));
  const exportButton = button('Export', () => exportAs(selection().filter ?? matches()));
  const form = makeForm([order, el('button', { type: 'submit', class: 'main' }, 'Search'), exportButton], refresh);
  const spaces = spaceTrimmer();
  const searchForm = el('form', { role: 'search', onsubmit: submit, oninput: spaces.edited }, form.nodes);
  searchForm.addEventListener('input', draw);
  const selectAll = button('', () => select(matches()));
  const chosen = el('span');
  const actions = makeActions(selection, () => { select(null); refresh(); });
  const selected = el('div', { class: 'selection tools' },
    chosen, actions.nodes, button('Clear the selection', () => select(null), 'plain'));
  const toolbar = el('div', { class: 'tools' }, selected, selectAll); // always there, so that a tick does not move the rows
  let filter = form.read();
  let search = { rows: [], first: 0 }; // the latest search; its cursor is undefined once it is complete
  let leave; // the signal that the user has left the page
  let seen; // the queue's counters when the search began; if they change, the list is out of date
  // The selection is either the ticked messages by ref, or the filter for all matches. Only the user adds to it.
  const ticked = new Map();
  let all = null;
  const recheck = rechecker(name);
  const checked = {}; // the queue's fingerprint and pause when the messages were last read again

  const filtered = () => Object.keys(filter).length > 0;
  const isEdited = () => JSON.stringify(form.read()) !== JSON.stringify(filter);
  const shown = () => search.rows.slice(search.first, search.first + perPage);
  const matches = () => ({ ...search.byID ?? filter, as_of: search.asOf });

  function selection() {
    return { filter: ticked.size ? refFilter([...ticked.values()]) : all };
  }
  function select(everything) {
    ticked.clear();
    all = everything;
    draw();
  }
  function tick() {
    all = null; // unticking one of all matches leaves the rest of the page
    for (const { box, message } of shown()) {
      if (box.checked) ticked.set(message.ref, message);
      else ticked.delete(message.ref);
    }
    draw();
  }

  // find continues the search until the current page is full, and shows the matches as they arrive.
  async function find(s = search) {
    const goal = s.first + perPage;
    s.stop = new AbortController();
    Object.assign(s, { running: true, error: null });
    draw();
    try {
      while (s.cursor !== undefined && s.rows.length < goal) {
        const query = { ...(all ?? s.byID ?? filter), ...s.parameters, after: s.cursor, limit: goal - s.rows.length };
        const page = await get(path('queues', name, 'messages'), query, AbortSignal.any([leave, s.stop.signal]));
        if (s !== search) return;
        const rows = page.messages.map((m) => makeRow(m, refresh));
        list.body.append(...rows.map((r) => r.node));
        s.rows.push(...rows);
        s.cursor = page.next;
        if (!s.asOf || !s.parameters.reverse) s.asOf = page.as_of; // in reverse, later pages bring nothing newer
        s.examined += page.examined ?? 0;
        s.damaged += page.damaged ?? 0;
        const isNoID = s.byID && s.cursor === undefined && !s.rows.length;
        if (isNoID) Object.assign(s, { byID: null, cursor: '', examined: 0, damaged: 0 }); // so search the bodies
        draw();
      }
    } catch (err) {
      if (err.name !== 'AbortError') s.error = err.status === 400 ? inFormWords(err, searchForm) : new Error(`The search is incomplete: ${reason(err)}`);
    }
    s.running = false;
    if (s === search && s.first && s.first === s.rows.length && s.cursor === undefined) turn(-perPage);
    draw();
  }

  function turn(by) {
    for (const r of shown()) r.fold();
    search.first += by;
    fill(list.body, shown().map((r) => r.node));
    return find();
  }

  // update reads the shown and ticked messages again if their states may have changed. It does not do so at every change
  // of a busy queue, because the audit log records each read.
  async function update(q) {
    const current = { fingerprint: fingerprint(q), pause: q.paused_at };
    const listed = shown().map((r) => r.message).filter((m) => m.state !== gone);
    const selectionMayBeGone = ticked.size > 0 && checked.fingerprint !== current.fingerprint;
    const statesChanged = checked.pause !== current.pause || listed.some(isOutdated);
    if (q.stats.partial || !(selectionMayBeGone || statesChanged)) return;
    if (!await recheck([...listed, ...ticked.values()], search.parameters, leave)) return;
    Object.assign(checked, current);
    for (const [ref, m] of ticked) if (m.state === gone) ticked.delete(ref);
    draw();
  }

  function draw() {
    if (!leave) return; // the queue has not loaded yet
    const { rows, running, cursor, examined, damaged, error } = search;
    const size = Math.max(total(queue.now), examined);
    const complete = cursor === undefined;
    const progress = complete ? `all ${plural(examined, ...noun)}` : `${count(examined)} of ${plural(size, ...noun)}`;
    const found = `${plural(rows.length, 'match', 'matches')} in ${progress}${complete || running ? '' : ' examined so far'}.`;
    setText(status, filtered() && (examined || !error) ? found : '');
    set(bar, 'max', Math.max(size, 1));
    set(bar, 'value', examined);
    bar.hidden = cancel.hidden = !running || !filtered();
    failed.setText(error ?? (damaged ? new Error(`Skipped ${plural(damaged, 'damaged message')}, which cannot be read.`) : null));
    list.node.hidden = !shown().length;
    foundByID.hidden = !search.byID || !rows.length;
    none.hidden = rows.length > 0 || !complete || (filtered() && !filter.loose_text) || damaged > 0;
    setText(none, filter.loose_text ? notSearched : nothing(queue.now));
    drawPages(complete ? rows.length : size, complete || !filtered());
    drawSelection();
    for (const r of shown()) r.update?.();
  }

  // drawPages shows where the page is in the list. The size of a search's result is known only once it is complete.
  function drawPages(size, known) {
    const { rows, first, running, cursor, examined, error } = search;
    const end = first + shown().length;
    const of = known ? plural(size, ...noun) : `at least ${plural(rows.length, ...noun)}`;
    setText(range, end > first ? `${count(first + 1)}–${count(end)} of ${of}` : '');
    const unfinished = cursor !== undefined && end < first + perPage;
    const last = unfinished || (cursor === undefined && end === rows.length);
    resume.hidden = running || !unfinished || (error?.status === 400 && !examined);
    previous.hidden = next.hidden = !first && last;
    previous.disabled = running || !first;
    next.disabled = running || last;
  }

  function drawSelection() {
    edited.hidden = !isEdited();
    if (isEdited()) all = null;
    const everything = `all ${filtered() ? 'matching ' : ''}${noun[1]}`;
    const elsewhere = ticked.size - shown().filter((r) => ticked.has(r.message.ref)).length;
    const some = plural(ticked.size, ...noun.map((word) => `selected ${word}`));
    setText(chosen, `With ${all ? everything : some}${elsewhere ? ` (${count(elsewhere)} not on this page)` : ''}:`);
    setText(selectAll, `Select ${everything}`);
    selectAll.hidden = !!all || ticked.size > 0;
    selectAll.disabled = isEdited();
    toolbar.hidden = !search.rows.length && !ticked.size;
    selected.hidden = !all && !ticked.size;
    exportButton.disabled = !ticked.size && (isEdited() || !search.asOf);
    for (const { box, message } of shown()) {
      box.disabled = message.state === gone;
      box.checked = !box.disabled && (!!all || ticked.has(message.ref));
    }
    actions.update?.(all ? search.rows.map((r) => r.message) : [...ticked.values()]);
  }

  function restart(mayBeID = true) {
    search.stop?.abort();
    const parameters = { reverse: order.value, ...fixed };
    search = { rows: [], first: 0, cursor: '', examined: 0, damaged: 0, parameters, byID: mayBeID ? byTypedID(filter) : null };
    checked.pause = queue.now.paused_at;
    all = null; // the new list may have more matches
    seen = fingerprint(queue.now);
    fill(list.body);
    fill(stale);
    return find();
  }
  function refresh() {
    seen = undefined;
    app.refresh();
  }
  async function submit(e) {
    e.preventDefault();
    await spaces.trim(searchForm);
    filter = form.read();
    ticked.clear();
    history.replaceState(null, '', queueHash(name, at) + queryString({ ...filter, reverse: order.value }));
    if (leave) restart();
  }
  queue.reload = refresh;
  list.body.addEventListener('change', tick);
  return {
    node: el('section', {}, el('h2', { class: 'hidden' }, title),
      searchForm, edited,
      el('p', { class: 'tools' }, status, bar, cancel), failed.node, foundByID, stale, toolbar, list.node, none,
      el('p', { class: 'pages' }, range, previous, next, resume)),
    async poll(signal, q) {
      leave = signal;
      const changed = seen !== fingerprint(q);
      if (!total(q) && !q.stats.partial) ticked.clear(); // the ticked messages are gone
      // Refresh automatically only if the list is empty, so rows do not move while the user reads them.
      if (seen === undefined || (changed && !filtered() && !search.rows.length && !search.running)) {
        const loaded = restart();
        if (!filtered()) await loaded; // a search may take long, and shows its own progress
      } else if (changed && !stale.firstChild) fill(stale, 'The queue has changed. ', button('Refresh', refresh, 'plain'));
      update(q); // in the background, because it may read a long queue
      draw();
    },
  };
}

// selectableRow creates the row of a message. Its first cell has a check box, and a button that unfolds makeDetails().
export function selectableRow(message, preview, cells, columns, makeDetails) {
  let details = null;
  function unfold(wanted) {
    details?.remove();
    details = wanted ? el('tr', { class: 'details' }, el('td', { colspan: columns.length }, makeDetails())) : null;
    if (details) r.node.after(details);
    set(open, 'aria-expanded', String(wanted));
  }
  const open = el('button', { type: 'button', class: 'open', 'aria-expanded': 'false', onclick: () => unfold(!details) }, preview);
  const box = el('input', { type: 'checkbox', 'aria-label': `Select message ${message.id}` });
  const r = row([el('div', { class: 'pick' }, box, open), ...cells], columns);
  return { ...r, message, box, fold: () => unfold(false), redrawDetails: () => details && unfold(true) };
}
