// The addresses at which clients reach this node and its queues.

import { el, fill } from './dom.js';
import { row, table } from './components.js';

// ActiveMQ's client and AMQP addresses trim a name, and read lists, options, wildcards and kinds of destination from it.
const special = /[,?*>]|:\/\/|^\s|\s$/;

// Each protocol has its URL schemes with and without TLS, and its spelling of a queue's name, which is false if it has none.
const protocols = [
  { name: 'SQS', key: 'sqs', tls: 'https', plain: 'http' },
  { name: 'MQTT', key: 'mqtt', tls: 'mqtts', plain: 'mqtt', path: '/mqtt', spell: (q) => !/[+#]/.test(q) && `$queue/${q}` },
  // The broker decodes percent escapes after /amq/queue/.
  { name: 'STOMP', key: 'stomp', tls: 'stomp+ssl', plain: 'stomp', path: '/ws', spell: (q) => (/^[\w.-]+$/.test(q) ? `/queue/${q}` : `/amq/queue/${encodeURIComponent(q)}`) },
  { name: 'OpenWire', key: 'openwire', tls: 'ssl', plain: 'tcp', spell: (q) => !special.test(q) && !q.startsWith('ID:') && q },
  { name: 'AMQP 1.0', key: 'amqp', tls: 'amqps', plain: 'amqp', spell: (q) => !special.test(q) && `queue://${q}` },
];

export const loopback = (host) => /^((.+\.)?localhost|127(\.\d+){3}|\[::1\])$/.test(host);

// endpoints returns a protocol's URLs, those with TLS first. A wildcard host, such as 0.0.0.0, is replaced by the host
// that the browser used. A reader on another machine gets loopback addresses only if there are no others.
function endpoints(node, p) {
  const all = [['_tls', p.tls], ['_ws_tls', 'wss', p.path], ['', p.plain], ['_ws', 'ws', p.path]].flatMap(([suffix, scheme, path = '']) => {
    const [, host, port] = node.listeners?.[p.key + suffix]?.match(/^(.*):(\d+)$/) ?? [];
    return port ? [{ url: `${scheme}://${['', '0.0.0.0', '[::]'].includes(host) ? location.hostname : host}:${port}${path}`, local: loopback(host) }] : [];
  });
  const base = node[p.key]?.url_base;
  if (base && all.length) all.splice(0, all.length, { url: base, local: loopback(new URL(base).hostname) });
  const usable = all.filter((e) => !e.local || loopback(location.hostname));
  return { urls: (usable.length ? usable : all).map((e) => e.url), unreachable: !usable.length };
}

// addresses returns the URLs of each enabled protocol, and the names by which its clients know the queue.
export function addresses(node, queue) {
  return protocols.map((p) => ({ ...p, ...endpoints(node, p) })).filter((p) => p.urls.length).map(({ name, urls, unreachable, spell }) => ({
    name, urls, unreachable,
    names: spell ? [spell(queue)].filter(Boolean) : [`${urls[0]}/${node.sqs.account}/${encodeURIComponent(queue)}`, node.sqs.arn_prefix + queue],
  }));
}

// addressTable shows how to connect with each protocol. The queue is optional.
export function addressTable(node, queue = '') {
  const columns = ['Protocol', 'Address', ...(queue ? ['Queue'] : [])];
  const list = table('Addresses', columns);
  const values = (all) => all.map((value) => el('code', {}, value));
  const rows = addresses(node, queue);
  fill(list.body, rows.map((p) => row([
    p.name, [values(p.urls), p.unreachable && el('small', {}, 'Only from the broker\'s machine')],
    p.names.length ? values(p.names) : 'This protocol cannot express the queue\'s name.',
  ].slice(0, columns.length), columns).node));
  const sqs = rows.some((p) => p.name === 'SQS');
  return el('div', { class: 'addresses' }, list.node, el('p', { class: 'about' },
    sqs && `SQS clients use the region ${node.sqs.region} and ${node.sqs.signed ? 'an access key' : 'any credentials'}. `,
    node.users && `${sqs ? 'Other clients' : 'Clients'} log in as a user. `,
    'A proxy or container may publish other addresses.'));
}
