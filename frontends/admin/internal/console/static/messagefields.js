// The form fields of a message for a queue, a topic or a schedule.

import { el, setText } from './dom.js';
import { button, choice, field, text } from './components.js';
import { bytes } from './format.js';

const maxFileBytes = 100 << 20; // no setting allows a larger body, and reading one could crash the browser tab
const defaultPriority = 4;

// messageFields creates the fields, with the values of an existing message if there is one. The kind is that of the
// queue, or 'schedule'. The result has:
//   - message(), which returns the message for an API request, and flags(), which returns its CLI flags.
//   - plain, which is true if the CLI can send the same message with these flags and body.value.
//   - setTarget(kind, needsDedupID), which adapts the fields to another destination.
export function messageFields(initialKind, copied = {}) {
  const body = bodyFields(copied, (type) => { contentType.value ||= type; });
  // A copy goes straight to the queue, so it needs the attribute in which SQS consumers get the original's topic.
  const hasTopic = copied.topic && !/^(sns|\$temp)\//.test(copied.topic);
  const topic = hasTopic ? [{ name: 'mqtt.topic', value: copied.topic }] : [];
  const attributes = attributeFields([...topic, ...(copied.attributes ?? [])]);
  const contentType = text({ value: copied.content_type, placeholder: 'application/json' });
  const ttl = text({ value: copied.ttl, placeholder: '1h' });
  const delay = text({ placeholder: '30s' });
  const group = text({ value: copied.group });
  const dedup = text();
  const priority = el('input', { type: 'number', min: 0, max: 9, value: copied.priority ?? defaultPriority });
  const delayField = field('Delay', delay, 'Defaults to the delay of the queue.');
  const groupField = field('Group', group, 'Required. A group is received in order.');
  const dedupField = field('Deduplication ID', dedup, ' ');
  const priorityField = field('Priority', priority);

  function setTarget(kind, needsDedupID = false) {
    const fifo = kind === 'fifo';
    delayField.hidden = ['fifo', 'memory', 'schedule'].includes(kind);
    group.required = fifo;
    groupField.lastChild.hidden = !fifo;
    dedupField.hidden = !fifo;
    dedup.required = fifo && needsDedupID;
    const rule = needsDedupID ? 'Required.' : 'Optional with content-based deduplication.';
    setText(dedupField.lastChild, `${rule} Messages with the same ID are dropped for five minutes.`);
    priorityField.hidden = kind !== 'priority';
  }
  setTarget(initialKind);

  const options = () => ({
    content_type: contentType.value || undefined,
    ttl: ttl.value || undefined,
    delay: (!delayField.hidden && delay.value) || undefined,
    group: group.value || undefined,
    dedup_id: (!dedupField.hidden && dedup.value) || undefined,
    priority: chosenPriority() === defaultPriority ? undefined : chosenPriority(),
  });
  function chosenPriority() {
    if (priorityField.hidden) return copied.priority ?? defaultPriority;
    return priority.value === '' ? defaultPriority : Number(priority.value);
  }
  const grid = el('div', { class: 'grid message-options' },
    field('Content type', contentType), field('TTL', ttl, 'The message expires after this time.'),
    groupField, dedupField, delayField, priorityField);
  return {
    fields: [...body.fields, attributes.node, grid],
    body: body.input,
    setTarget,
    get plain() {
      return body.isText() && attributes.read().every((a) => a.type === 'String' && a.value && /^[\w.-]+$/.test(a.name));
    },
    flags: () => ({
      attribute: attributes.read().map((a) => `${a.name}=${a.value}`),
      ...Object.fromEntries(Object.entries(options()).map(([name, value]) => [name.replace('_', '-'), value])),
    }),
    message: () => ({ ...body.read(), attributes: attributes.read(), ...options() }),
  };
}

