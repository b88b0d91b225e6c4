// Example client commands that use this node's addresses.

import { el } from './dom.js';
import { code } from './components.js';
import { cli, shell } from './format.js';

// snippets renders example commands for the CLI and each enabled protocol. With create=true, the examples start by
// creating the queue.
export const snippets = (node, queue, create = false) => el('div', { class: 'snippets' },
  examples(node, queue, create).map((s) => el('section', {}, el('h3', {}, s.name), code(lines(s.text), s.name).node)));

// examples returns the name and text of each example. Any client can choose a queue's name, so each example escapes it
// for the program that reads it. If that program cannot address the queue, the example is left out.
export function examples(node, queue, create) {
  const at = node.listeners ?? {};
  const all = [{ name: 'Command line', text: broker(queue, create) }];
  if (at.sqs && (!create || /^[\w-]{1,80}(\.fifo)?$/.test(queue))) all.push({ name: 'SQS', text: sqs(node, queue, create) });
  if (at.stomp) all.push({ name: 'STOMP', text: stomp(node, queue) });
  if (at.mqtt && !/[+#]/.test(queue)) all.push({ name: 'MQTT', text: mqtt(node, queue) });
  // ActiveMQ's client trims a name, and reads lists, options, wildcards and other kinds of destination from it.
  if (at.openwire && !/[,?*>]|:\/\/|^ID:|^\s|\s$/.test(queue)) all.push({ name: 'JMS (OpenWire)', text: jms(node, queue) });
  // An AMQP address can also hold a list, options or wildcards.
  if (at.amqp && !/[,?*>]|:\/\/|^\s|\s$/.test(queue)) all.push({ name: 'AMQP (Python)', text: amqp(node, queue) });
  return all;
}

// lines wraps each line in a span, which gives long commands a hanging indent.
const lines = (text) => text.split('\n').map((line, i, all) => el('span', { class: 'line' }, line, i < all.length - 1 && '\n'));

const broker = (queue, create) => [
  create && cli('queue create', [queue]),
  cli('pub', [queue, 'hello'], queue.endsWith('.fifo') ? { group: 'a', 'dedup-id': '1' } : {}),
  cli('receive', [queue], { count: 1 }),
].filter(Boolean).join('\n');

function sqs(node, queue, create) {
  const { url_base: base, account, region, signed } = node.sqs;
  const endpoint = base || `http://${clientAddress(node.listeners.sqs)}`;
  const url = shell(`${endpoint}/${account}/${encodeURIComponent(queue)}`);
  const key = signed ? 'KEY' : 'x';
  const fifo = queue.endsWith('.fifo');
  return [
    `alias sqs='aws --endpoint-url ${endpoint} sqs'`,
    `export AWS_ACCESS_KEY_ID=${key} AWS_SECRET_ACCESS_KEY=${signed ? 'SECRET' : 'x'} AWS_DEFAULT_REGION=${region}`,
    create && `sqs create-queue --queue-name${queue.startsWith('-') ? '=' : ' '}${queue}${fifo ? ' --attributes FifoQueue=true' : ''}`,
    `sqs send-message --queue-url ${url} --message-body hello${fifo ? ' --message-group-id a --message-deduplication-id 1' : ''}`,
    `sqs receive-message --queue-url ${url}`,
  ].filter(Boolean).join('\n');
}

function stomp(node, queue) {
  const [host, port] = parts(node.listeners.stomp);
  const user = node.users ? ' -U USER -W PASSWORD' : '';
  // stomp.py splits its input at spaces and line breaks. The broker decodes percent escapes after /amq/queue/.
  const escaped = encodeURIComponent(queue);
  return `echo ${shell(`send ${escaped === queue && !queue.includes('*') ? '' : '/amq'}/queue/${escaped} hello`)} | python3 -m stomp -H ${host} -P ${port}${user} -F /dev/stdin`;
}

// MQTT clients can publish only to topics, so the example first binds the queue to a topic.
function mqtt(node, queue) {
  const [host, port] = parts(node.listeners.mqtt);
  const user = node.users ? ' -u USER -P PASSWORD' : '';
  return [
    cli('topic bind', ['devices/+/up', queue]),
    `mosquitto_pub -h ${host} -p ${port}${user} -q 1 -t devices/7/up -m hello`,
    `mosquitto_sub -h ${host} -p ${port}${user} -q 1 -t ${shell(`$queue/${queue}`)} -C 1`,
  ].join('\n');
}

function jms(node, queue) {
  return [
    `var factory = new ActiveMQConnectionFactory("tcp://${clientAddress(node.listeners.openwire)}");`,
    `var connection = factory.createConnection(${node.users ? '"USER", "PASSWORD"' : ''});`,
    'var session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);',
    `session.createProducer(session.createQueue(${JSON.stringify(queue)})).send(session.createTextMessage("hello"));`,
  ].join('\n');
}

function amqp(node, queue) {
  return [
    'from proton import Message',
    'from proton.utils import BlockingConnection',
    `connection = BlockingConnection("amqp://${clientAddress(node.listeners.amqp)}"${node.users ? ', user="USER", password="PASSWORD"' : ''})`,
    `connection.create_sender(${JSON.stringify(`queue://${queue}`)}).send(Message(body="hello", durable=True))`,
    'connection.close()',
  ].join('\n');
}

// clientAddress turns a listen address into one that clients can dial. A wildcard host, such as 0.0.0.0, is replaced by
// the host name that the browser used.
const clientAddress = (address) => parts(address).join(':');

function parts(address) {
  const at = address.lastIndexOf(':');
  const host = address.slice(0, at);
  return [['', '0.0.0.0', '[::]'].includes(host) ? location.hostname : host, address.slice(at + 1)];
}
