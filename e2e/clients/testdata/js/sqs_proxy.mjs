// Uses the SDK through a proxy that ends TLS, before and after a failover.
import assert from "node:assert/strict";
import { SQS } from "@aws-sdk/client-sqs";
import { interrupt } from "./interrupt.mjs";

const sqs = new SQS(); // with its endpoint in the environment, the SDK sends to the queue's URL
const { QueueUrl } = await sqs.createQueue({ QueueName: "jobs" });
assert.equal(QueueUrl, `${process.env.SQS_ENDPOINT}/000000000000/jobs`);

async function consume(body) {
  const { Messages: [m] } = await sqs.receiveMessage({ QueueUrl, WaitTimeSeconds: 20 });
  assert.ok(m.Body === body, "wrong body");
  await sqs.deleteMessage({ QueueUrl, ReceiptHandle: m.ReceiptHandle });
}

// The failover breaks long polls on both brokers, which must not make the proxy give up on both.
const idle = await sqs.createQueue({ QueueName: "idle" });
for (let i = 0; i < 4; i++) {
  sqs.receiveMessage({ QueueUrl: idle.QueueUrl, WaitTimeSeconds: 20 }).catch(() => {});
}
const largest = '"'.repeat(1 << 20);
await sqs.sendMessage({ QueueUrl, MessageBody: largest });

await interrupt();
await consume(largest);
for (let i = 0; i < 20; i++) {
  await sqs.sendMessage({ QueueUrl, MessageBody: String(i) });
  await consume(String(i));
}
process.exit(0);
