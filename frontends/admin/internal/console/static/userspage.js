// The Users page manages users, access keys, permissions and quotas.

import { identity, path, request } from './api.js';
import { dialog } from './dialog.js';
import { el } from './dom.js';
import { choice, empty, field, text } from './components.js';
import {
  changeDialog, definitionList, linesInput, readOnly, saveConfirmed, sourceText, textLines, versionOf,
} from './definitions.js';
import { cli } from './format.js';

const tabs = [
  { endpoint: 'users', title: 'Users', base: '#/users', options: usersTab },
  { endpoint: 'access-keys', title: 'Access keys', base: '#/users/access-keys', options: keysTab },
  { endpoint: 'permissions', title: 'Permissions', base: '#/users/permissions', options: permissionsTab },
  { endpoint: 'quotas', title: 'Quotas', base: '#/users/quotas', options: quotasTab, anyRole: true },
];

export function usersPage([at], query, app) {
  const chosen = tabs.find((t) => t.endpoint === at) ?? tabs[0];
  const tab = !chosen.anyRole && ['monitor', 'operator'].includes(identity.role)
    ? { node: empty(`Viewing ${chosen.title.toLowerCase()} requires the admin role.`) }
    : definitionList({ ...chosen, ...chosen.options(app), query, refresh: app.refresh });
  return { title: chosen.title, node: el('div', {}, tab.node), poll: (signal) => tab.poll?.(signal) };
}

const rulesHelp = 'One ACL rule per line, such as "queue readwrite orders*" or "topic read sensors/#". '
  + "A broker's first rule turns on the ACL for all clients.";
const roleChoice = (role = 'none') => choice(['none', 'monitor', 'operator', 'admin'].map((r) => [r, r]), role);
const secretInput = () => text({ type: 'password', autocomplete: 'new-password' });
const state = (entry) => (entry.disabled || entry.disabled_as ? el('span', { class: 'failing' }, 'disabled') : 'enabled');
// clientName returns the name under which the messaging protocols know an admin subject such as jwt:ann.
const clientName = (subject) => subject.replace(/^(cert|jwt|user):/, '');

// toggle returns the action that disables or enables a user. For a subject such as jwt:ann, it acts on another entry.
function toggle(app, user) {
  const name = user.disabled ? user.name : user.disabled_as ?? clientName(user.name);
  const version = name === user.name ? user.version : undefined;
  if (user.disabled || user.disabled_as) return ['Enable', () => enableUser(app, name, version)];
  return ['Disable', () => disableUser(app, name, version)];
}

const removal = (app, entry, { what, endpoint, command, about }) => ['Remove', () => changeDialog(app, {
  title: `Remove ${what}`, label: 'Remove', danger: true, about,
  command: () => command, send: () => saveConfirmed('DELETE', endpoint, versionOf(entry)), done: () => `Removed ${what}.`,
})];

function removeUser(app, user) {
  const keep = el('input', { type: 'checkbox' });
  changeDialog(app, {
    title: `Remove user ${user.name}`, label: 'Remove', danger: true,
    about: ['This removes the password, role, access keys, allow rules and group memberships, and closes the connections of this user. Deny rules and quotas stay.',
      'To also refuse JWTs and certificates, disable the user.'],
    fields: [field('Keep webhooks running', keep, 'The webhooks that this user has subscribed as an operator become yours. Otherwise, they pause.')],
    command: () => cli('user rm', [user.name], { 'keep-webhooks': keep.checked }),
    send: () => saveConfirmed('DELETE', path('users', user.name), versionOf(user), undefined, keep.checked ? { keep_webhooks: true } : {}),
    done: () => `Removed user ${user.name}.`,
  });
}

function adoptForUser({ refresh }) {
  const name = text({ required: true });
  dialog({
    title: 'Adopt the work of a former user', label: 'Adopt',
    about: 'When a removed name returns with another secret, the subscriptions, webhooks, rules and schedules of its former user stay stopped. ' +
      'This restarts them with the permissions of the present user.',
    fields: [field('Name', name)],
    command: () => cli('user adopt', [name.value]),
    async run() {
      await request('POST', path('users', name.value, 'adopt'));
      refresh();
      return `User ${name.value} has adopted what its former users set up.`;
    },
  });
}

const removeRole = (app, { name, role, version }) => changeDialog(app, {
  title: `Remove the role of ${name}`, label: 'Remove', danger: true, about: `This name will lose the ${role} role.`,
  command: () => cli('user set', [name], { role: 'none' }),
  send: () => saveConfirmed('PATCH', path('users', name), version, { role: 'none' }),
  done: () => `Removed the role of ${name}.`,
});

