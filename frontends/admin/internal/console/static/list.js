// A long list that the broker searches, sorts and divides into pages. Its state is kept in the URL.

import { get } from './api.js';
import { el, set, setText, sync } from './dom.js';
import { empty, link, table, text } from './components.js';

const perPage = 50;

// pagedList creates the list's parts. The caller arranges them, and calls poll.
//   - base is the page's URL fragment, and query holds that URL's parameters, which are passed to the API.
//   - orders maps column titles to the API's sort keys. A numeric column starts with the highest value.
//   - sorted is the order that the API uses by default, if a column has it.
//   - field names the array in the response; key and makeRow are the arguments of dom.sync.
//   - nothing is the text for a list that is empty without a search.
export function pagedList({ title, base, query, endpoint, fixed = {}, field, columns, orders = {}, sorted, key, makeRow, nothing, refresh }) {
  const list = table(title, columns);
  const none = empty();
  const first = link('', 'First page');
  const next = link('', 'Next page');
  const hash = (after) => `${base}?${new URLSearchParams(Object.entries({ ...Object.fromEntries(query), after }).filter(([, v]) => v))}`;
  const order = () => query.get('sort') || sorted;
  const reversed = () => query.get('reverse') === 'true';
  let changes = 0;

  // change sets parameters and returns to the first page, without adding a history entry per keystroke.
  function change(values) {
    for (const [name, value] of Object.entries({ ...values, after: '' })) query.set(name, value || '');
    history.replaceState(null, '', hash(''));
    changes++;
    drawOrder();
    refresh();
  }
  const headings = [...list.node.querySelectorAll('th')];
  function drawOrder() {
    columns.forEach((c, i) => set(headings[i], 'aria-sort', orders[c] && orders[c] === order() ? (c.startsWith('#') === reversed() ? 'ascending' : 'descending') : null));
  }
  columns.forEach((c, i) => orders[c] && headings[i].replaceChildren(el('button', {
    type: 'button', class: 'sort', onclick: () => change({ sort: orders[c], reverse: orders[c] === order() && !reversed() }),
  }, headings[i].textContent)));
  drawOrder();

  // input creates a search box for one parameter.
  const input = (name, label, more = {}) => text({
    type: 'search', value: query.get(name), placeholder: label, 'aria-label': label, oninput: (e) => change({ [name]: e.target.value }), ...more,
  });
  return {
    change, input, none, table: list.node,
    search: (label) => input('search', label, { 'data-filter': true, title: 'Press / to focus' }),
    nodes: [list.node, none, el('p', { class: 'pages' }, first, next)],
    async poll(signal) {
      const asked = changes;
      const page = await get(endpoint, { ...Object.fromEntries(query), ...fixed, limit: perPage }, signal);
      if (asked !== changes) return page; // another poll follows
      sync(list.body, page[field], key, makeRow);
      list.node.hidden = !page[field].length;
      none.hidden = !list.node.hidden;
      setText(none, ['search', 'filter', 'prefix', 'after'].some((name) => query.get(name)) ? `No matching ${title.toLowerCase()}.${page.warning ? ` ${page.warning}.` : ''}` : nothing);
      first.hidden = !query.get('after');
      next.hidden = !page.next;
      set(first, 'href', hash(''));
      set(next, 'href', hash(page.next));
      return page;
    },
  };
}
