// Compares the figures on the console's pages with the workload of TestConsoleFigures.
//
// usage: console_figures.mjs CHROMIUM URL
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";

const [executablePath, url] = process.argv.slice(2);
const screenshots = process.env.LEASEMQ_SCREENSHOTS;
const browser = await chromium.launch({ executablePath, args: ["--no-sandbox"] });
const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
page.on("pageerror", assert.ifError);

const text = async () => (await page.locator("body").innerText()).replace(/\s+/g, " ");

async function eventually(what, condition) {
  for (const deadline = Date.now() + 60_000; !(await condition()); await sleep(100)) {
    assert.ok(Date.now() < deadline, `${page.url()} lacks ${what}: ${await text()}`);
  }
}

// shows opens a page, waits until its text matches each pattern, and checks that it fits on a phone and a desktop.
async function shows(path, ...patterns) {
  await page.goto(`${url}/console/#/${path}`);
  for (const pattern of patterns) await eventually(pattern, async () => pattern.test(await text()));
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 900 });
    await eventually(`room in ${width} pixels`, () => page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
    if (screenshots) await page.screenshot({ path: `${screenshots}/figures-${path.replaceAll("/", "-")}-${width}.png`, fullPage: true });
  }
}

const publisher = setInterval(async () => {
  const body = JSON.stringify({ topic: "news", messages: [{ body: "hello" }] });
  const response = await fetch(`${url}/api/v1/topics/messages`, { method: "POST", headers: { "Content-Type": "application/json" }, body });
  assert.ok(response.ok, await response.text());
}, 100);

await shows("queues/jobs.fifo/consumers",
  /Ready 5 Waiting for their group 2 In flight 3 Delayed 0 Size \d+ B Oldest \d+ \w+ Consumers 3 /,
  /(\S+ sqs – – – \d+ \w+ Disconnect ){3}/, /Holding for (sqs client at \S+ 1 \d+ \w+ ){3}The latest poll/);
await shows("connections", /sqs JSON off 10 \S+ 0 0 – /, /sqs JSON off (jobs.fifo )?0 0 1 \S+ – /, /lamp light 0 0 1 \S+ 1 /);
await shows("queues", /jobs.fifo 2 waiting for their group fifo 10 5 3 0 \d+ B \d+ \w+ \S+ 0 3 /);
await shows("sessions", /mqtt\/lamp mqtt connected light 1 1 /);
await shows("topics/subscriptions", /light mqtt\/lamp mqtt/);
await shows("topics/retained", /Published light on \d{4}-\d\d-\d\d /);
await shows("queues/jobs.fifo/charts", /Queued messages 10 /, /Consumers 3 Age of the oldest/);

await page.goto(`${url}/console/#/`);
await eventually("five copies for each published message", async () => {
  const [, published, ...copies] = (await text()).match(/Published (\S+)\/s Enqueued (\S+)\/s Delivered (\S+)\/s Acknowledged (\S+)\/s/) ?? [];
  return published > 0 && copies.every((rate) => Math.round(rate / published) === 5);
});
await shows("", /Ready 5 Waiting for their group 2 In flight 4 Delayed 0 Queues 1 Internal queues 1 Dead letters 0 /,
  /Queued messages 11 /, /Total 10 MQTT 6 SQS 4 /, /jobs.fifo 10 \d+ \w+ mqtt\/lamp 1 /);
clearInterval(publisher);

// A figure that falls to zero keeps its place.
const purged = await fetch(`${url}/api/v1/queues/jobs.fifo/purge`, { method: "POST", headers: { "Content-Type": "application/json" } });
assert.ok(purged.ok, await purged.text());
await eventually("a figure of zero", async () => (await text()).includes("Ready 0 Waiting for their group 0 "));
await shows("queues/jobs.fifo", /Ready 0 Waiting for their group 0 In flight 0 /);
await browser.close();
