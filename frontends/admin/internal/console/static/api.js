// Client for the admin API of the node that served this page.

const base = new URL('../', document.baseURI);
const readTimeout = 15_000;
let skew = 0; // broker clock minus browser clock, in milliseconds

// identity is the latest response of GET /login. It is empty until that has loaded.
export const identity = {};

// canReadMessages reports whether the user's role gives access to messages.
export const canReadMessages = () => identity.role !== 'monitor';

// APIError is an error response from the API.
export class APIError extends Error {
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

// now returns the broker's current time, so that clock skew does not distort message ages.
export const now = () => Date.now() + skew;

// path escapes and joins URL path segments. Names may contain any character.
export const path = (...parts) => parts.map(encodeURIComponent).join('/');

// apiURL returns the URL of an endpoint. A path cannot hold the names ".", ".." and "/", so they move to the query.
function apiURL(endpoint) {
  const [, kind, name, rest = ''] = endpoint.match(/^([^/?]+)\/(\.\.?|%2F)([/?].*)?$/) ?? [];
  const url = new URL(`api/v1/${name ? `${kind}/-${rest}` : endpoint}`, base);
  if (name) url.searchParams.set('path_name', decodeURIComponent(name));
  return url;
}

// queryString encodes the parameters that are not empty. An array repeats its parameter.
export function queryString(query) {
  const given = Object.entries(query).flatMap(([k, v]) => [v].flat().map((one) => [k, one])).filter(([, v]) => v !== '' && v !== undefined && v !== null);
  return given.length ? `?${new URLSearchParams(given)}` : '';
}

// get fetches an endpoint under api/v1.
export const get = (endpoint, query = {}, signal = undefined, wait = readTimeout) => send('GET', endpoint + queryString(query), undefined, signal, wait);

// request sends an API request that changes the broker's state. The timeout is long enough for slow operations such as
// backups. The body is sent as JSON, unless it is a Blob.
export const request = (method, endpoint, body) => send(method, endpoint, body, undefined, 11 * 60_000);

// saveIf is like request, but fails unless the resource still has the version that the user has seen. Version 0 means
// that it must not exist. Without a version, there is no condition.
export async function saveIf(method, endpoint, version, body) {
  const condition = version === undefined ? '' : `${endpoint.includes('?') ? '&' : '?'}if_version=${version}`;
  try {
    return await request(method, endpoint + condition, body);
  } catch (error) {
    if (error.code === 'definition_exists') {
      error.message = `Nothing was saved: ${error.message}. To change it, cancel and edit that entry.`;
    } else if (error.code === 'definition_changed') {
      error.message = 'Nothing was done, because someone else has changed or removed this entry. '
        + 'Cancel, and look at its current version.';
    }
    throw error;
  }
}

// ready returns the results of the readiness checks.
export async function ready(signal) {
  const response = await fetch(new URL('readyz?verbose', base), { signal: withTimeout(signal, readTimeout), cache: 'no-store' });
  const checks = [...(await response.text()).matchAll(/^\[([+-])\] ([^:\n]+): (.*)$/gm)];
  return { ok: response.ok, checks: checks.map(([, sign, name, detail]) => ({ ok: sign === '+', name, detail })) };
}

async function send(method, endpoint, body, signal, wait) {
  const response = await fetch(apiURL(endpoint), {
    method,
    cache: 'no-store',
    signal: withTimeout(signal, wait),
    // Send the CSRF header even before login, to keep the browser's own login dialog from opening. When the header is
    // present, the broker sends 401 responses in a form that does not trigger the dialog.
    headers: { 'X-CSRF-Token': identity.csrf_token ?? 'none', ...(body !== undefined && { 'Content-Type': body instanceof Blob ? body.type : 'application/json' }) },
    body: body === undefined || body instanceof Blob ? body : JSON.stringify(body),
  });
  const date = Date.parse(response.headers.get('Date') ?? '');
  // Ignore small differences: the Date header has one-second resolution and includes network latency.
  if (date && Math.abs(date - Date.now()) > 2000) skew = date - Date.now();
  else if (date) skew = 0;
  const text = await response.text();
  if (response.ok) return text ? JSON.parse(text) : null;
  throw responseError(response, text);
}

// download sends a request whose response is a file. It has no timeout, because the file can be large.
export async function download(endpoint, signal) {
  const response = await fetch(apiURL(endpoint), { method: 'POST', signal, headers: { 'X-CSRF-Token': identity.csrf_token ?? 'none' } });
  if (!response.ok) throw responseError(response, await response.text());
  return { blob: await response.blob(), headers: response.headers };
}

// lines opens a streaming response, and returns an iterator over its JSON lines. The broker sends heartbeats, so a long
// silence ends the iteration with an error.
export async function lines(endpoint, query, signal) {
  const silent = new AbortController();
  const withIdleTimeout = (promise) => {
    const timer = setTimeout(() => silent.abort(), readTimeout);
    return promise.finally(() => clearTimeout(timer));
  };
  const response = await withIdleTimeout(fetch(apiURL(`${endpoint}?${new URLSearchParams(query)}`), {
    cache: 'no-store', signal: AbortSignal.any([signal, silent.signal]), headers: { 'X-CSRF-Token': identity.csrf_token ?? 'none' },
  }));
  if (!response.ok) throw responseError(response, await response.text());
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  return (async function* read() {
    for (let rest = ''; ;) {
      const { value, done } = await withIdleTimeout(reader.read());
      if (done) return;
      const parts = value.split('\n');
      parts[0] = rest + parts[0];
      rest = parts.pop();
      for (const line of parts) yield JSON.parse(line);
    }
  }());
}

function responseError(response, text) {
  let error = {};
  try {
    ({ error } = JSON.parse(text));
  } catch {
    // The response is not JSON, so it probably came from a reverse proxy.
  }
  return new APIError(response.status, error.code ?? '', error.message ?? `HTTP ${response.status} ${response.statusText}`);
}

const withTimeout = (signal, wait) => AbortSignal.any([AbortSignal.timeout(wait), ...(signal ? [signal] : [])]);
