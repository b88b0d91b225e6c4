// Generated passwords and secrets, which the broker returns only once. They stay above every page until the user dismisses
// them. They are kept only in the page, because a browser can write its session storage to disk.

import { button, code } from './components.js';
import { el } from './dom.js';

const panel = document.getElementById('secrets');
let shown = 0;

// hasSecrets reports whether leaving or reloading the page would lose a secret.
export const hasSecrets = () => panel.childElementCount > 0;

// showSecrets shows the credentials in the result of a change, if it has any. The summary says what the change was.
export function showSecrets(summary, { password, secret, passwords = {}, secrets = {}, admin_login: login }) {
  const imported = [
    ...Object.entries(passwords).map(([user, value]) => `password of user ${user}: ${value}`),
    ...Object.entries(secrets).map(([id, value]) => `secret of access key ${id}: ${value}`),
  ];
  if (password) add(`${summary} Copy the password now. It is shown only once.`, 'Generated password', password);
  if (secret) add(`${summary} Copy the secret now. It is shown only once.`, 'Generated secret', secret);
  if (imported.length) add('Copy the credentials of the import now. They are shown only once.', 'Generated credentials', imported.join('\n'));
  if (login) {
    add(`The console now requires a login. Copy the password of the new administrator ${login.user}. It is shown only once.`,
      'Password of the administrator', login.password);
  }
}

function add(about, label, value) {
  shown++;
  const dismiss = button('I have saved this', () => entry.remove());
  const entry = el('div', {}, el('strong', {}, about), code(value, `${label} ${shown}`).node, dismiss);
  panel.append(entry);
  entry.scrollIntoView({ block: 'nearest' });
}
