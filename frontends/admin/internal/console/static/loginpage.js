// The login page, and the header's user name and logout button.

import { get, identity, request } from './api.js';
import { el, fill } from './dom.js';
import { button, field, problem, text } from './components.js';
import { failureNotice, form, notice } from './dialog.js';
import { hasSecrets } from './secrets.js';

const consoleURL = new URL('.', location.href).href;
const returnKey = 'page before login';
const ssoButton = button('Log in with single sign-on', () => withProvider(startSingleSignOn), 'main');
const ssoWaiting = el('p', { class: 'about', role: 'status', hidden: true }, 'Waiting for the single sign-on provider…');
const ssoFailed = problem();

// singleSignOn renders the button that leads to the OpenID Connect provider, if the broker has one.
function singleSignOn() {
  const node = el('div', { class: 'sso', hidden: true }, ssoButton, ssoWaiting, ssoFailed.node);
  get('oidc').then(({ enabled }) => { node.hidden = !enabled; }, (err) => failureNotice(err));
  return node;
}

// withProvider runs a step for which the broker asks the provider. The rest of the login page stays usable meanwhile.
async function withProvider(step) {
  ssoFailed.setText(null);
  ssoButton.disabled = true;
  ssoWaiting.hidden = false;
  await step().catch(ssoFailed.setText);
  ssoButton.disabled = false;
  ssoWaiting.hidden = true;
}

async function startSingleSignOn() {
  const { url } = await request('POST', 'oidc', { redirect_url: consoleURL });
  sessionStorage.setItem(returnKey, location.hash);
  location.assign(url);
}

// finishSingleSignOn does nothing unless the URL holds the provider's response. It then restores the URL that the user
// asked for, and starts a session in the background.
export function finishSingleSignOn() {
  const { code, state, iss, error, error_description: description } = Object.fromEntries(new URLSearchParams(location.search));
  if (!code && !error) return;
  const page = sessionStorage.getItem(returnKey);
  sessionStorage.removeItem(returnKey);
  history.replaceState(null, '', consoleURL + (page ?? ''));
  if (code) {
    withProvider(async () => {
      await request('PUT', 'oidc', { redirect_url: consoleURL, code, state: state ?? '', iss });
      location.reload();
    });
  } else if (page !== null) { // otherwise, any link could put its own text on the login page
    ssoFailed.setText(new Error(`the provider refused the login: ${description ?? error}`));
  }
}

// loginPage calls done once the user has logged in with a password or token.
export function loginPage(done) {
  const user = text({ name: 'username', autocomplete: 'username', autofocus: true });
  const password = text({ name: 'password', type: 'password', autocomplete: 'current-password', required: true });
  return {
    title: 'Log in',
    node: el('div', { class: 'login' }, singleSignOn(), form({
      label: 'Log in',
      fields: [field('User name', user, 'Leave empty to log in with a token.'), field('Password or token', password)],
      command: () => '',
      async run() {
        await request('POST', 'login', { user: user.value, password: password.value });
        done();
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

function logOut() {
  if (hasSecrets()) notice('Save and dismiss the generated credentials first, because logging out removes them.');
  else request('DELETE', 'login').then(() => location.reload(), (err) => failureNotice(err));
}
