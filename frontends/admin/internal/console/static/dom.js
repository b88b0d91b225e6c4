// DOM helpers. Names, bodies and headers are untrusted, so strings always
// become text nodes and are never parsed as markup.

// el creates an element. A property whose name starts with "on" becomes an event listener. Any other property becomes
// an attribute:
//   - If its value is null or false, the attribute is left out.
//   - If its value is true, the attribute is set without a value.
export function el(name, properties = {}, ...children) {
  const node = document.createElement(name);
  for (const [key, value] of Object.entries(properties)) {
    if (key.startsWith('on')) node.addEventListener(key.slice(2), value);
    else set(node, key, value);
  }
  node.append(...nodes(children));
  return node;
}

// set updates an attribute if its value has changed.
export function set(node, key, value) {
  if (value === null || value === undefined || value === false) node.removeAttribute(key);
  else if (node.getAttribute(key) !== String(value)) node.setAttribute(key, value === true ? '' : value);
}

// setText updates a node's text only if it has changed, which preserves the user's selection across polls.
export function setText(node, text) {
  if (node.textContent !== String(text)) node.textContent = text;
}

// fill replaces a node's children.
export function fill(node, ...children) {
  node.replaceChildren(...nodes(children));
  return node;
}

function nodes(children) {
  return children.flat(Infinity).filter((c) => c !== null && c !== undefined && c !== false)
    .map((c) => (c instanceof Node ? c : document.createTextNode(String(c))));
}

// sync makes the parent element show one child per item, in order. An item keeps its existing child as long as
// key(item) stays the same, which preserves focus and text selection. make(item) builds the child for a new item.
export function sync(parent, items, key, make) {
  const had = parent.entries ?? new Map();
  const has = new Map(items.map((item) => [key(item), item]));
  // Remove the obsolete children first, so that the remaining ones do not have to be moved past them. Moving a
  // DOM node would make it lose focus.
  for (const [k, entry] of had) if (!has.has(k)) entry.node.remove();
  let at = parent.firstChild;
  for (const [k, item] of has) {
    const entry = had.get(k) ?? make(item);
    entry.update?.(item);
    has.set(k, entry);
    if (entry.node === at) at = at.nextSibling;
    else parent.insertBefore(entry.node, at);
  }
  parent.entries = has;
}
