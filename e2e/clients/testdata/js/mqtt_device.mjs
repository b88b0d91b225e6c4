// A device that publishes each line of its input to up/NAME, and prints the messages on down/NAME.
//
// usage: mqtt_device.mjs URL NAME QOS
import { createInterface } from "node:readline";
import mqtt from "mqtt";

const [url, name, qos] = [process.argv[2], process.argv[3], Number(process.argv[4])];
const client = mqtt.connect(url, { clientId: name, keepalive: 5 });
client.on("connect", () => client.subscribe(`down/${name}`, { qos }, () => console.log("connected")));
client.on("message", (_, payload) => console.log(payload.toString()));
for await (const line of createInterface({ input: process.stdin })) {
  client.publish(`up/${name}`, line, { qos });
}
await client.endAsync(true);
