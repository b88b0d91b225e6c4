// Forms, dialogs and the notice. Every change that the console sends goes through a form, which shows its result.

import { button, code, field, problem, reason, text, uniqueID } from './components.js';
import { el, fill, set } from './dom.js';
import { showSpaces } from './format.js';
import { inFormWords } from './formerrors.js';
import { spaceTrimmer } from './spaces.js';

// form renders input fields and shows the equivalent CLI command.
//   - run() sends the change, and returns the content of the notice that reports it. If it throws, the form shows the
//     error and keeps its input. While it runs, nothing in the form can be changed or canceled.
//   - command() returns the CLI command, or '' if the current input has no equivalent.
//   - typed is a text that the user must type before submitting.
//   - ready() reports whether the form may be submitted. It is called again after each change event.
//   - cancel() adds a Cancel button. close() is called once run() has succeeded.
//   - cancelable keeps Cancel enabled, for a long run() that changes nothing, such as a download.
export function form({ fields = [], command, label, danger, run, cancel, close, typed, ready, cancelable }) {
  const failed = problem();
  const line = code('');
  const equivalent = el('div', { class: 'same' }, el('span', {}, 'CLI equivalent'), line.node);
  const submit = el('button', { type: 'submit', class: danger ? 'danger' : 'main' }, label);
  const waiting = el('span', { class: 'about', hidden: true }, 'Waiting for the broker…');
  const confirm = typed && text({ required: true, 'data-exact': 'true' });
  const dismiss = cancel && button('Cancel', cancel);
  const controls = el('fieldset', {},
    fields, confirm && field(['Type ', el('code', {}, showSpaces(typed)), ' to confirm'], confirm), equivalent, failed.node);
  const spaces = spaceTrimmer();
  const node = el('form', { novalidate: true, oninput: spaces.edited, onchange: draw, onsubmit: send },
    controls, el('div', { class: 'buttons' }, submit, dismiss, waiting));
  node.addEventListener('input', draw);

  async function send(event) {
    event.preventDefault();
    await spaces.trim(node);
    if (submit.disabled || !validate(node)) return;
    const focused = document.activeElement;
    clearNotice();
    failed.setText(null);
    setBusy(true);
    try {
      const result = await run();
      close?.();
      if (result) notice(result);
    } catch (err) {
      failed.setText(inFormWords(err, node));
      const unseen = !node.checkVisibility(); // for example, the user has left the page
      if (unseen && err.name !== 'AbortError') failureNotice(inFormWords(err, node));
    }
    setBusy(false);
    if (node.contains(focused)) focused.focus({ preventScroll: true });
    if (!failed.node.hidden) failed.node.scrollIntoView({ block: 'nearest' });
  }
  function setBusy(busy) {
    controls.disabled = busy;
    waiting.hidden = !busy;
    node.ariaBusy = busy;
    if (dismiss) dismiss.disabled = busy && !cancelable;
    draw();
  }
  function draw() {
    let said = '';
    try {
      said = spaces.preview(node, command);
    } catch {
      // The input is incomplete. The user sees the error when submitting the form.
    }
    equivalent.hidden = !said;
    line.setText(said);
    const unconfirmed = confirm && typable(confirm.value) !== typable(typed);
    submit.disabled = controls.disabled || unconfirmed || ready?.() === false;
  }
  draw();
  return node;
}

// typable returns a name without the marks of showSpaces, which no keyboard has.
const typable = (name) => name.replaceAll('␣', ' ').trim();

// validate points out the first invalid field of a form, and reports whether there is none. Unlike the browser's own
// validation, it skips hidden fields, which do not apply and which the user cannot correct.
function validate(node) {
  const invalid = [...node.elements].find((input) => input.willValidate && !input.validity.valid && !input.closest('[hidden]'));
  invalid?.closest('details')?.setAttribute('open', '');
  invalid?.reportValidity();
  return !invalid;
}

// dialog shows a modal form, which closes once run() has succeeded. It cannot be dismissed while run() is running.
export function dialog({ title, about = [], run, ...options }) {
  const id = uniqueID();
  const close = () => box.close();
  const content = form({
    ...options,
    cancel: close,
    close,
    async run() {
      // Without closedby, a second Esc closes a dialog whatever its cancel handler does, and the Esc that declines a
      // confirmation can also close the dialog below it.
      set(box, 'closedby', !options.cancelable && 'none');
      try {
        return await run();
      } finally {
        set(box, 'closedby', null);
      }
    },
  });
  const box = el('dialog', {
    'aria-labelledby': id,
    oncancel: (event) => box.hasAttribute('closedby') && event.preventDefault(), // for browsers that ignore closedby
    onclose: () => box.remove(),
  }, el('h2', { id }, showSpaces(title)), [about].flat().map((p) => el('p', {}, p)), content);
  document.body.append(box);
  box.showModal();
  return box;
}

// closeDialogs closes the dialogs of a page that the user leaves. One that has sent a change stays, to show the result.
export function closeDialogs() {
  if (document.querySelector('dialog[closedby]')) return;
  for (const box of document.querySelectorAll('dialog')) box.close();
}

// navigate opens a page at once. A notice that follows therefore belongs to the new page, and stays.
export function navigate(hash) {
  history.pushState(null, '', hash);
  dispatchEvent(new HashChangeEvent('hashchange'));
}

// notice shows a status message at the top of the window, until the next change or until the user leaves the page.
export function notice(...said) {
  const node = document.getElementById('notice') ?? el('p', { id: 'notice', role: 'status' });
  if (!node.isConnected) document.getElementById('main').before(node);
  fill(node, el('span', {}, said), button('Close', clearNotice));
}

export const failureNotice = (err) => notice(el('div', { class: 'problem' }, reason(err)));

export const clearNotice = () => document.getElementById('notice')?.remove();

// withWarning returns the content of a notice, followed by the broker's warning if there is one.
export function withWarning(said, warning) {
  if (!warning) return said;
  return el('span', { class: 'result' }, said, el('span', { class: 'warning' }, `Warning: ${warning}.`));
}
