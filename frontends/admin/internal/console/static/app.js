// Routing and the polling loop.
//
// A page is a function that takes the URL's path segments and returns:
//   - title: the page's title. It is also the heading, unless the page is a tab of a section.
//   - node: the page's DOM node.
//   - poll(signal): fetches data and updates the node. The signal is aborted when the user leaves the page.

import { APIError, get, identity } from './api.js';
import { el, fill, setText } from './dom.js';
import { reason } from './components.js';
import { clearNotice, closeDialogs, failureNotice } from './dialog.js';
import { backupsPage } from './backupspage.js';
import { bridgesPage } from './bridgespage.js';
import { connectionsPage, sessionsPage } from './clientspage.js';
import { clusterPage } from './clusterpage.js';
import { otherConsoles } from './consoles.js';
import { deadLettersPage } from './deadletterspage.js';
import { definitionsPage } from './definitionspage.js';
import { finishSingleSignOn, identify, loginPage } from './loginpage.js';
import { navigation } from './navigation.js';
import { overviewPage } from './overviewpage.js';
import { policiesPage } from './policiespage.js';
import { queuePage } from './queuepage.js';
import { queuesPage } from './queuespage.js';
import { schedulesPage } from './schedulespage.js';
import { hasSecrets } from './secrets.js';
import { shardsPage } from './shardspage.js';
import { snsPage } from './snspage.js';
import { topicsPage } from './topicspage.js';
import { keepTraceOf } from './trace.js';
import { usersPage } from './userspage.js';

const pollInterval = 2000; // milliseconds
// Polls pause for longer if they are slow or fail, but not for much longer: that is when an operator is watching.
const maxPollInterval = 4000;
const overdueAfter = 4000; // milliseconds after which the page says that it is waiting for a poll
const describeInterval = 30_000; // nodes can join, and a load balancer can switch to another node
const renderDelay = 400; // milliseconds to keep showing the previous page while the next one loads

const pages = [
  { at: '', open: overviewPage },
  { at: 'queues', open: ([queue, part], query, app) => (queue ? queuePage(queue, part, query, app) : queuesPage(query, app)) },
  { at: 'dead-letters', open: (_, query, app) => deadLettersPage(query, app) },
  { at: 'topics', open: topicsPage },
  { at: 'sns', open: snsPage },
  { at: 'policies', open: policiesPage },
  { at: 'schedules', open: schedulesPage },
  { at: 'connections', open: connectionsPage },
  { at: 'sessions', open: sessionsPage },
  { at: 'users', open: usersPage },
  { at: 'definitions', open: definitionsPage },
  { at: 'bridges', open: bridgesPage },
  { at: 'cluster', open: clusterPage },
  { at: 'shards', open: shardsPage },
  { at: 'backups', open: backupsPage },
];

const main = document.getElementById('main');
const link = document.getElementById('link');
const since = el('span');
const elsewhere = otherConsoles();
fill(link, since, elsewhere.node);
// node is the response of GET /node, and is empty until that has loaded. In a cluster, "cluster" is the latest response
// of GET /cluster. The Cluster page adds "sharded".
const node = {};
let describedAt = -Infinity;
let open = { end: new AbortController() };
let loggedOut = false; // if true, the login page is shown instead of the requested page
let due = false; // set by wake() to skip the next pause; cleared when a poll starts
let cancelPause = () => {};
const wake = () => { due = true; cancelPause(); };

