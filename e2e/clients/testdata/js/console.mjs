// Tests the web console in a browser.
//
// usage: console.mjs CHROMIUM URL SECURED_URL
import assert from "node:assert/strict";
import { connect } from "node:net";
import { AxeBuilder } from "@axe-core/playwright";
import { chromium } from "playwright-core";

const [executablePath, url, securedURL] = process.argv.slice(2);
const hostile = `50%2F/🦊 <img src=x onerror="console.error('XSS in name')">`;
const body = `{"id":12345678901234567890,"html":"<script>console.error('XSS in body')</script>${hostile.replaceAll('"', "'")}"}`;

const browser = await chromium.launch({ executablePath, args: ["--no-sandbox"] });
const context = await browser.newContext({ viewport: { width: 1280, height: 900 } });
const page = await context.newPage();
page.setDefaultTimeout(120_000);
const failures = [];
page.on("pageerror", (err) => failures.push(`exception: ${err.stack}`));
const missing = "queues/none";
const expected = (m) => (m.location().url.startsWith(securedURL) && m.text().includes("401")) || m.location().url.endsWith(missing) || m.text().includes("ERR_INTERNET_DISCONNECTED");
page.on("console", (m) => m.type() === "error" && !expected(m) && failures.push(`${page.url()}: ${m.text()}`));
page.on("request", (r) => [`${url}/`, `${securedURL}/`, "data:"].some((own) => r.url().startsWith(own)) || failures.push(`external request: ${r.url()}`));

const began = performance.now();
const step = (what) => console.log(`${((performance.now() - began) / 1000).toFixed(1)} s: ${what}`);
const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const field = (name) => page.getByRole("dialog").getByLabel(name, { exact: true });
const gone = () => page.getByRole("dialog").waitFor({ state: "detached" });
const heading = (name) => page.getByRole("heading", { level: 1, name, exact: true }).waitFor();
const metric = (name, value) => page.locator(".metrics div", { hasText: name }).getByText(value, { exact: true }).first().waitFor();

// api calls the admin API directly.
async function api(path, request) {
  const sent = request && { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(request) };
  const response = await fetch(`${url}/api/v1/${path}`, sent);
  assert.ok(response.ok, `${path} returned ${response.status}`);
  return response.json();
}

