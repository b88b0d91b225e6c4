// The login page, and the header's user name and logout button.

import { get, identity, request } from './api.js';
import { el, fill } from './dom.js';
import { button, field, form, notice, reason, text } from './components.js';

export function loginPage() {
  const user = text({ name: 'username', autocomplete: 'username', autofocus: true });
  const password = text({ name: 'password', type: 'password', autocomplete: 'current-password', required: true });
  return {
    title: 'Log in',
    node: el('div', { class: 'login' }, form({
      label: 'Log in',
      fields: [field('User name', user, 'Leave empty to log in with a token.'), field('Password or token', password)],
      command: () => '',
      async run() {
        await request('POST', 'login', { user: user.value, password: password.value });
        location.reload();
      },
    })),
  };
}

// identify asks the broker who the user is, and reports whether the user's role has changed. Elements with the CSS
// class "needs-operator" or "needs-admin" are hidden from users who lack that role.
export async function identify(signal) {
  const next = await get('login', {}, signal);
  const changed = next.role !== identity.role;
  if (changed || next.user !== identity.user) {
    document.body.dataset.role = next.role;
    const account = document.getElementById('account');
    fill(account, `${next.user} (${next.role}) `, next.csrf_token && button('Log out', logOut, 'plain'));
    account.hidden = !next.user;
  }
  Object.assign(identity, next);
  return changed;
}

const logOut = () => request('DELETE', 'login').then(() => location.reload(), (err) => notice(reason(err)));