// show opens the page for the current URL fragment.
function show() {
  const [where, query] = location.hash.replace(/^#\/?/, '').split('?');
  let parts;
  try {
    parts = where.split('/').map(decodeURIComponent);
  } catch {
    parts = ['?']; // the URL has invalid percent-encoding, so show "Page not found"
  }
  const page = pages.find((p) => p.at === parts[0]);
  open.end.abort();
  open = { end: new AbortController() };
  clearNotice();
  closeDialogs();
  keepTraceOf(!loggedOut && parts[0] === 'queues' ? parts[1] : undefined);
  if (loggedOut) Object.assign(open, loginPage(afterLogin));
  else if (page) Object.assign(open, page.open(parts.slice(1), new URLSearchParams(query), { node, refresh: wake }));
  else Object.assign(open, { title: 'Page not found', node: el('p', {}, 'This page does not exist. ', el('a', { href: '#/' }, 'Go to the overview')) });
  document.title = `${open.title} – LeaseMQ`;
  open.errorBanner = el('p', { class: 'problem', role: 'alert', hidden: true });
  open.navigation = navigation(loggedOut ? '' : parts.join('/'), node);
  open.navigation.update();
  open.node.hidden = !!open.poll; // avoid showing empty tables before the data has loaded
  if (open.poll) setTimeout(draw, renderDelay, open);
  else draw(open);
  wake();
}

// afterLogin starts the console again. A reload would lose the secrets that are on the screen.
function afterLogin() {
  if (!hasSecrets()) {
    location.reload();
    return;
  }
  for (const key of Object.keys(identity)) delete identity[key];
  loggedOut = false;
  show();
  loop();
}

// draw shows a page in place of the previous one. To avoid flicker, it is called only once the new page has loaded its
// data or renderDelay has passed.
function draw(page) {
  if (page !== open || page.errorBanner.isConnected) return;
  const first = !main.querySelector('h1');
  fill(main, el('h1', {}, page.navigation.heading ?? page.title), page.navigation.tabs, page.errorBanner, page.node);
  if (first) return;
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
}

// loop polls the current page while the browser tab is visible.
async function loop() {
  let offlineSince = null; // time of the first connection failure, or null if connected
  for (let wait = pollInterval; ;) {
    const page = open;
    due = false;
    const began = performance.now();
    const overdue = setTimeout(showOverdue, overdueAfter, new Date());
    try {
      // If authentication is on, reload the user's identity on every poll. The user's role can change at any time, and a
      // login in another browser tab replaces the CSRF token.
      if (identity.user !== '' && await identify(page.end.signal) && identity.user) {
        show();
        continue;
      }
      const switched = node.cluster && node.cluster.node !== node.name; // by a load balancer
      if (offlineSince || switched || began - describedAt > describeInterval) await describe(page.end.signal);
      if (page.poll) await page.poll(page.end.signal);
      else await get('node', {}, page.end.signal); // notices a lost connection or a new need to log in
      offlineSince = null;
      page.errorBanner.hidden = true;
      page.node.hidden = false;
    } catch (err) {
      if (page !== open) continue; // the user navigated away
      if (err.status === 401 || (err.code === 'forbidden' && !identity.role)) {
        loggedOut = link.hidden = true;
        document.body.dataset.role = 'none';
        show();
        if (err.status === 403) failureNotice(err); // the user has a valid client certificate but no admin role
        return; // stop polling until afterLogin
      }
      if (isOffline(err)) {
        offlineSince ??= new Date();
      } else if (err instanceof APIError) {
        offlineSince = null;
        page.errorBanner.hidden = false;
        setText(page.errorBanner, reason(err));
        // Status 404 means that the page's queue or other resource does not exist, so hide the
        // page. Status 400 means invalid input, so show the page to let the user correct it.
        if (err.status === 404) page.node.hidden = true;
        if (err.status === 400) page.node.hidden = false;
      } else {
        console.error(err);
      }
    } finally {
      clearTimeout(overdue);
    }
    open.navigation.update();
    draw(page);
    link.hidden = !offlineSince;
    if (offlineSince) {
      const stale = page.node.hidden ? '' : ' The data shown may be out of date.';
      setText(since, `Not connected since ${offlineSince.toLocaleTimeString('sv')}.${stale}`);
      elsewhere.update(node.cluster);
    }
    const took = performance.now() - began;
    wait = Math.min(maxPollInterval, offlineSince ? wait * 1.5 : Math.max(pollInterval, took));
    if (page === open) await pause(wait);
    while (document.hidden) {
      due = false;
      await pause(maxPollInterval);
    }
  }
}

// showOverdue warns that a poll which began at the given time has no response yet.
function showOverdue(began) {
  if (!link.hidden) return;
  link.hidden = false;
  setText(since, `Waiting for the broker since ${began.toLocaleTimeString('sv')}. The data shown may be out of date.`);
  elsewhere.update(node.cluster);
}

// isOffline reports whether an error means that the node did not respond, to the browser or to a reverse proxy.
function isOffline(err) {
  if (err instanceof APIError) return !err.code && [502, 503, 504].includes(err.status);
  return err instanceof TypeError || err.name === 'TimeoutError';
}

// pause sleeps for the given number of milliseconds, or until wake() is called.
async function pause(wait) {
  if (due) return;
  await new Promise((resolve) => {
    const timer = setTimeout(resolve, wait);
    cancelPause = () => { clearTimeout(timer); resolve(); };
  });
}

async function describe(signal) {
  Object.assign(node, await get('node', {}, signal));
  describedAt = performance.now();
  // The other nodes must be known before this one fails. The page does not wait, because a dead node delays the status.
  if (node.ack) get('cluster').then((cluster) => { node.cluster = cluster; }, () => { describedAt = -Infinity; });
  document.body.classList.toggle('clustered', !!node.ack);
  setText(document.getElementById('node'), [node.name, node.version].filter(Boolean).join(' · '));
  open.navigation.update();
}

addEventListener('hashchange', show);
// Leaving the console would lose a generated secret or the result of a sent change, so the browser asks first. A login
// reloads the page itself.
addEventListener('beforeunload', (e) => {
  if (hasSecrets() || document.querySelector('dialog[closedby], main form[aria-busy="true"]:not(.login *)')) e.preventDefault();
});
document.querySelector('.skip').addEventListener('click', (e) => {
  e.preventDefault(); // the fragment would be taken for a page
  main.focus();
});
document.addEventListener('visibilitychange', wake);
document.addEventListener('keydown', (e) => {
  const typing = e.target.closest?.('input, textarea, select, dialog');
  const filter = document.querySelector('[data-filter]');
  if (e.key === '/' && !typing && !e.ctrlKey && !e.metaKey && filter) {
    e.preventDefault();
    filter.focus();
    filter.select();
  }
});

finishSingleSignOn();
show();
loop();