// bodyFields creates the fields for a text, a file or binary data. It calls onFile with the type of a chosen file.
function bodyFields(copied, onFile) {
  const formats = [['text', 'Text'], ['file', 'File'], ['base64', 'Binary data in Base64']];
  const format = choice(formats, copied.body_base64 ? 'base64' : 'text');
  const body = exactText({ rows: 6 }, copied.body_base64 ?? copied.body ?? '');
  const file = el('input', { type: 'file', onchange: load });
  const bodyField = field('Body', body.node);
  const fileField = field('File', file, 'Sent byte for byte.');
  let content; // of the file in Base64, or an Error

  function load() {
    const [chosen] = file.files;
    if (!chosen) return;
    if (chosen.size > maxFileBytes) {
      content = new Error(`the file has ${bytes(chosen.size)}, which is too large for a message`);
      return;
    }
    content = new Error('the file is still being read; try again');
    const reader = new FileReader();
    reader.onloadend = () => {
      if (file.files[0] !== chosen) return;
      content = reader.error ?? reader.result.split(',')[1] ?? '';
      onFile(chosen.type);
    };
    reader.readAsDataURL(chosen.slice()); // a slice has no type, which could contain a comma
  }
  function draw() {
    file.required = format.value === 'file';
    fileField.hidden = !file.required;
    bodyField.hidden = file.required;
  }
  format.addEventListener('change', draw);
  draw();
  return {
    fields: [field('Body format', format), bodyField, fileField],
    input: body.node,
    isText: () => format.value === 'text',
    read() {
      if (format.value === 'text') return { body: body.read() };
      if (format.value === 'base64') return { body_base64: checkedBase64(body.read(), 'the body') };
      if (content instanceof Error) throw content;
      return { body_base64: content };
    },
  };
}

// attributeFields creates an editable list of typed attributes.
function attributeFields(initial) {
  const rows = new Set();
  const list = el('div', { class: 'attributes' });
  function add(attribute) {
    const row = attributeRow(attribute, () => {
      rows.delete(row);
      row.node.remove();
      more.focus();
      list.dispatchEvent(new Event('change', { bubbles: true }));
    });
    rows.add(row);
    list.append(row.node);
    return row;
  }
  const more = button('Add an attribute', () => add({}).node.firstChild.focus());
  initial.forEach(add);
  return {
    node: el('fieldset', { class: 'attributes' }, el('legend', {}, 'Attributes'), list, el('div', {}, more)),
    read: () => [...rows].map((row) => row.read()),
  };
}

function attributeRow(had, remove) {
  const isNew = had.name === undefined; // other protocols allow what the form does not, such as an empty value
  const hadType = had.type ?? 'String';
  const isBinary = (type) => type.startsWith('Binary');
  const types = [...new Set(['String', 'Number', 'Binary', hadType])]; // a copy can have a label, as in Number.int
  const name = text({ required: isNew, value: had.name, placeholder: 'Name', 'aria-label': 'Attribute name' });
  const shownName = name.value;
  const type = choice(types.map((t) => [t, isBinary(t) ? `${t} (Base64)` : t]), hadType);
  type.ariaLabel = 'Attribute type';
  // The API returns a binary value as text if it is valid UTF-8.
  const shown = had.value_base64 ?? (isBinary(hadType) ? textToBase64(had.value ?? '') : had.value ?? '');
  const value = exactText({ rows: 1, required: isNew, placeholder: 'Value', 'aria-label': 'Attribute value' }, shown);
  return {
    node: el('div', { class: 'attribute' }, name, type, value.node, button('Remove', remove)),
    read() {
      const attribute = { name: !isNew && name.value === shownName ? had.name : name.value.trim(), type: type.value };
      const encoded = isBinary(type.value) || value.read() === had.value_base64;
      if (!encoded) return { ...attribute, value: value.read() };
      return { ...attribute, value_base64: checkedBase64(value.read(), `the attribute ${attribute.name}`) };
    },
  };
}

// exactText creates a text area. Until it is edited, read returns the line endings that the browser has normalized.
function exactText(properties, initial) {
  const node = el('textarea', { spellcheck: 'false', ...properties }, initial);
  const shown = node.value;
  return { node, read: () => (node.value === shown ? initial : node.value) };
}

const textToBase64 = (value) => btoa(Array.from(new TextEncoder().encode(value), (b) => String.fromCharCode(b)).join(''));

// checkedBase64 returns the typed value with padding and without white space.
function checkedBase64(typed, what) {
  try {
    return btoa(atob(typed));
  } catch {
    throw new Error(`${what} is not valid Base64`);
  }
}
