// A list with a total, a search, sorting and pages. Its state is kept in the URL.

import { get, queryString } from './api.js';
import { el, set, setText, sync } from './dom.js';
import { empty, keepFocus, link, table, text } from './components.js';
import { count } from './format.js';

const perPage = 50;
// Counting reads the list from its start, so a long list is not counted at every poll.
const longList = 1000;
const recountInterval = 30_000; // milliseconds

// pagedList creates the list's parts. The caller arranges them, and calls poll.
//   - base is the page's URL fragment, and query holds that URL's parameters, which are passed to the API.
//   - key and makeRow are the arguments of dom.sync.
//   - nothing is the text for a list that is empty without a search.
// If the broker searches, sorts and divides the list:
//   - endpoint is its route, fixed holds further parameters, and field names the array in the response.
//   - orders maps column titles to the API's sort keys. A numeric column starts with the highest value.
//   - sorted is the API's default order, if a column has it. initial is the console's, if it differs.
// If the browser does, for a short list:
//   - load(signal) returns all items, those that need attention first.
//   - value maps column titles to functions that return an item's text or number, for searching and sorting.
export function pagedList(options) {
  const { title, base, query, columns, sorted, initial, key, makeRow, nothing, refresh, load, value = {} } = options;
  const { field = 'items', orders = Object.fromEntries(Object.keys(value).map((c) => [c, c])) } = options;
  const fetchPage = load ? browserPages(options) : brokerPages(options);
  const list = table(title, columns);
  list.node.classList.add('paged');
  const none = empty();
  const total = el('span', { class: 'about' });
  const [first, previous, next] = ['First page', 'Previous page', 'Next page'].map((label) => link('', label));
  const hash = (after) => base + queryString({ ...Object.fromEntries(query), after });
  const order = () => query.get('sort') || initial || sorted;
  const reversed = () => query.get('reverse') === 'true';
  let changes = 0;
  let pressed; // the link of the pager whose page is loading

  // change sets parameters and returns to the first page, without adding a history entry per keystroke.
  function change(values) {
    for (const [name, given] of Object.entries({ ...values, after: '' })) query.set(name, given || '');
    history.replaceState(null, '', hash(''));
    changes++;
    drawOrder();
    refresh();
  }
  // turn follows a link of the pager without building the page again, which would drop the focus.
  function turn(e) {
    if (e.ctrlKey || e.metaKey || e.shiftKey || e.altKey) return;
    e.preventDefault();
    const to = e.currentTarget.getAttribute('href');
    if (to !== hash(query.get('after'))) history.pushState(null, '', to);
    query.set('after', new URLSearchParams(to.split('?')[1]).get('after') ?? '');
    pressed = e.currentTarget;
    if (e.detail) scrollTo(0, 0); // not for the keyboard, whose focus must stay in view
    changes++;
    refresh();
  }
  for (const control of [first, previous, next]) control.addEventListener('click', turn);
  // sortBy goes from a column's order to its reverse, and then back to the list's own.
  function sortBy(sort) {
    if (sort !== order()) change({ sort, reverse: false });
    else change(reversed() ? { sort: '', reverse: false } : { sort, reverse: true });
  }
  const headings = [...list.node.querySelectorAll('th')];
  function drawOrder() {
    columns.forEach((c, i) => {
      const direction = c.startsWith('#') === reversed() ? 'ascending' : 'descending';
      set(headings[i], 'aria-sort', orders[c] && orders[c] === order() ? direction : null);
    });
  }
  columns.forEach((c, i) => orders[c] && headings[i].replaceChildren(el('button', {
    type: 'button', class: 'sort', onclick: () => sortBy(orders[c]),
  }, headings[i].textContent)));
  drawOrder();

  // input creates a search box for one parameter.
  const input = (name, label, more = {}) => text({
    type: 'search', value: query.get(name), placeholder: label, 'aria-label': label,
    oninput: (e) => change({ [name]: e.target.value }), ...more,
  });
  // The list shows its own search box, unless the caller has placed one.
  const tools = el('div', { class: 'tools' });
  let box;
  const search = (label) => (box = input('search', label, { 'data-filter': true, title: 'Press / to focus' }));

  function draw(page) {
    const items = page[field];
    const filtered = [...query].some(([name, given]) => given && !['sort', 'reverse', 'internal'].includes(name));
    if (!box && (items.length || filtered)) tools.append(search('Search'));
    sync(list.body, items, key, makeRow);
    list.node.hidden = !items.length;
    none.hidden = !list.node.hidden;
    const noMatch = `No matching ${title.toLowerCase()}.${page.warning ? ` ${page.warning}.` : ''}`;
    setText(none, filtered ? noMatch : nothing);
    total.hidden = !items.length || !page.count;
    if (!total.hidden) setText(total, position(page.count, items.length, page.next));
    set(first, 'href', query.get('after') ? hash('') : '');
    set(previous, 'href', page.count?.offset ? hash(page.count.previous) : '');
    set(next, 'href', page.next ? hash(page.next) : '');
    if (pressed) keepFocus(pressed, previous, next, first);
    pressed = null;
  }
  return {
    change, input, search, none, table: list.node,
    nodes: [tools, list.node, none, el('p', { class: 'pages' }, total, first, previous, next)],
    async poll(signal) {
      const asked = changes;
      const page = await fetchPage({ ...Object.fromEntries(query), search: query.get('search')?.trim(), sort: order() }, signal);
      if (asked === changes) draw(page); // otherwise, another poll follows
      return page;
    },
  };
}

// position formats the place of a page in its list. The count can be older than the page.
function position({ offset, total, partial }, shown, more) {
  const last = offset + shown;
  const all = more ? `${partial ? 'at least ' : ''}${count(Math.max(total, last + 1))}` : count(last);
  return `${count(offset + 1)}–${count(last)} of ${all}`;
}

// brokerPages returns a function that fetches a page from the API.
function brokerPages({ endpoint, fixed, sorted }) {
  let counted = {};
  return async (parameters, signal) => {
    const sort = parameters.sort === sorted ? '' : parameters.sort;
    const query = { ...parameters, ...fixed, sort, limit: perPage };
    const key = queryString(query);
    const reuse = key === counted.key && counted.count?.total > longList && performance.now() < counted.until;
    const page = await get(endpoint, { ...query, count: reuse ? '' : true }, signal);
    if (!reuse) counted = { key, count: page.count, until: performance.now() + recountInterval };
    return { ...page, count: counted.count };
  };
}

// browserPages is like brokerPages for a list that is loaded whole. Its cursors are offsets.
function browserPages({ load, value = {}, field = 'items' }) {
  const collator = new Intl.Collator('en', { numeric: true });
  return async ({ search = '', sort, reverse, after }, signal) => {
    const contains = (text) => typeof text === 'string' && text.toLowerCase().includes(search.toLowerCase());
    const items = (await load(signal)).filter((item) => !search || Object.values(value).some((of) => contains(of(item))));
    if (Object.hasOwn(value, sort)) {
      const of = value[sort];
      const highestFirst = (x, y) => (of(y) ?? -1) - (of(x) ?? -1);
      items.sort(sort.startsWith('#') ? highestFirst : (x, y) => collator.compare(of(x) ?? '', of(y) ?? ''));
    }
    if (reverse === 'true') items.reverse();
    const offset = Math.min(Math.max(parseInt(after, 10) || 0, 0), items.length);
    return {
      [field]: items.slice(offset, offset + perPage),
      next: offset + perPage < items.length ? offset + perPage : undefined,
      count: { total: items.length, offset, previous: offset > perPage ? offset - perPage : '' },
    };
  };
}
