// Drives the SNS frontend with an unmodified @aws-sdk/client-sns. Both clients find the broker through AWS_ENDPOINT_URL.
import assert from "node:assert/strict";
import { X509Certificate, verify } from "node:crypto";
import { on, once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { InvalidParameterException, NotFoundException, SNS, paginateListSubscriptionsByTopic } from "@aws-sdk/client-sns";
import { SQS } from "@aws-sdk/client-sqs";

const sns = new SNS({ maxAttempts: 1 });
const sqs = new SQS({ maxAttempts: 1 });

// subscribeQueue returns a function that receives the messages of a new queue.
async function subscribeQueue(TopicArn, QueueName, Attributes) {
  const { QueueUrl } = await sqs.createQueue({ QueueName, Attributes: QueueName.endsWith(".fifo") ? { FifoQueue: "true" } : {} });
  const Endpoint = (await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["QueueArn"] })).Attributes.QueueArn;
  await sns.subscribe({ TopicArn, Protocol: "sqs", Endpoint, Attributes });
  return async () => (await sqs.receiveMessage({ QueueUrl, MaxNumberOfMessages: 10, MessageAttributeNames: ["All"] })).Messages ?? [];
}

async function checkSignature(m) {
  const certificate = new X509Certificate(await (await fetch(m.SigningCertURL)).text());
  const names = ["Message", "MessageId", "Subject", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type"];
  const signed = names.filter((name) => name in m).map((name) => `${name}\n${m[name]}\n`).join("");
  const algorithm = { 1: "sha1", 2: "sha256" }[m.SignatureVersion];
  assert.ok(verify(algorithm, Buffer.from(signed), certificate.publicKey, Buffer.from(m.Signature, "base64")), `signature of ${m.Type}`);
}

async function queues() {
  const { TopicArn } = await sns.createTopic({ Name: "orders", Attributes: { DisplayName: "A & <B>" } });
  const wrapped = await subscribeQueue(TopicArn, "wrapped");
  const raw = await subscribeQueue(TopicArn, "raw", { RawMessageDelivery: "true", FilterPolicy: '{"tags": ["new"]}' });
  const { Attributes } = await sns.getTopicAttributes({ TopicArn });
  assert.deepEqual([Attributes.DisplayName, Attributes.SubscriptionsConfirmed], ["A & <B>", "2"]);
  const listed = [];
  for await (const page of paginateListSubscriptionsByTopic({ client: sns }, { TopicArn })) listed.push(...page.Subscriptions);
  assert.deepEqual(listed.map((s) => s.Endpoint.split(":").pop()).sort(), ["raw", "wrapped"]);

  const Message = "Zürich 😀 a+b=c&d";
  const MessageAttributes = {
    tags: { DataType: "String.Array", StringValue: '["new", "gift"]' },
    blob: { DataType: "Binary", BinaryValue: Uint8Array.of(0, 255) },
  };
  const { MessageId } = await sns.publish({ TopicArn, Message, Subject: "New order", MessageAttributes });
  const envelope = JSON.parse((await wrapped())[0].Body);
  assert.deepEqual([envelope.MessageId, envelope.Message, envelope.Subject], [MessageId, Message, "New order"]);
  await checkSignature(envelope);
  await sns.publish({ TopicArn, Message: "filtered out" });
  assert.deepEqual((await raw()).map((m) => [m.Body, m.MessageAttributes]), [[Message, MessageAttributes]]);

  await assert.rejects(sns.publish({ TopicArn, Message: "" }), InvalidParameterException);
  await sns.deleteTopic({ TopicArn });
  await assert.rejects(sns.getTopicAttributes({ TopicArn }), NotFoundException);
}

async function fifoBatch() {
  const { TopicArn } = await sns.createTopic({ Name: "ledger.fifo", Attributes: { FifoTopic: "true" } });
  const receive = await subscribeQueue(TopicArn, "ledger.fifo", { RawMessageDelivery: "true" });
  const entries = [..."abac"].map((id, i) => ({ Id: `e${i}`, Message: id, MessageGroupId: "g", MessageDeduplicationId: id }));
  const { Successful, Failed } = await sns.publishBatch({ TopicArn, PublishBatchRequestEntries: entries });
  assert.deepEqual([Successful.map((e) => e.Id), Failed], [entries.map((e) => e.Id), []]);
  assert.deepEqual((await receive()).map((m) => m.Body), [..."abc"]);
}

async function httpEndpoint() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const requests = on(server, "request", { signal: AbortSignal.timeout(120_000) });
  async function next(type) {
    const [request, response] = (await requests.next()).value;
    const m = JSON.parse(await text(request));
    response.end();
    assert.deepEqual([m.Type, request.headers["x-amz-sns-message-type"]], [type, type]);
    await checkSignature(m);
    return m;
  }
  const { TopicArn } = await sns.createTopic({ Name: "webhooks", Attributes: { SignatureVersion: "2" } });
  const pending = await sns.subscribe({ TopicArn, Protocol: "http", Endpoint: `http://127.0.0.1:${server.address().port}/` });
  assert.equal(pending.SubscriptionArn, "pending confirmation");
  await sns.confirmSubscription({ TopicArn, Token: (await next("SubscriptionConfirmation")).Token });
  await sns.publish({ TopicArn, Message: "hello" });
  const m = await next("Notification");
  assert.equal(m.Message, "hello");
  assert.equal((await fetch(m.UnsubscribeURL)).status, 200);
  await next("UnsubscribeConfirmation");
  server.close();
}

for (const test of [queues, fifoBatch, httpEndpoint]) {
  await test();
  console.log("ok", test.name);
}
process.exit(0);
