// Checks that sqs-consumer keeps polling after the broker restarts.
import { SQS } from "@aws-sdk/client-sqs";
import { Consumer } from "sqs-consumer";
import { interrupt } from "./interrupt.mjs";

const sqs = new SQS();
const { QueueUrl } = await sqs.createQueue({ QueueName: "jobs" });
const consumer = Consumer.create({ queueUrl: QueueUrl, handleMessage: async (m) => m });
consumer.on("error", (e) => console.log(e.message));
consumer.start();

async function roundTrip(MessageBody) {
  const processed = new Promise((resolve) => consumer.on("message_processed", (m) => m.Body === MessageBody && resolve()));
  await sqs.sendMessage({ QueueUrl, MessageBody });
  await processed;
}

await roundTrip("before");
await interrupt();
await roundTrip("after");
process.exit(0);
