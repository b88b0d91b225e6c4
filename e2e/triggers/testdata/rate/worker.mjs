// Polls with sqs-consumer for batches of 10, and reports each batch to the URL of the test's function, which does the work.
import { SQSClient } from "@aws-sdk/client-sqs";
import { Consumer } from "sqs-consumer";

const [queueUrl, functionUrl] = process.argv.slice(2);
const consumer = Consumer.create({
  queueUrl,
  sqs: new SQSClient({ endpoint: process.env.SQS_ENDPOINT }),
  batchSize: 10,
  attributeNames: ["All"],
  handleMessageBatch: async (messages) => {
    const response = await fetch(functionUrl, { method: "POST", body: JSON.stringify({ Records: messages }) });
    await response.text();
    return messages;
  },
});
consumer.on("error", (error) => console.error(error));
consumer.start();
