// Runs workers for stompjs and MQTT.js. See program_test.go for the commands and events.
import { execFileSync } from "node:child_process";
import net from "node:net";
import { createInterface } from "node:readline";
import { Duplex } from "node:stream";
import { setImmediate, setTimeout as sleep } from "node:timers/promises";
import { Client } from "@stomp/stompjs";
import mqtt from "mqtt";
import WebSocket from "ws";

// keepReceiveBuffer fixes a socket's receive buffer at Linux's default of 128 KiB. Node.js has no function for that.
function keepReceiveBuffer(socket) {
  const script = "from socket import *; socket(fileno=3).setsockopt(SOL_SOCKET, SO_RCVBUF, 64 << 10)";
  execFileSync("python3", ["-S", "-c", script], { stdio: ["ignore", "ignore", "inherit", socket._handle.fd] });
}

// connect opens a TCP connection that buffers as much as stomp.py's does. An ack:auto worker can lose what its own buffers
// hold, on any broker. Node.js would read 64 KiB ahead, and Linux would enlarge the buffer at random, up to megabytes.
function connect({ host, port }) {
  const onread = { buffer: Buffer.alloc(4096), callback: (n, buffer) => stream.push(Buffer.from(buffer.subarray(0, n))) };
  const socket = net.connect({ host, port, onread, noDelay: true });
  const stream = new Duplex({
    readableHighWaterMark: 1,
    read: () => socket.resume(),
    write: (chunk, _encoding, done) => socket.write(chunk, done),
    final: (done) => socket.end(done),
    destroy: (error, done) => {
      socket.destroy();
      done(error);
    },
  });
  socket.on("connect", () => keepReceiveBuffer(socket));
  socket.on("end", () => stream.push(null));
  socket.on("error", (error) => stream.destroy(error));
  return stream;
}

globalThis.WebSocket = class extends WebSocket {
  constructor(url, protocols) {
    super(url, protocols, { createConnection: connect });
  }
};

class Worker {
  constructor(name, mode, address, replies, pace, ...queues) {
    Object.assign(this, { name, mode, address, replies: replies === "true", pace: Number(pace), queues });
  }

  report(...words) {
    console.log([this.name, ...words].join(" "));
  }

  // work handles a job, and returns its result.
  async work(body) {
    const number = body.split(" ")[1];
    this.report("job", number);
    if (this.pace > 0) await sleep(this.pace);
    return `${this.name} ${number}`;
  }
}

// StompWorker handles one job at a time. With ack:auto, it does not read from its socket meanwhile. Otherwise it would
// move the whole backlog into its memory at once, and no stop could affect it.
class StompWorker extends Worker {
  jobs = Promise.resolve();
  held = 0;

  open() {
    const client = new Client({ brokerURL: `ws://${this.address}/` }); // reconnects by itself
    client.onConnect = () => {
      const receive = (message) => this.receive(client, message);
      this.subscriptions = this.queues.map((queue) => client.subscribe(`/queue/${queue}`, receive, { ack: this.mode }));
      this.report("connected");
    };
    client.onWebSocketClose = (event) => client.active && this.report("disconnected", event.code, event.reason);
    client.activate();
    this.client = client;
  }

  receive(client, message) {
    const socket = client.webSocket;
    if (client.active && this.mode === "auto") socket.pause();
    this.held++;
    this.jobs = this.jobs.then(async () => {
      await this.handle(socket, message);
      await setImmediate(); // lets the other workers run
      if (--this.held === 0) this.client.webSocket?.resume();
    });
  }

  get usable() {
    return this.client.active && this.client.connected && this.client.webSocket.readyState === WebSocket.OPEN;
  }

  async handle(socket, message) {
    const acknowledges = this.mode !== "auto";
    const current = () => this.usable && socket === this.client.webSocket;
    if (acknowledges && !current()) return; // the broker delivers it again
    const result = await this.work(message.body);
    if (this.replies) {
      while (!this.usable) await sleep(100);
      this.client.publish({ destination: "/queue/replies", body: result, headers: { persistent: "true" } });
    }
    if (acknowledges && current()) message.ack();
  }

  async close(way) {
    if (way === "consumer") this.subscriptions.forEach((s) => s.unsubscribe());
    const closed = this.client.deactivate();
    this.client.webSocket?.resume(); // the library waits for a receipt
    await closed;
  }
}

class MQTTWorker extends Worker {
  open() {
    // The client reconnects by itself. With "resubscribe", it would skip the topics that it has subscribed to before.
    const client = mqtt.connect(`mqtt://${this.address}`, { clientId: this.name, clean: false, resubscribe: false });
    client.handleMessage = async (packet, done) => {
      // A client that is closing cannot publish a reply. With an error, the job remains unacknowledged.
      if (client.disconnecting) return done(new Error("closing"));
      const result = await this.work(packet.payload.toString());
      if (client.disconnecting) return done(new Error("closing"));
      if (this.replies) client.publish("replies", result, { qos: 1 });
      done();
    };
    client.on("connect", () => {
      const topics = Object.fromEntries(this.queues.map((topic) => [topic, { qos: 1 }]));
      client.subscribe(topics, (error) => error || this.report("connected"));
    });
    const lost = (error) => client.disconnecting || this.report("disconnected", error?.message);
    client.on("error", lost);
    client.on("close", lost);
    this.client = client;
  }

  close() {
    return this.client.endAsync();
  }
}

const workers = new Map();
for await (const line of createInterface({ input: process.stdin })) {
  const [name, command, first, ...rest] = line.split(" ");
  const worker = workers.get(name);
  if (command === "start") {
    workers.set(name, first === "stompjs" ? new StompWorker(name, ...rest) : new MQTTWorker(name, ...rest));
    workers.get(name).open();
  } else if (command === "hurry") {
    worker.pace = 0;
  } else {
    worker.close(first).then(() => {
      worker.report("closed");
      if (command === "close") worker.open();
    });
  }
}
process.exit();