function usersTab(app) {
  const roleSource = (u) => u.role_source && sourceText(u.role_source) !== sourceText(u.source) && el('small', { class: 'source' }, sourceText(u.role_source));
  return {
    nothing: 'No users. Once you add one, STOMP, MQTT, OpenWire and AMQP clients must log in.',
    about: 'A user of a JWT, a certificate or another login service is listed only if it has a role or is disabled. Any name can be disabled.',
    columns: ['Name', 'State', 'Password', 'Admin role'],
    cells: (u) => [u.name, state(u), u.has_password ? 'yes' : 'no', [u.role ?? '–', roleSource(u)]],
    tools: [['Add a user', () => addUser(app, {})], ['Grant a role', () => changeRole(app, {})], ['Disable a name', () => disableUser(app)],
      ['Adopt former work', () => adoptForUser(app)]],
    actions: (u, editable = u.has_password && !readOnly(app, u.source)) => [
      editable && ['Change password', () => changePassword(app, u)],
      !u.has_password && !u.name.includes(':') && ['Add a password', () => addUser(app, u)],
      !readOnly(app, u.role_source) && ['Change role', () => changeRole(app, u)],
      !u.name.startsWith('group:') && toggle(app, u),
      !u.has_password && u.role && !readOnly(app, u.role_source) && ['Remove', () => removeRole(app, u)],
      editable && ['Remove', () => removeUser(app, u)],
    ],
  };
}

// addUser adds a new user, or a password to a name that has only a role or is disabled.
function addUser(app, user) {
  const name = text({ required: true, value: user.name });
  const [password, role, rules] = [secretInput(), roleChoice(user.role), linesInput()];
  // The first role brings up the login page, so a generated password could not be shown.
  role.addEventListener('change', () => { password.required = !identity.user && role.value !== 'none'; });
  changeDialog(app, {
    title: user.name ? `Add a password for ${user.name}` : 'Add a user', label: user.name ? 'Add password' : 'Add user',
    fields: [!user.name && field('Name', name), field('Password', password, 'Leave it empty to generate one.'),
      field('Permissions', rules, rulesHelp),
      field('Admin role', role, 'For the console, the CLI and the REST API. Applications need none.')],
    command: () => name.value && cli('user add', [name.value], { generate: !password.value, role: role.value !== 'none' && role.value, rule: rules.lines() }),
    send: () => saveConfirmed('POST', 'users', versionOf(user), {
      name: name.value, password: password.value, role: role.value, rules: rules.lines(),
    }),
    done: () => (user.name ? `Added a password for ${user.name}.` : `Added user ${name.value}.`),
  });
}

function changePassword(app, { name, version }) {
  const password = secretInput();
  changeDialog(app, {
    title: `Change the password of ${name}`, label: 'Change password', about: "The user's connections and console sessions will close.",
    // The user's own session ends with the change, so a generated password could not be shown.
    fields: [name === identity.user ? field('Password', Object.assign(password, { required: true })) : field('Password', password, 'Leave it empty to generate one.')],
    command: () => cli('user set', [name], { password: !!password.value, generate: !password.value }),
    send: () => saveConfirmed('PATCH', path('users', name), version, {
      password: password.value, generate_password: !password.value,
    }),
    done: () => `Changed the password of ${name}.`,
  });
}

function changeRole(app, user) {
  const [name, role] = [text({ required: true, value: user.name }), roleChoice(user.name ? user.role : 'monitor')];
  changeDialog(app, {
    title: user.name ? `Change the role of ${user.name}` : 'Grant a role', label: 'Save',
    fields: [!user.name && field('Name', name, 'A user name, or cert:NAME, jwt:NAME, oidc:NAME or group:NAME.'), field('Admin role', role)],
    command: () => name.value && cli('user set', [name.value], { role: role.value }),
    send: () => saveConfirmed('PATCH', path('users', name.value), versionOf(user), { role: role.value }),
    done: () => `Set the role of ${name.value} to ${role.value}.`,
  });
}

// disableUser asks for a name unless one is given.
function disableUser(app, given, version) {
  const name = text({ required: true, value: given });
  const own = given && given === clientName(identity.user ?? '');
  changeDialog(app, {
    title: given ? `Disable user ${given}` : 'Disable a name', label: 'Disable', danger: true, typed: own ? given : undefined,
    about: own ? 'This is your own user. You will be logged out, and only another administrator can enable it again.'
      : 'All connections of this user will close. Every password, access key, JWT and certificate with this name is refused until you enable it again.',
    fields: [!given && field('Name', name, 'As shown on the Clients page.')],
    command: () => name.value && cli('user disable', [name.value]),
    send: () => saveConfirmed('POST', path('users', name.value, 'disable'), version),
    done: () => `Disabled user ${name.value}.`,
  });
}

const enableUser = (app, name, version) => changeDialog(app, {
  title: `Enable user ${name}`, label: 'Enable', about: "The user's existing credentials will work again.",
  command: () => cli('user enable', [name]),
  send: () => saveConfirmed('POST', path('users', name, 'enable'), version),
  done: () => `Enabled user ${name}.`,
});

