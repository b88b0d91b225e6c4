// Works through the web console in a browser.
//
// usage: console.mjs CHROMIUM URL
import assert from "node:assert/strict";
import { AxeBuilder } from "@axe-core/playwright";
import { chromium } from "playwright-core";

const [executablePath, url] = process.argv.slice(2);
const hostile = `50%2F/🦊 <img src=x onerror="console.error('a name ran')">`;
const body = `{"id":12345678901234567890,"html":"<script>console.error('a body ran')</script>${hostile.replaceAll('"', "'")}"}`;

const browser = await chromium.launch({ executablePath, args: ["--no-sandbox"] });
const context = await browser.newContext({ viewport: { width: 1280, height: 900 } });
const page = await context.newPage();
page.setDefaultTimeout(20_000);
const wrong = [];
page.on("pageerror", (err) => wrong.push(`exception: ${err.stack}`));
const missing = "queues/none";
const expected = (m) => m.location().url.endsWith(missing) || m.text().includes("ERR_INTERNET_DISCONNECTED");
page.on("console", (m) => m.type() === "error" && !expected(m) && wrong.push(`${page.url()}: ${m.text()}`));
page.on("request", (r) => r.url().startsWith(`${url}/`) || r.url().startsWith("data:") || wrong.push(`asked ${r.url()}`));

const began = performance.now();
const step = (what) => console.log(`${((performance.now() - began) / 1000).toFixed(1)} s: ${what}`);
const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const field = (name) => page.getByRole("dialog").getByLabel(name, { exact: true });
const gone = () => page.getByRole("dialog").waitFor({ state: "detached" });
const heading = (name) => page.getByRole("heading", { level: 1, name, exact: true }).waitFor();
const figure = (name, value) => page.locator(".figures div", { hasText: name }).getByText(value, { exact: true }).first().waitFor();

// api asks the broker as other clients do.
async function api(path, request) {
  const sent = request && { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(request) };
  const answer = await fetch(`${url}/api/v1/${path}`, sent);
  assert.ok(answer.ok, `${path} answers ${answer.status}`);
  return answer.json();
}

