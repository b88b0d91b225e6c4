// Tests the broker with rhea. The argument is the broker's HOST:PORT.
import assert from 'node:assert/strict';
import { on, once } from 'node:events';
import rhea from 'rhea';

setTimeout(() => assert.fail('timed out'), 120_000).unref();
const [host, port] = process.argv[2].split(':');
const connection = rhea.connect({ host, port, reconnect: false });

async function send(address, ...messages) {
  const sender = connection.open_sender({ target: { address } });
  await once(sender, 'sendable');
  for (const message of messages) {
    sender.send(message);
    await once(sender, 'accepted');
  }
  sender.close();
}

// Opens a receiver, and adds a method that returns its next message.
async function receiver(options) {
  const link = connection.open_receiver(options);
  const events = on(link, 'message');
  link.take = async () => (await events.next()).value[0].message;
  await once(link, 'receiver_open');
  return link;
}

// Types.
const properties = { text: 'é', flag: true, negative: -3, real: 1.5, when: new Date(1e12), bytes: Buffer.from([0, 255]) };
const types = await receiver('types');
for (const body of ['text', Buffer.alloc(1 << 20, 255), { list: [1, 'a', { nested: null }] }]) {
  await send('types', { body, application_properties: properties, durable: true });
  const message = await types.take();
  assert.deepEqual([message.body, message.application_properties, message.durable], [body, properties, true]);
}

// A selector on a topic with a wildcard.
const large = await receiver({ source: { address: 'topic://prices.*', filter: rhea.filter.selector('n > 5') } });
await send('topic://prices.eu', ...[1, 9].map((n) => ({ body: n, application_properties: { n } })));
assert.equal((await large.take()).body, 9);

// Request and reply, through the anonymous relay.
const replies = await receiver({ source: { dynamic: true } });
await send('requests', { body: 'ping', message_id: 7, reply_to: replies.source.address });
const request = await (await receiver('requests')).take();
await send(undefined, { body: 'pong', to: request.reply_to, correlation_id: request.message_id });
const reply = await replies.take();
assert.deepEqual([reply.body, reply.correlation_id], ['pong', 7]);

// A drain delivers the backlog and uses up the remaining credit.
await send('drain', { body: 'a' }, { body: 'b' });
const drained = await receiver({ source: 'drain', credit_window: 0 });
drained.add_credit(10);
drained.drain_credit();
await once(drained, 'receiver_drained');
assert.deepEqual([(await drained.take()).body, (await drained.take()).body, drained.credit], ['a', 'b', 0]);

connection.close();
await once(connection, 'connection_close');
