// Idle clients for stompjs and MQTT.js. See idle_test.go for the arguments, input and output.
import { createInterface } from "node:readline";
import { Client } from "@stomp/stompjs";
import mqtt from "mqtt";
import WebSocket from "ws";

globalThis.WebSocket = WebSocket;
const [library, address, queue] = process.argv.slice(2);

function startStomp() {
  const [consumer, publisher] = [1, 2].map(() => new Client({ brokerURL: `ws://${address}/` }));
  consumer.onConnect = () => consumer.subscribe(`/queue/${queue}`, (message) => console.log(message.body));
  consumer.activate();
  publisher.activate();
  const headers = { persistent: "true" };
  return (body) => publisher.connected && publisher.publish({ destination: "/queue/replies", body, headers });
}

function startMQTT() {
  const protocolVersion = library.endsWith("-v5") ? 5 : 4;
  const [consumer, publisher] = [1, 2].map(() => mqtt.connect(`mqtt://${address}`, { protocolVersion }));
  consumer.subscribe(queue, { qos: 1 });
  consumer.on("message", (_topic, payload) => console.log(payload.toString()));
  for (const client of [consumer, publisher]) {
    client.on("error", console.error); // every failed attempt to reconnect is an error
  }
  return (body) => publisher.publish("replies", body, { qos: 1 });
}

const publish = library === "stompjs" ? startStomp() : startMQTT();
for await (const line of createInterface({ input: process.stdin })) publish(line);
process.exit();