// accessible wants no serious violation in either colour scheme, and that a phone has room
// for the page.
async function accessible(what) {
  for (const [colorScheme, width] of [["dark", 390], ["light", 1280]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    const over = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    if (over > 0) wrong.push(`${what} is ${over} pixels wider than a window of ${width}`);
    const { violations } = await new AxeBuilder({ page }).analyze();
    for (const v of violations.filter((v) => ["serious", "critical"].includes(v.impact))) {
      wrong.push(`${what}, ${colorScheme}: ${v.id}: ${v.help}\n${v.nodes.map((n) => `  ${n.html.slice(0, 200)}\n  ${n.failureSummary}`).join("\n")}`);
    }
  }
}

async function create(name, deadLetterQueue = "") {
  await page.goto(`${url}/console/#/queues`);
  await button("Create a queue").click();
  await field("Name").fill(name);
  if (deadLetterQueue) await field("Dead-letter queue").fill(deadLetterQueue);
  await button("Create", page.getByRole("dialog")).click();
  await heading(name);
}

try {
  await page.goto(url);
  await heading("Overview");
  await page.getByRole("heading", { name: "Start here" }).waitFor();
  await page.getByText("Clients are served").waitFor();
  await accessible("the overview of a new broker");
  step("the overview is there");

  await create("dead");
  await create(hostile, "dead");
  await page.getByText("The queue is empty").waitFor();
  await button("Send a message").click();
  await field("Body").fill(body);
  await field("Attributes").fill(`markup=${hostile}`);
  await accessible("the dialog of a message");
  await button("Send", page.getByRole("dialog")).click();
  await gone();
  step("a message is sent");

  const message = page.locator(".open").first();
  await message.click();
  await page.getByRole("region", { name: "Body" }).getByText('"id": 12345678901234567890').waitFor();
  await page.getByText("markup", { exact: true }).waitFor();
  assert.equal(await page.locator("img, main script").count(), 0, "markup was made of a text");
  await accessible("a message");
  step("it is shown");

  const queue = `queues/${encodeURIComponent(hostile)}`;
  const rows = (n) => page.waitForFunction((n) => document.querySelectorAll("tbody .open").length === n, n);
  await button("Send a copy").click();
  await button("Send", page.getByRole("dialog")).click();
  await rows(2);
  const { messages: both } = await api(`${queue}/messages`);
  assert.deepEqual(both.map((m) => [m.body, m.attributes]), [0, 1].map(() => [body, [{ name: "markup", type: "String", value: hostile }]]));
  await message.click();
  await button("Delete this message").click();
  await button("Delete the message").click();
  await rows(1);
  step("a copy is sent, and one of the two deleted");

  const { messages: [got] } = await api(`${queue}/receive`, {});
  assert.equal(got.body, body);
  await api(`${queue}/settle`, { settlements: [{ receipt: got.receipt, action: "dead_letter" }] });
  await page.getByRole("link", { name: "Dead letters", exact: true }).click();
  await page.getByText("rejected by a consumer").waitFor();
  await accessible("the dead letters");
  await button("Send back").click();
  await page.getByRole("dialog").getByText("broker queue redrive").waitFor();
  await button("Start", page.getByRole("dialog")).click();
  await page.getByRole("cell", { name: "completed" }).waitFor();
  await accessible("the moves");
  await page.goBack();
  await heading("Dead letters");
  step("it went back from the dead letters");

  for (const [at, name] of [["queues", "Queues"], ["topics", "Topics"], ["backups", "Backups"], ["cluster", "Cluster"]]) {
    await page.goto(`${url}/console/#/${at}`);
    await heading(name);
    await page.waitForFunction(() => document.querySelector("main :is(tbody tr, .empty:not([hidden]))"));
    await accessible(name);
  }
  for (const part of ["settings", "bindings", "connect"]) {
    await page.goto(`${url}/console/#/${queue}/${part}`);
    await heading(hostile);
    await page.locator({ settings: "form", bindings: ".empty", connect: "pre" }[part]).first().waitFor();
    await accessible(`the ${part} of a queue`);
  }
  await page.goto(`${url}/console/#/${missing}`);
  await page.getByText("Queue does not exist: none").waitFor();
  assert.equal(await button("Purge").count(), 0, "what is not there can be purged");
  step("every page is accessible");

  await context.setOffline(true);
  await page.getByRole("link", { name: "Queues", exact: true }).click();
  await heading("Queues");
  await page.getByText("Not connected since").waitFor();
  assert.equal(await page.getByRole("table").count(), 0, "what is not known is shown as empty");
  await context.setOffline(false);
  await page.getByRole("link", { name: hostile, exact: true }).click();
  await heading(hostile);
  step("the connection was lost and is back");

  await page.getByRole("link", { name: "Messages", exact: true }).click();
  await figure("Ready", "1");
  await button("Purge").click();
  const purge = button("Delete all messages");
  assert.ok(await purge.isDisabled(), "a purge needs no confirmation");
  await page.getByRole("dialog").getByRole("textbox").fill(hostile);
  await purge.click();
  await figure("Ready", "0");
  await button("Delete queue").click();
  await page.getByRole("dialog").getByRole("textbox").fill(hostile);
  await button("Delete the queue").click();
  await heading("Queues");
  await page.getByRole("link", { name: "dead", exact: true }).waitFor();
  assert.equal(await page.getByRole("link", { name: hostile, exact: true }).count(), 0, "the queue is still there");
  step("the queue is purged and deleted");
} catch (err) {
  console.log(await page.locator("body").innerText().catch(() => "the page cannot be read"));
  throw err;
} finally {
  await browser.close();
}
assert.deepEqual(wrong, []);
