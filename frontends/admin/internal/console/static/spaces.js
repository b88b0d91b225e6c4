// White space around a typed name is invisible and rarely meant, so forms remove it. A name that has such space stays
// reachable: a prefilled value and the name of an existing queue are kept, and the user can ask to keep any other.

import { get } from './api.js';
import { button } from './components.js';
import { el, fill, setText } from './dom.js';

const nameLabel = /name|queue|topic|filter|pattern|user|group|\bID\b/i;

const labelOf = (input) => input.labels?.[0]?.textContent ?? '';

// isPadded reports whether the user has typed white space around the value of a labeled one-line field.
const isPadded = (input) => input.type === 'text' && !!labelOf(input) && !input.dataset.exact
  && input.value !== input.defaultValue && input.value !== input.value.trim();

async function queueExists(name) {
  const page = await get('queues', { prefix: name, limit: 1, internal: true }).catch(() => null);
  return page?.queues[0]?.name === name;
}

// spaceTrimmer handles the fields of one form. Call edited with each input event, and trim before reading the fields.
export function spaceTrimmer() {
  const offers = new Map(); // from an input to the offer to keep its spaces

  function edited({ target: input }) {
    offers.get(input)?.node.remove();
    offers.delete(input);
    if (!isPadded(input) || !nameLabel.test(labelOf(input)) || !input.value.trim()) return;
    const offer = { keep: false, node: el('small') };
    const said = el('span');
    const toggle = button('', () => choose(!offer.keep), 'plain');
    function choose(keep) {
      offer.keep = keep;
      setText(said, `The outer spaces will be ${keep ? 'kept' : 'removed'}. `);
      setText(toggle, keep ? 'Remove them' : 'Keep them');
      offer.node.dispatchEvent(new Event('change', { bubbles: true }));
    }
    choose(false);
    if (/queue/i.test(labelOf(input))) offer.lookup = queueExists(input.value).then((exists) => exists && choose(true));
    input.parentNode.append(fill(offer.node, said, toggle));
    offers.set(input, offer);
  }
  const toTrim = (form) => [...form.elements].filter((input) => isPadded(input) && !offers.get(input)?.keep);

  async function trim(form) {
    await Promise.all([...offers.values()].map((offer) => offer.lookup));
    for (const input of toTrim(form)) {
      input.value = input.value.trim();
      input.dispatchEvent(new Event('input', { bubbles: true }));
    }
  }
  // preview returns what read() would return after trim. It leaves the fields and the caret as they are.
  function preview(form, read) {
    const inputs = toTrim(form);
    for (const input of inputs) Object.defineProperty(input, 'value', { value: input.value.trim(), configurable: true });
    try {
      return read();
    } finally {
      for (const input of inputs) delete input.value;
    }
  }
  return { edited, trim, preview };
}