// accessible checks the page for serious accessibility violations and horizontal overflow. It checks twice: in dark
// mode at phone width, and in light mode at desktop width.
async function accessible(what) {
  for (const [colorScheme, width] of [["dark", 390], ["light", 1280]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    const over = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    if (over > 0) failures.push(`${what} is ${over} pixels wider than a window of ${width}`);
    // Use legacy mode to keep the axe accessibility checker from opening a new page for each analysis. Legacy mode skips
    // cross-origin frames, but the console has none.
    const { violations } = await new AxeBuilder({ page }).setLegacyMode().options({ resultTypes: ["violations"] }).analyze();
    for (const v of violations.filter((v) => ["serious", "critical"].includes(v.impact))) {
      failures.push(`${what}, ${colorScheme}: ${v.id}: ${v.help}\n${v.nodes.map((n) => `  ${n.html.slice(0, 200)}\n  ${n.failureSummary}`).join("\n")}`);
    }
  }
}

async function create(name, deadLetterQueue = "") {
  await page.goto(`${url}/console/#/queues`);
  await button("Add a new queue").click();
  await field("Name").fill(name);
  if (deadLetterQueue) await field("Dead-letter queue").fill(deadLetterQueue);
  await button("Add queue", page.getByRole("dialog")).click();
  await heading(name);
}

try {
  await page.goto(url);
  await heading("Overview");
  await page.getByRole("heading", { name: "Getting started" }).waitFor();
  await page.getByText("Node is ready").waitFor();
  await accessible("the overview of a new broker");
  step("overview loaded");

  await create("dead");
  await create(hostile, "dead");
  await page.getByText("The queue is empty").waitFor();
  await button("Publish message").click();
  await field("Body").fill(body);
  await field("Attributes").fill(`markup=${hostile}`);
  await accessible("the publish dialog");
  await button("Publish", page.getByRole("dialog")).click();
  await gone();
  step("message published");

  const message = page.locator(".open").first();
  await message.click();
  await page.getByRole("region", { name: "Body" }).getByText('"id": 12345678901234567890').waitFor();
  await page.getByText("markup", { exact: true }).waitFor();
  assert.equal(await page.locator("img, main script").count(), 0, "text was rendered as markup");
  await accessible("a message");
  step("message displayed");

  const queue = `queues/${encodeURIComponent(hostile)}`;
  const rows = (n) => page.waitForFunction((n) => document.querySelectorAll("tbody .open").length === n, n);
  await button("Publish a copy").click();
  await button("Publish", page.getByRole("dialog")).click();
  await rows(2);
  const { messages: both } = await api(`${queue}/messages`);
  assert.deepEqual(both.map((m) => [m.body, m.attributes]), [0, 1].map(() => [body, [{ name: "markup", type: "String", value: hostile }]]));
  await message.click();
  await button("Delete this message").click();
  await button("Delete message").click();
  await rows(1);
  step("copy published and one message deleted");

  const { messages: [got] } = await api(`${queue}/receive`, {});
  assert.equal(got.body, body);
  await api(`${queue}/settle`, { settlements: [{ receipt: got.receipt, action: "dead_letter" }] });
  await page.getByRole("link", { name: "Dead letters", exact: true }).click();
  await page.getByText("rejected by a consumer").waitFor();
  await accessible("the dead letters");
  await button("Redrive").click();
  await page.getByRole("dialog").getByText("broker queue redrive").waitFor();
  await button("Start", page.getByRole("dialog")).click();
  await page.getByRole("cell", { name: "completed" }).waitFor();
  await accessible("the moves");
  await page.goBack();
  await heading("Dead letters");
  step("dead letter redriven");

  const [host, port] = (await api("node")).listeners.stomp.split(":");
  connect(port, host).unref().resume().write("CONNECT\nclient-id:app\n\n\0SUBSCRIBE\nid:1\ndestination:/topic/t\n" +
    "durable-subscription-name:s\n\n\0SUBSCRIBE\nid:2\ndestination:/queue/dead\n\n\0");
  await page.goto(`${url}/console/#/queues/dead/consumers`);
  await page.getByRole("cell", { name: "app", exact: true }).waitFor();
  await page.goto(`${url}/console/#/connections`);
  await heading("Connections");
  await button("Disconnect").waitFor();
  await accessible("the connections");
  await button("Disconnect").click();
  await button("Disconnect", page.getByRole("dialog")).click();
  await page.getByText("No connections found").waitFor();
  await page.goto(`${url}/console/#/queues`);
  await page.getByLabel("Show internal queues").check();
  await page.getByRole("link", { name: "dsub/app/s" }).waitFor();
  await page.goto(`${url}/console/#/sessions`);
  await button("Delete").click();
  await field("Type dsub/app/s to confirm").fill("dsub/app/s");
  await button("Delete", page.getByRole("dialog")).click();
  await page.getByText("No sessions found").waitFor();
  step("client disconnected and its session deleted");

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
  assert.equal(await button("Purge").count(), 0, "Purge is offered for a missing queue");
  step("every page is accessible");

  await context.setOffline(true);
  await page.getByRole("link", { name: "Queues", exact: true }).click();
  await heading("Queues");
  await page.getByText("Not connected since").waitFor();
  assert.equal(await page.getByRole("table").count(), 0, "a table is shown before its data has loaded");
  await context.setOffline(false);
  await page.getByRole("link", { name: hostile, exact: true }).click();
  await heading(hostile);
  step("reconnected after going offline");

  await page.getByRole("link", { name: "Messages", exact: true }).click();
  await metric("Ready", "1");
  await button("Purge").click();
  const purge = button("Purge messages");
  assert.ok(await purge.isDisabled(), "purge is enabled without confirmation");
  await page.getByRole("dialog").getByRole("textbox").fill(hostile);
  await purge.click();
  await metric("Ready", "0");
  await button("Delete queue").click();
  await page.getByRole("dialog").getByRole("textbox").fill(hostile);
  await button("Delete").click();
  await heading("Queues");
  await page.getByRole("link", { name: "dead", exact: true }).waitFor();
  assert.equal(await page.getByRole("link", { name: hostile, exact: true }).count(), 0, "the deleted queue is still listed");
  step("the queue is purged and deleted");

  const logIn = async (token) => {
    await page.getByLabel("Password or token").fill(token);
    await button("Log in").click();
  };
  await page.goto(`${securedURL}/console/#/queues`);
  await logIn("wrong");
  await page.getByText("invalid user name, password or token").waitFor();
  await accessible("the login page");
  await logIn("token-of-the-admin");
  await button("Add a new queue").click();
  await field("Name").fill("private");
  await field("Name").press("Enter");
  await heading("private");
  await button("Log out").click();
  await logIn("token-of-the-monitor");
  await page.getByText("Viewing messages requires the operator role.").waitFor();
  assert.equal(await button("Purge").count(), 0, "a monitor is offered the Purge button");
  await page.getByRole("link", { name: "Topics", exact: true }).click();
  await page.getByText("No bindings.").waitFor();
  await context.clearCookies();
  await page.getByRole("link", { name: "LeaseMQ", exact: true }).click();
  await heading("Log in");
  step("logged in and out with two roles");
} catch (err) {
  console.log(await page.locator("body").innerText().catch(() => "the page cannot be read"));
  throw err;
} finally {
  await browser.close();
}
assert.deepEqual(failures, []);