function keysTab(app) {
  return {
    nothing: 'No access keys. Once you add one, SQS and SNS requests must be signed.',
    about: 'SQS and SNS clients sign their requests with an access key. A key has the permissions and quotas of its user.',
    columns: ['ID', 'User', 'State'],
    cells: (k) => [k.id, k.user, k.unreadable ? 'unreadable: the secret cannot be decrypted' : state(k)],
    tools: [['Add an access key', () => saveKey(app, {})]],
    actions: (k) => [
      !readOnly(app, k.source) && ['Change secret', () => saveKey(app, k)],
      k.disabled ? ['Enable user', () => enableUser(app, k.user)] : ['Disable user', () => disableUser(app, k.user)],
      !readOnly(app, k.source) && removal(app, k, {
        what: `access key ${k.id}`, endpoint: path('access-keys', k.id), command: cli('user key rm', [k.id]), about: 'Requests with this key will be refused.',
      }),
    ],
  };
}

function saveKey(app, key) {
  const existing = key.id;
  const [id, user, secret] = [text({ required: true, value: existing }), text({}), secretInput()];
  changeDialog(app, {
    title: existing ? `Change the secret of ${existing}` : 'Add an access key', label: 'Save',
    fields: [!existing && field('ID', id), !existing && field('User', user, 'Leave it empty to use the name of the key.'),
      field('Secret', secret, 'Leave it empty to generate one.')],
    command: () => id.value && cli('user key add', [id.value], { user: user.value, replace: !!existing, 'secret-file': secret.value && 'FILE' }),
    send: () => saveConfirmed('POST', 'access-keys', versionOf(key), {
      id: id.value, user: user.value, secret: secret.value, replace: !!existing,
    }),
    done: () => `Saved access key ${id.value}.`,
  });
}

function permissionsTab(app) {
  return {
    nothing: 'No permissions.',
    about: 'Once the broker has had a permission or an ACL file, it denies every operation that no rule allows.',
    columns: ['For', 'Rules', 'Members'],
    cells: (p) => [p.name, textLines(p.rules), p.members?.join(', ')],
    tools: [['Set permissions', () => editPermission(app, {})]],
    actions: (p) => (readOnly(app, p.source) ? [] : [['Edit', () => editPermission(app, p)], removal(app, p, {
      what: `the permissions of ${p.name}`, endpoint: path('permissions', p.name), command: cli('acl rm', [p.name]), about: 'Its allow rules and deny rules both end, so this can also widen access. The change applies to connected clients too.',
    })]),
  };
}

function editPermission(app, p) {
  const [name, rules, members] = [text({ required: true, value: p.name }), linesInput(p.rules), linesInput(p.members, { rows: 2 })];
  changeDialog(app, {
    title: p.name ? `Edit the permissions of ${p.name}` : 'Set permissions', label: 'Save',
    fields: [!p.name && field('For', name, 'One of user:NAME, user:*, group:NAME, anonymous or pattern.'), field('Rules', rules, rulesHelp),
      (!p.name || p.name.startsWith('group:')) && field('Members', members, 'For a group: one user name per line.')],
    command: () => name.value && cli('acl set', [name.value, ...rules.lines()], { member: members.lines() }),
    send: () => saveConfirmed('PUT', path('permissions', name.value), versionOf(p), {
      rules: rules.lines(), members: members.lines(),
    }),
    done: () => `Saved the permissions of ${name.value}.`,
  });
}

const limits = Object.entries({
  connections: 'Connections', queues: 'Queues', subscriptions: 'Subscriptions', retained_size: 'Retained size', publish_rate: 'Publish rate (/s)', fanout: 'Fan-out',
});

function quotasTab(app) {
  return {
    nothing: 'No quotas.',
    about: 'The name * holds the defaults for all users.',
    columns: ['User', ...limits.map(([, label]) => `#${label}`)],
    cells: (q) => [q.name, ...limits.map(([key]) => (parseInt(q[key], 10) === 0 ? 'unlimited' : q[key] ?? 'default'))],
    tools: [['Set a quota', () => editQuota(app, {})]],
    actions: (q) => (readOnly(app, q.source) ? [] : [['Edit', () => editQuota(app, q)], removal(app, q, {
      what: `the quota of ${q.name}`, endpoint: path('quotas', q.name), command: cli('user quota rm', [q.name]), about: 'The defaults will apply.',
    })]),
  };
}

function editQuota(app, q) {
  const name = text({ required: true, value: q.name });
  const inputs = limits.map(([key, label]) => ({ key, label, input: text({ value: q[key], ...(key === 'retained_size' ? { placeholder: 'Such as 64MiB' } : { type: 'number', min: 0 }) }) }));
  const given = () => inputs.filter(({ input }) => input.value).map(({ key, input }) => [key, input.type === 'number' ? Number(input.value) : input.value]);
  changeDialog(app, {
    title: q.name ? `Edit the quota of ${q.name}` : 'Set a quota', label: 'Save', about: 'An empty field means the default, and 0 means unlimited.',
    fields: [!q.name && field('User', name, 'A user name or *.'), el('div', { class: 'grid narrow' }, inputs.map(({ label, input }) => field(label, input)))],
    command: () => name.value && cli('user quota set', [name.value], Object.fromEntries(inputs.map(({ key, input }) => [key.replace('_', '-'), input.value || (key in q && 'default')]))),
    send: () => saveConfirmed('PUT', path('quotas', name.value), versionOf(q), Object.fromEntries(given())),
    done: () => `Saved the quota of ${name.value}.`,
  });
}
