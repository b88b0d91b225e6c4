// Tests the web console in a browser.
//
// usage: console.mjs CHROMIUM URL SECURED_URL CLUSTER_PORTS_FILE
//        console.mjs CHROMIUM URL --payloads|--routing|--users|--first-user|--new-shard|--lost-shard|--configuration|--flood|--long-names
//        console.mjs CHROMIUM URL --history|--risky-replay|--schedules
//        console.mjs CHROMIUM URL --trace MQTT_URL
//        console.mjs CHROMIUM URL --backlogs BLOCKING_MESSAGE_ID
//        console.mjs CHROMIUM URL --single-sign-on CONSOLE_URL ISSUER
import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import {
  accessible, api, button, context, expectedErrors, failures, field, fitsPhone, follow, gone, heading, links, metric, origins, page, run,
  screenshots, step, submit, url,
} from "./browser.mjs";

const [securedURL, clusterPorts] = process.argv.slice(4);
origins.push(securedURL);
const hostile = `50%2F/🦊 <img src=x onerror="console.error('XSS in name')">`;
const body = `{"id":12345678901234567890,"html":"<script>console.error('XSS in body')</script>${hostile.replaceAll('"', "'")}"}`;

const missing = "queues/none";
const expected = (m) => (m.location().url.startsWith(securedURL) && m.text().includes("401")) || m.location().url.endsWith(missing);
// The broker that the test removes may be the primary. Requests to the cluster then fail until a standby is promoted.
const duringFailover = (m) => m.location().url.startsWith(`${origins[2]}/`) && m.text().includes("503");
// A queue's page refreshes itself periodically, which can happen between the queue's deletion and leaving the page.
let deleted = false;
const afterDeletion = (m) => deleted && m.location().url.includes("/api/v1/queues/50%252F") && m.text().includes("404");
const lockedByFirstUser = (m) => process.argv[4] === "--first-user" && m.text().includes("401");
const refusedLogin = (m) => /\/mq\/api\/v1\/oidc$/.test(m.location().url) || /\/mq\/api\//.test(m.location().url) && m.text().includes("401");
const outdatedForm = (m) => /worker\?.*if_version=/.test(m.location().url) && m.text().includes("409");
expectedErrors.push(refusedLogin, lockedByFirstUser, expected, outdatedForm, duringFailover, afterDeletion);

// checkTrace follows a message from an MQTT device to an SQS worker.
async function checkTrace() {
  const { connectAsync } = await import("mqtt");
  const { SQS } = await import("@aws-sdk/client-sqs");
  await page.goto(`${url}/console/#/queues/readings`);
  await follow("Trace");
  await button("Start tracing").click();
  await page.getByText("Tracing.").waitFor();

  const device = await connectAsync(process.argv[5], { clientId: "<b>sensor-7", reconnectPeriod: 0 });
  await device.publishAsync("sensors/7", "private reading", { qos: 1 });
  await device.endAsync();
  const worker = new SQS({ endpoint: process.env.SQS_ENDPOINT });
  const { QueueUrl } = await worker.getQueueUrl({ QueueName: "readings" });
  const { Messages: [{ MessageId, ReceiptHandle }] } = await worker.receiveMessage({ QueueUrl });
  await worker.deleteMessage({ QueueUrl, ReceiptHandle });

  await page.getByRole("cell", { name: "acknowledged", exact: true }).waitFor();
  const rows = await page.locator(".trace tbody tr").allInnerTexts();
  assert.equal(rows.length, 3);
  assert.match(rows[2], new RegExp(`enqueued\\s+${MessageId}\\s+mqtt, <b>sensor-7.*topic sensors/7`, "s"));
  assert.match(rows[1], new RegExp(`delivered\\s+${MessageId}\\s+sqs`));
  assert.match(rows[0], new RegExp(`acknowledged\\s+${MessageId}\\s+sqs`));
  assert.ok(!rows.join().includes("private reading"));
  await accessible("the trace of a queue");

  // The trace goes on behind the queue's other tabs, and ends when the user leaves the queue.
  await follow("Messages");
  await follow("Trace");
  await page.getByText("Tracing.").waitFor();
  const ended = page.waitForEvent("requestfailed", (r) => r.url().includes("connections/trace"));
  await page.getByRole("link", { name: "Topics", exact: true }).first().click();
  await ended;
}

// checkRouting publishes messages that are filtered, discarded, deduplicated, delayed or not routed, and traces one of many.
async function checkRouting() {
  const publish = async (values, want, opener = "Publish") => {
    await button(opener).click();
    for (const [name, value] of Object.entries({ Body: "hello", ...values })) await field(name).fill(value);
    await button("Publish", page.getByRole("dialog")).click();
    await gone();
    assert.match(await page.locator("#notice").innerText(), want);
  };
  const snsTopics = /plugins\/sns\/topics/;
  let snsReads = 0;
  page.on("request", (r) => snsTopics.test(r.url()) && snsReads++);
  await page.goto(`${url}/console/#/queues/large/bindings`);
  await page.getByText("SNS topics that feed this queue: events.").waitFor();
  await page.waitForResponse(/topics\/bindings/);
  assert.ok(await page.getByText("No bindings").isHidden());
  assert.equal(snsReads, 1, "each poll reads the SNS topics");
  await accessible("the SNS topics of a queue");
  await follow("events");
  await page.getByRole("region", { name: "ARN" }).getByText("arn:aws:sns:us-east-1:000000000000:events").waitFor();
  await publish({}, /Not selected for large by its filter policy .*size.*\s+Copied to all as /);
  await accessible("the outcome of a publish");

  await page.goto(`${url}/console/#/sns/steps.fifo`);
  await page.getByRole("heading", { name: "SNS topic steps.fifo" }).waitFor();
  await publish({ Group: "g", "Deduplication ID": "0" }, /Copied to steps.fifo/);
  await publish({ Group: "g", "Deduplication ID": "1" }, /Copied to steps.fifo/);
  await publish({ Group: "g", "Deduplication ID": "1" }, /^Not published, because the topic has seen its deduplication ID/);
  await follow("steps.fifo");
  await metric("Ready", "2");
  await publish({ Group: "g", "Deduplication ID": "1" }, /^Dropped as a duplicate/, "Publish message");

  await follow("Topics");
  await publish({ Topic: "jobs" }, /Copied to small/);
  await publish({ Topic: "jobs", Body: "x".repeat(2000) }, /Reached nobody\s+Discarded for small: too large/);
  await publish({ Topic: "job" }, /Reached nobody: no active subscription matches the topic/);
  await publish({ Topic: "job", Delay: "1h" }, /^Scheduled as /);

  // The Bindings tab also works if the SNS topics cannot be read.
  await page.route(snsTopics, (route) => route.abort("internetdisconnected"));
  await page.goto(`${url}/console/#/queues/small/bindings`);
  await page.getByText("Not all SNS topics could be checked").waitFor();
  await button("Unbind").waitFor();

  await page.goto(`${url}/console/#/queues/all/trace`);
  await button("Start tracing").click();
  await page.getByText("Tracing.").waitFor();
  const send = async (n) => (await api("topics/messages", { topic: "sns/events", messages: Array(n).fill({ body: "hello" }) })).messages;
  const rows = page.locator(".trace tbody tr:visible");
  const [{ id }] = await send(3);
  await rows.nth(5).waitFor(); // each message is copied and enqueued
  await page.getByLabel("Filter events").fill(id.toUpperCase());
  assert.equal(await rows.count(), 2);
  await page.getByText(`--filter=${id.toUpperCase()} all`).waitFor();
  for (let i = 0; i < 3; i++) await send(50);
  await api("queues/all/receive", { max: 10 });
  await rows.filter({ hasText: "delivered" }).waitFor();
  assert.deepEqual(await rows.locator("td:nth-child(2)").allInnerTexts(), ["delivered", "enqueued", "copied"]);
  await accessible("a filtered trace");
  await page.getByLabel("Filter events").fill("");
  assert.equal(await rows.count(), 200, "the filter has thrown events away");
}

const chart = (title) => page.locator(".chart", { has: page.getByText(title, { exact: true }) });

// checkCharts replaces the broker's history with a known hour that has a gap, because a test cannot wait for an hour.
async function checkCharts() {
  const end = Date.now();
  const samples = Array.from({ length: 355 }, (_, i) => ({
    time: new Date(end - (354 - i) * 10_000).toISOString(), messages: i < 150 ? 1200 : 3400, accepted: 25, published: 50, delivered: 20, acknowledged: 0.5,
    connections: 7, memory_bytes: 64 << 20, disk_bytes: 3 << 20,
  })).filter((_, i) => i < 150 || i >= 210);
  const history = /\/api\/v1\/history/;
  await page.route(history, (route) => route.fulfill({ json: { interval_seconds: 10, samples } }));
  await page.goto(`${url}/console/#/`);
  const depth = chart("Queued messages");
  await depth.getByRole("img", { name: /in the last (59|60) minutes: from 1,200 to 3,400/ }).waitFor();
  const area = depth.locator(".u-over");
  const { width } = await area.boundingBox();
  for (const [share, value] of [[0.2, "1,200"], [0.5, "–"], [0.8, "3,400"]]) {
    await area.hover({ position: { x: share * width, y: 20 } });
    await depth.locator(".legend").getByText(value, { exact: true }).waitFor();
  }
  // Away from the pointer, the legend agrees with the totals above it, and not with the latest sample.
  await page.mouse.move(0, 0);
  await depth.locator(".legend").getByText(String((await api("overview")).messages), { exact: true }).waitFor();
  await chart("Message rates").getByText("Published 25/s").waitFor();
  await chart("Memory").getByText("64 MiB").waitFor();
  await page.setViewportSize({ width: 390, height: 900 });
  await page.waitForFunction(() => document.querySelector(".plot canvas").clientWidth < 390);
  await accessible("the overview with an hour of history");
  await page.unroute(history);
}

async function checkSingleSignOn() {
  const [consoleURL, issuer] = process.argv.slice(5);
  origins.push(new URL(consoleURL).origin, issuer);
  const start = () => button("Log in with single sign-on").click();
  await page.goto(`${consoleURL}#/queues`);
  await start();
  await page.getByText("provider is unavailable").waitFor();
  await (await import("./oidc_provider.mjs")).startProvider(issuer, consoleURL);

  await start();
  await button("Cancel").click();
  await page.getByText("the provider refused the login: access_denied").waitFor();
  await start();
  await button("eve").click();
  await page.getByText('"oidc:eve@example.org" needs the monitor role').waitFor();
  await accessible("a refused single sign-on");
  await context.clearCookies();

  // Without its cookie, the browser is like a victim who follows a link with an attacker's valid code and state.
  await start();
  await button("ann").waitFor();
  await context.clearCookies({ name: /^leasemq_/ });
  await button("ann").click();
  await page.getByText("wrong state").waitFor();
  await context.clearCookies();

  await start();
  await button("ann").click();
  await page.getByText("oidc:ann@example.org (operator)").waitFor();
  assert.equal(page.url(), `${consoleURL}#/queues`);
  const cookies = (await context.cookies()).filter((c) => c.name.startsWith("leasemq_"));
  assert.deepEqual(cookies.map((c) => [c.path, c.httpOnly, c.sameSite]), [["/mq/api/v1", true, "Strict"]]);
  await button("Add a new queue").click();
  await field("Name").fill("private");
  await field("Name").press("Enter");
  await heading("private");
  await accessible("a session after single sign-on");
  await button("Log out").click();
  await button("Log in with single sign-on").waitFor();
  await accessible("the login page with single sign-on");
}

// checkUsers adds a user with a permission, revokes a connected device, and changes a key, a quota and a policy.
async function checkUsers() {
  assert.ok((await context.request.post(`${url}/api/v1/login`, { data: { user: "ann", password: "password-of-ann" } })).ok());
  const [host, port] = (await (await context.request.get(`${url}/api/v1/node`)).json()).listeners.stomp.split(":");
  // stomp logs in, and returns a function that sends a frame, if one is given, and waits for the next response.
  const stomp = async (user, password, want = /^CONNECTED/) => {
    const socket = connect(port, host).unref();
    const responses = socket[Symbol.asyncIterator]();
    const exchange = async (frame) => {
      if (frame) socket.write(`${frame}\n\n\0`);
      return String((await responses.next()).value);
    };
    assert.match(await exchange(`CONNECT\nlogin:${user}\npasscode:${password}`), want);
    return exchange;
  };
  const sendTo = (queue) => `SEND\ndestination:/queue/${queue}\nreceipt:1`;
  const entry = (name) => page.getByRole("row", { name });
  const open = (name) => page.getByRole("link", { name, exact: true }).first().click();
  const change = async (control, values, label, what) => {
    await control.click();
    for (const [name, value] of Object.entries(values)) await field(name).fill(value);
    await submit(label, what);
  };
  const confirmEffect = async (label, what, effect) => {
    await accessible(`the ${what} dialog`);
    await button(label, page.getByRole("dialog")).click();
    await page.getByText(effect).waitFor();
    await button("Apply change").click();
    await page.waitForFunction(() => !document.querySelector("dialog"));
  };

  await page.goto(`${url}/console/#/users`);
  await button("Add a user").click();
  await field("Name").fill("worker");
  await field("Permissions").fill("queue write orders");
  await confirmEffect("Add user", "add user", "The first permission turns on the ACL");
  const password = await page.getByRole("region", { name: "Generated password" }).innerText();
  const worker = await stomp("worker", password);
  for (let i = 0; i < 3; i++) assert.match(await worker(sendTo("orders")), /^RECEIPT/);
  assert.match(await worker(sendTo("private")), /Access refused/);
  await entry("worker enabled yes – API (ann)").waitFor();
  await accessible("the users");
  step("a new user has its permission");

  const lamp = await stomp("lamp-7", "password-of-the-lamp");
  await entry("lamp-7").getByText("broker.yaml").waitFor();
  assert.equal(await button("Remove", entry("lamp-7")).count(), 0, "a user from a file can be removed");
  await change(button("Disable", entry("lamp-7")), {}, "Disable", "disable user");
  assert.match(await lamp(), /Access refused/);
  await stomp("lamp-7", "password-of-the-lamp", /Access refused/);
  await change(button("Enable", entry("lamp-7 disabled")), {}, "Enable", "enable user");
  await stomp("lamp-7", "password-of-the-lamp");
  step("a connected device is revoked");

  const outdated = await entry("worker").elementHandle();
  await change(button("Change password", entry("worker")), { Password: "changed" }, "Change password", "change password");
  await outdated.waitForElementState("hidden"); // the new row has the new version
  await button("Change role", entry("worker")).click();
  await field("Admin role").selectOption("monitor");
  await submit("Save", "change role");
  await entry("worker enabled yes monitor").waitFor();
  await open("Permissions");
  await change(button("Edit", entry("user:worker")), { Rules: "queue write orders\nqueue write private" }, "Save", "permissions");
  assert.match(await (await stomp("worker", "changed"))(sendTo("private")), /^RECEIPT/);
  await accessible("the permissions");
  await entry("user:worker").getByText("queue write private").waitFor();
  await button("Edit", entry("user:worker")).click();
  await page.evaluate(async () => (await import("./api.js")).request("PUT", "permissions/user:worker", { rules: ["queue write orders"] }));
  await button("Save").click();
  await page.getByText("someone else has changed").waitFor();
  await button("Cancel").click();
  assert.match(await (await stomp("worker", "changed"))(sendTo("private")), /Access refused/);
  step("an outdated form does not undo a revocation");
  await open("Access keys");
  await button("Add an access key").click();
  await field("ID").fill("orders-api");
  await field("User").fill("orders");
  await confirmEffect("Save", "access key", "The first access key turns on signature checks");
  await entry("orders-api orders enabled").waitFor();
  await accessible("the access keys");
  await change(button("Remove"), {}, "Remove", "remove key");
  await page.getByText("No access keys.").waitFor();
  await open("Quotas");
  await change(button("Set a quota"), { User: hostile, Connections: "2", Queues: "0", "Retained size": "1MiB" }, "Save", "quota");
  await entry(`${hostile} 2 unlimited default 1MiB`).waitFor();
  await accessible("the quotas");

  await open("Policies");
  await change(button("Add a policy"), { Name: "small", Pattern: "orders", Settings: "overflow=drop-oldest\ntags.team=shop" }, "Save", "policy");
  await button("Edit", entry("small")).click();
  await field("Settings").fill(`${await field("Settings").inputValue()}\nmax_messages=1`);
  await button("Save").click();
  await page.getByText("Discard about 2 messages?").waitFor();
  await button("Discard messages").click();
  await entry("max_messages: 1 overflow: drop-oldest tags.team: shop").waitFor();
  await accessible("the policies from two sources");
}

// checkDiscards declines and then accepts a setting that discards messages.
async function checkDiscards() {
  await api("queues", { name: "bounded", settings: { overflow: "drop-oldest" } });
  await api("queues/bounded/messages", { messages: [{ body: "a" }, { body: "b" }, { body: "c" }] });
  await page.goto(`${url}/console/#/queues/bounded/settings`);
  await page.getByText("Retention is unlimited.").waitFor();
  await page.getByLabel("Max messages", { exact: true }).fill("1");
  for (const [choice, outcome, limit] of [["Cancel", "Nothing was changed", "unlimited"], ["Discard messages", "Saved the settings", 1]]) {
    await button("Save").click();
    await page.getByText("Discard about 2 messages?").waitFor();
    await submit(choice, "discard");
    await page.getByText(outcome).waitFor();
    assert.equal((await api("queues/bounded")).effective_settings.max_messages, limit);
  }
  assert.ok((await fetch(`${url}/api/v1/queues/bounded/purge`, { method: "POST" })).ok);
}

// asMonitor reloads the page for a user with the monitor role. The tests of the REST API cover what the broker then refuses.
async function asMonitor() {
  await page.route(/api\/v1\/login$/, (route) => route.fulfill({ json: { user: "bob", role: "monitor" } }));
  await page.reload();
  await page.getByText("bob (monitor)").waitFor();
}

// checkRiskyReplay replays from a history with a gap, into a FIFO group that has a newer message.
async function checkRiskyReplay() {
  expectedErrors.push((m) => m.text().includes("409"));
  const queue = "queues/events.fifo";
  const send = (body) => api(`${queue}/messages`, { messages: [{ body, group: "g", dedup_id: body }] });
  await api("queues", { name: "events.fifo", settings: { history: "7d" } });
  for (const body of ["purged", "placed"]) {
    await api(`${queue}/purge`, {});
    await send(body);
    const { messages: [{ receipt }] } = await api(`${queue}/receive`, {});
    await api(`${queue}/settle`, { settlements: [{ receipt, action: "delete" }] });
  }
  await send("cancelled");
  await page.goto(`${url}/console/#/queues/events.fifo/history?from=2020-01-01T00:00:00Z`);
  await button("Select all matching entries").click();
  await button("Replay").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByText(/covers the period only since .* erased or purged/).waitFor();
  await accessible("the replay dialog with a warning");
  await button("Replay entries").click();
  await dialog.getByText(/has messages of the group "g"/).waitFor();
  await dialog.getByLabel("Allow another order").check();
  await dialog.getByText(/--allow-reorder/).waitFor();
  await button("Replay entries").click();
  await page.getByText("1 entry replayed.").waitFor();
  assert.deepEqual((await api(`${queue}/messages`)).messages.map((m) => m.body), ["cancelled", "placed"]);
}

// checkHistory turns a queue's history on, and then searches, replays and erases its entries.
async function checkHistory() {
  const bodies = async (queue, query = "") => (await api(`queues/${queue}/messages${query}`)).messages.map((m) => m.body);
  const dialogSays = (text) => page.getByRole("dialog").getByText(text).waitFor();
  const search = async (values, status) => {
    for (const [name, value] of Object.entries(values)) await page.getByLabel(name, { exact: true }).fill(value);
    await button("Search").click();
    await page.getByText(status).waitFor();
  };
  await page.goto(`${url}/console/#/queues/orders/history`);
  await page.getByText("History is off for this queue.").waitFor();
  await accessible("a queue without a history");
  await follow("Settings tab");
  await page.getByLabel("History", { exact: true }).fill("7d");
  await button("Save").click();
  await page.getByText("Saved the settings").waitFor();
  await follow("History");
  await page.getByText("The history is empty.").waitFor();

  const ids = [];
  for (const [text, action] of [["order 1", "delete"], [`order 2 ${hostile}`, "delete"], ["order 3", "dead_letter"]]) {
    await api("queues/orders/messages", { messages: [{ body: text }] });
    const { messages: [{ id, receipt }] } = await api("queues/orders/receive", {});
    await api("queues/orders/settle", { settlements: [{ receipt, action }] });
    ids.push(id);
  }
  await page.reload();
  await button("order 1").click();
  assert.deepEqual(await page.locator(".open").allInnerTexts(), ["order 3", `order 2 ${hostile}`, "order 1"]);
  assert.match(await page.getByRole("row", { name: "order 3" }).innerText(), /\d\d:\d\d:\d\d\s+dead-lettered\s.*\s1$/s);
  await accessible("the history");
  await fitsPhone("the history");
  await search({ IDs: ids[1] }, /^1 match in/);
  await search({ IDs: "", "Finished before": "2020-01-01T00:00" }, /^0 matches in/);
  await search({ "Finished before": "", "Finished from": "2020-01-01T00:00", "Text in the body": "order" }, /^3 matches in/);
  await page.reload();
  await page.getByText(/^3 matches in/).waitFor();

  await button("Export").click();
  const [download] = await Promise.all([page.waitForEvent("download"), button("Download").click()]);
  assert.equal(readFileSync(await download.path(), "utf8").trim().split("\n").length, 3);

  await button("Select all matching entries").click();
  await button("Replay").click();
  await dialogSays("2 entries will be replayed.");
  await dialogSays('Filter: body contains "order"; finished from 2020-01-01 00:00:00; outcome acknowledged.');
  await submit("Replay entries", "replay");
  await page.getByText("2 entries replayed.").waitFor();
  assert.deepEqual(await bodies("orders"), ["order 1", `order 2 ${hostile}`]);

  await button("Clear the selection").click();
  await page.getByLabel(`Select message ${ids[2]}`).check();
  await button("Replay").click();
  await dialogSays("1 entry will be replayed.");
  await field("Destination queue").fill("other");
  await button("Replay entries").click();
  await page.getByText("1 entry replayed.").waitFor();
  assert.deepEqual(await bodies("other"), ["order 3"]);

  await button("Erase").click();
  await dialogSays("1 entry will be erased.");
  await button("Erase entries").click();
  await page.getByText(/^2 matches in/).waitFor();
  assert.deepEqual(await bodies("orders", "?history=true"), ["order 1", `order 2 ${hostile}`]);
  for (const action of ["Purge", "Delete queue"]) {
    await button(action).click();
    await dialogSays("The queue's history (2 entries now) will be deleted too.");
    await button("Cancel", page.getByRole("dialog")).click();
    await gone();
  }
  await button("Purge history").click();
  await page.getByRole("dialog").getByRole("textbox").fill("orders");
  await button("Purge entries").click();
  await page.getByText("Purged the history of orders.").waitFor();
  assert.deepEqual(await bodies("orders", "?history=true"), []);
  assert.equal((await bodies("orders")).length, 2, "purging the history took live messages");
  await follow("Tasks");
  for (const name of ["replay to other", "erase from the history"]) await page.getByRole("cell", { name }).waitFor();

  await follow("Settings");
  await page.getByLabel("Delivery rate").fill("1/h");
  await button("Save").click();
  await page.getByText("Saved the settings").waitFor();
  for (let i = 0; i < 2; i++) await api("queues/orders/receive", {}); // the rate holds back the second message
  await page.getByRole("list", { name: "Why messages are not moving" }).getByText("1/h").first().waitFor();

  await follow("History");
  await asMonitor();
  await page.getByText("Viewing messages requires the operator role.").waitFor();
  assert.ok(!(await links("Queue tabs")).includes("History"), "a monitor is offered the History tab");
}

// checkSchedules adds, replaces and removes a schedule.
async function checkSchedules() {
  const save = async (opener, values) => {
    await button(opener).click();
    for (const [name, value] of Object.entries(values)) await field(name).fill(value);
    await submit("Save", "schedule");
  };
  const nightly = { Name: "nightly", "Cron expression": "30 2 * * *", "Time zone": "Europe/Berlin", "Queue or topic": hostile, Body: body, TTL: "1h" };
  await api("queues", { name: hostile });
  await page.goto(`${url}/console/`);
  await follow("Admin", "Schedules");
  await page.getByText("No schedules.").waitFor();
  await save("Add a schedule", nightly);
  await page.getByRole("row", { name: `nightly 30 2 * * * Europe/Berlin ${hostile}` }).getByText(/:30:00 \(in /).waitFor();
  await accessible("the schedules");
  await fitsPhone("the schedules");

  const { schedules: [added] } = await api("schedules");
  assert.equal(added.message.body, body);
  await save("Edit", { "Cron expression": "0 6 * * 1" });
  await page.getByRole("row", { name: "nightly 0 6 * * 1 Europe/Berlin" }).waitFor();
  assert.deepEqual((await api("schedules")).schedules.map((s) => s.message), [added.message]);

  await button("Remove").click();
  await submit("Remove", "remove schedule");
  await page.getByText("No schedules.").waitFor();

  await save("Add a schedule", nightly);
  await asMonitor();
  await page.getByRole("row", { name: "nightly" }).waitFor();
  assert.equal(await page.locator("main button:not(.sort):visible").count(), 0, "a monitor is offered changes");
}

// checkSelection deletes a waiting message from a FIFO group, and moves the in-flight message that blocks the group.
async function checkSelection() {
  await api("queues", { name: "steps.fifo" });
  await api("queues", { name: "parked.fifo" });
  await api("queues/steps.fifo/messages", { messages: ["m1", "m2", "m3"].map((body) => ({ body, group: "g", dedup_id: body })) });
  await api("queues/steps.fifo/receive", { max: 1, visibility: "1h" });
  const bodies = async (queue) => (await api(`queues/${queue}/messages`)).messages.map((m) => m.body);
  await page.goto(`${url}/console/#/queues/steps.fifo`);
  await button("m2").click();
  await accessible("a waiting FIFO message");
  await button("Delete this message").click();
  await page.getByText("1 message will be deleted.").waitFor();
  await button("Delete messages").click();
  await page.getByText("1 message deleted.").waitFor();
  await button("m2").waitFor({ state: "detached" });
  assert.deepEqual(await bodies("steps.fifo"), ["m1", "m3"]);
  await button("m1").click();
  await button("Move this message").click();
  await field("Destination queue").fill("parked.fifo");
  await page.getByText("1 message will be moved.").waitFor();
  await submit("Move messages", "move message");
  assert.deepEqual(await bodies("parked.fifo"), ["m1"]);
  assert.equal((await api("queues/steps.fifo/receive", {})).messages[0].body, "m3");
  await api("queues/parked.fifo/messages", { messages: ["x1", "x2", "x3"].map((body) => ({ body, group: "g", dedup_id: body })) });
  await page.goto(`${url}/console/#/queues/parked.fifo?text=x`);
  await page.getByRole("row", { name: "x2" }).getByRole("checkbox").check();
  for (const [matches, left] of [["1 message", ["m1", "x1", "x3"]], ["2 messages", ["m1"]]]) { // the checked row, then all matches
    if (left.length === 1) await button("Select all matching messages").click();
    await button("Delete", page.locator(".selection")).click();
    await page.getByText(`${matches} will be deleted.`).waitFor();
    await button("Delete messages").click();
    await page.getByText(`${matches} deleted.`).waitFor();
    await button("x2").waitFor({ state: "detached" });
    assert.deepEqual(await bodies("parked.fifo"), left);
  }
  await page.goto(`${url}/console/#/queues/steps.fifo/tasks`);
  await page.getByRole("cell", { name: "delete", exact: true }).waitFor();
  if (screenshots) await accessible("the tasks of a selection");
}

// checkCluster uses the console of a standby, and removes the broker that holds no log replica.
async function checkCluster() {
  for (let i = 0; i < 1200 && !existsSync(clusterPorts); i++) await sleep(100);
  const nodes = JSON.parse(readFileSync(clusterPorts, "utf8"));
  const standby = `http://${nodes.find((n) => n.role === "standby" && n.node !== "c").admin}`;
  origins.push(standby);
  await page.goto(`${standby}/console/#/`);
  await page.getByText("Stored data").waitFor();
  await accessible("the overview of a cluster");
  await page.getByRole("link", { name: "Cluster", exact: true }).click();
  const removed = page.getByRole("cell", { name: "c", exact: true });
  await removed.waitFor();
  for (const { node } of nodes) {
    for (const what of ["Disk", "Memory"]) {
      const share = Number(await page.getByRole("meter", { name: `${what} of ${node}` }).getAttribute("value"));
      assert.ok(share > 0 && share < 1, `${what} of ${node}: ${share}`);
    }
  }
  assert.deepEqual(await links("Tabs"), [], "a cluster with one shard has a Shards tab");
  await accessible("the cluster");
  await button("Hand over").click();
  await submit("Cancel", "handover");
  await button("Remove broker").click();
  await field("Broker").selectOption("c");
  await submit("Remove", "remove broker");
  await page.getByText("Removed c.").waitFor();
  await removed.waitFor({ state: "detached" });
}

// checkNewShard adds shard 1, and moves the queue "pinned" to it.
async function checkNewShard() {
  await page.goto(`${url}/console/#/shards`);
  await button("Add").click();
  await submit("Add shard", "add shard");
  await button("Drain").waitFor();
  await page.goto(`${url}/console/#/queues/pinned/settings`);
  await page.locator("input").and(page.getByLabel("Shards", { exact: true })).fill("1"); // the previous page has a table with this label
  await button("Save").click();
  await page.getByText("A standard queue on shards 0, 1, with new messages going to shard 1.").waitFor();
  await api("queues/pinned/messages", { messages: [{ body: "a" }, { body: "b" }] });
  await metric("Ready", "2");
  await follow("Cluster", "Shards");
  await page.getByRole("row", { name: /^1 active [ab]1 yes \d 2 2/ }).waitFor();
  await accessible("the shards");
  await page.getByRole("link", { name: "Overview", exact: true }).click();
  await page.getByText("Queued messages on shard 0").waitFor();
  await metric("Ready", "2");
}

// checkLostShard expects that shard 1 is down.
async function checkLostShard() {
  await page.goto(`${url}/console/#/queues`);
  await page.getByRole("row", { name: "pinned standard 0, 1 –" }).waitFor();
  await accessible("the queues without a shard");
  await page.getByRole("link", { name: "View the shards" }).click();
  await page.getByRole("row", { name: /^1 active \S+ no – –/ }).waitFor();
  await accessible("the shards without a shard");
  await page.getByRole("link", { name: "Overview", exact: true }).click();
  await metric("Ready", "–");
  await accessible("the overview without a shard");
}

// checkFirstUser closes an open broker, and logs in with the password that the console shows beside its login page.
async function checkFirstUser() {
  await page.goto(`${url}/console/#/users`);
  await button("Add a user").click();
  await field("Name").fill("worker");
  await button("Add user", page.getByRole("dialog")).click();
  await button("Apply change").click();
  await heading("Log in");
  const shown = page.getByRole("status").locator("pre");
  await shown.nth(1).waitFor();
  await page.getByLabel("User name").fill("broker-admin");
  await page.getByLabel("Password or token").fill((await shown.nth(1).innerText()).trim());
  await button("Log in").click();
  await page.getByRole("row", { name: "worker" }).waitFor();
}

// checkConfiguration changes a declared setting and reloads a standby; see configuration_test.go.
async function checkConfiguration() {
  assert.ok((await context.request.post(`${url}/api/v1/login`, { data: { user: "ann", password: "p" } })).ok());
  await page.goto(`${url}/console/#/queues/orders/settings`);
  const timeout = page.getByLabel("Visibility timeout");
  await page.locator(".field", { has: timeout }).getByText("Declared in the configuration file").waitFor();
  await timeout.fill("5s");
  await button("Save").click();
  await page.locator(".warning", { hasText: "which declares visibility_timeout: 10m" }).waitFor();
  await accessible("the settings of a declared queue");
  await page.goto(`${url}/console/#/`);
  await button("Reload configuration").click();
  await submit("Reload", "reload");
  await page.getByRole("status").getByText(/Reloaded the configuration of node .*Restart to apply: node.expiry_grace/).waitFor();
  await page.locator(".warning", { hasText: /^shard 0: \w+: restart to apply node.expiry_grace$/m }).waitFor();
  await page.locator(".warning", { hasText: /\nshard 0: \w+: queue orders: visibility_timeout differs/ }).waitFor();
  await accessible("the overview with configuration problems");
}

// checkPayloads reads common kinds of message, watches a healthy queue, and looks for advice that does not apply.
async function checkPayloads() {
  const { listeners } = await api("node");
  const sqs = async (parameters) => (await fetch(`http://${listeners.sqs}`, { method: "POST", body: new URLSearchParams(parameters) })).text();
  await sqs({ Action: "Publish", Version: "2010-03-31", TopicArn: "arn:aws:sns:us-east-1:000000000000:events", Message: '{"order":42}' });
  const [host, port] = listeners.amqp.split(":");
  const connection = (await import("rhea")).default.connect({ host, port, reconnect: false });
  await new Promise((done) => connection.open_sender("mixed").once("accepted", done)
    .once("sendable", ({ sender }) => sender.send({ body: { item: "tea", sizes: [1, 2] }, durable: true })));
  connection.close();
  await api("topics/messages", { topic: "devices/7/up", messages: [{ body: "21.5" }] });

  await page.goto(`${url}/console/#/queues/mixed`);
  await button("21.5").click();
  await button("Publish a copy").click();
  await submit("Publish", "copy");
  await button("21.5").nth(1).waitFor();
  await button('{"order":42}').click();
  await button('"item": "tea", "sizes": [1, 2]').click();
  assert.deepEqual(await page.getByRole("region", { name: "Body" }).allInnerTexts(), ['{\n  "order": 42\n}', '"item": "tea"\n"sizes": [1, 2]']);
  await accessible("an SNS envelope and a map");

  await follow("Connect");
  await page.getByText("$queue/mixed").waitFor();
  const [, QueueUrl, arn] = await page.getByRole("row", { name: /^SQS/ }).locator("code").allInnerTexts();
  assert.ok((await sqs({ Action: "GetQueueAttributes", QueueUrl, "AttributeName.1": "QueueArn" })).includes(`>${arn}<`));
  const received = await sqs({ Action: "ReceiveMessage", QueueUrl, MaxNumberOfMessages: 10, "MessageAttributeName.1": "mqtt.topic" });
  assert.equal(received.match(/devices\/7\/up/g).length, 2, "the copy lacks the topic");

  await page.goto(`${url}/console/#/queues/work/settings`);
  const tabsAfter = async (code) => {
    await page.locator(`.findings [data-code="${code}"]`).waitFor({ state: "attached" });
    await button("Save").waitFor();
    return page.getByRole("navigation", { name: "Queue tabs" }).boundingBox();
  };
  const whileEmpty = await tabsAfter("ok");
  await api("queues/work/messages", { messages: [{ body: "job" }] });
  const { messages: [{ receipt }] } = await api("queues/work/receive", { visibility: "1h" });
  assert.deepEqual(await tabsAfter("in_flight"), whileEmpty, "the tabs have moved");
  assert.equal(await page.getByLabel("Shards").count(), 0);
  await accessible("a healthy queue");

  await api("queues/work/settle", { settlements: [{ receipt, action: "dead_letter" }] });
  await page.goto(`${url}/console/#/queues/dead`);
  await page.getByText("with the Move messages button").waitFor();
  await button("Move messages").click();
  assert.equal(await field("Destination").inputValue(), "back");
  await button("Cancel", page.getByRole("dialog")).click();

  await follow("Admin");
  for (const tab of ["Users", "Access keys", "Permissions", "Quotas", "Policies", "Schedules", "Definitions", "Backups"]) {
    await follow(tab);
    await page.locator(".tabs [aria-current]", { hasText: tab }).waitFor();
    await page.locator("main .about:visible").last().waitFor();
    assert.doesNotMatch(await page.locator("main").innerText(), /cluster|shard/i);
  }
}

// checkFlood goes from the Overview to the producer that floods a queue in explain_test.go.
async function checkFlood() {
  await page.goto(`${url}/console/#/`);
  const attention = page.getByRole("list", { name: "Queues that need attention" }).getByRole("listitem");
  const growing = attention.filter({ hasText: "is growing" });
  await growing.waitFor();
  await attention.filter({ hasText: "rejected: Deliveries keep failing" }).waitFor();
  await accessible("queues that need attention");
  await api("queues", { name: "idle" });
  await follow("Queues");
  await page.getByRole("row", { name: /^readings needs attention/ }).getByTitle("is growing").waitFor();
  await page.getByRole("row", { name: /^rejected needs attention/ }).waitFor();
  await page.getByRole("row", { name: /^idle standard/ }).waitFor();
  await accessible("the marked queues");
  await follow("Overview");
  await growing.getByRole("link", { name: "readings" }).click();
  await page.getByText(/^\d+ more findings?$/).click();
  await page.locator('.findings [data-code="backlog_growing"]', { hasText: "sensor-4" }).waitFor();
  await page.getByRole("link", { name: "Producers", exact: true }).click();
  await page.getByRole("row").nth(1).getByText(/^stomp connection \d+ \(client ID "<b>sensor-4"\) at 127/).waitFor();
  await accessible("the largest producers");
}

// checkLongNames checks that no table needs horizontal scrolling on a laptop, although every name is long.
async function checkLongNames() {
  await page.setViewportSize({ width: 1440, height: 900 });
  const queue = (await api("queues")).queues[0].name;
  for (const at of ["connections", "sessions", "queues", `queues/${queue}/consumers`, "topics", "bridges"]) {
    await page.goto("about:blank");
    await page.goto(`${url}/console/#/${at}`);
    await page.locator("main td").first().waitFor();
    const clipped = await page.locator(".scroll").evaluateAll((tables) => Math.max(...tables.map((t) => t.scrollWidth - t.clientWidth)));
    if (clipped > 0) failures.push(`${clipped} pixels of a table at ${at} are clipped`);
    if (/^\d+$/.test(await page.locator("main td").first().innerText())) failures.push(`the table at ${at} starts with an ID`);
  }
}

// checkBacklogs explains the queues of explain_test.go, names the holder of a message, and pauses a queue.
async function checkBacklogs() {
  const blocker = process.argv[5];
  const finding = (code, text) => page.locator(`.findings [data-code="${code}"]`, { hasText: text }).first().waitFor();
  const review = (what) => screenshots && accessible(what); // one page is enough to check the findings' accessibility
  await page.goto(`${url}/console/#/queues/blocked.fifo`);
  await finding("group_blocked", `behind message ${blocker}`);
  await button("Show group names").click();
  await finding("group_blocked", 'Group "');
  await metric("Ready", "0");
  await metric("Waiting for their group", "99");
  await page.getByRole("row", { name: /order 1 .*waiting.for.its.group.*customer-7/ }).getByRole("button").click();
  await page.locator(".properties").getByText(blocker).waitFor();
  await review("a blocked group");

  await page.goto(`${url}/console/#/queues/stuck`);
  await finding("prefetch_limit", "broker connection close");
  await page.setViewportSize({ width: 1360, height: 850 });
  const fifth = await button("order 4").boundingBox();
  assert.ok(fifth.y + fifth.height < 850, "the first screen shows fewer than five messages");
  assert.equal(await page.locator(".findings li:visible").count(), 1);
  await page.getByText(/^\d+ more findings?$/).click();
  const holder = page.getByRole("list", { name: "More findings" }).getByRole("link", { name: /^connection \d+$/ }).first();
  const [, id] = (await holder.innerText()).split(" ");
  await holder.click();
  await heading("Clients");
  await button(/^127/).first().click();
  await page.getByRole("heading", { name: `Connection ${id}` }).waitFor();
  await button("Close").click();
  assert.equal(await button("Disconnect").count(), 1, "the link leads to more than its connection");
  await page.goBack();
  await button("order 0").click();
  await page.locator(".properties").getByText(/^stomp connection \d+ at 127/).waitFor();
  await review("a message in flight");
  await page.getByRole("link", { name: "Consumers", exact: true }).click();
  await page.getByRole("row", { name: "5 (at limit) never" }).nth(1).waitFor();
  await accessible("consumers at their limit");
  await page.goto(`${url}/console/#/queues/polled/consumers`);
  await page.getByRole("row", { name: /^sqs client at \S+ 10 / }).waitFor();
  await review("polling clients");

  await page.goto(`${url}/console/#/queues/unread`);
  await finding("no_consumer", "1 message waiting");
  await button("Pause delivery").click();
  await button("Pause", page.getByRole("dialog")).click();
  await finding("paused", `broker queue resume --admin ${url} unread`);
  assert.deepEqual((await api("queues/unread/receive", {})).messages, []);
  await review("a paused queue");
  await page.getByRole("link", { name: "Queues", exact: true }).click();
  await page.getByRole("row", { name: /^blocked.fifo .*99 waiting for their group/ }).waitFor();
  await page.getByRole("row", { name: /^unread .*paused/ }).waitFor();
  await review("queues that are held back");
  await page.getByRole("link", { name: "unread", exact: true }).click();
  await button("Resume delivery").click();
  await button("Resume", page.getByRole("dialog")).click();
  await gone();
  assert.equal((await api("queues/unread/receive", {})).messages.length, 1);
}

async function checkTopics() {
  const publish = (topic, body, retain) => api("topics/messages", { topic, retain, messages: [{ body }] });
  await publish("lamps/hall", "was on", true);
  await publish("doors/front", "closed", true);
  await page.getByRole("link", { name: "Live", exact: true }).click();
  await page.getByLabel("Topic filter").fill("lamps/#");
  await page.getByLabel("Retained messages first").check();
  await button("Watch").click();
  await page.getByRole("row", { name: "lamps/hall retained was on" }).waitFor();
  await publish("doors/front", "open");
  await publish("lamps/desk", body);
  await page.getByRole("row", { name: "lamps/desk" }).getByText("XSS in body").waitFor();
  await page.getByRole("row", { name: "lamps/desk" }).getByText("Reached nobody").waitFor();
  await page.getByText("Watching lamps/#. 2 messages received.").waitFor();
  await accessible("the live messages");
  await fitsPhone("the live messages");
  await button("Stop").click();
  await page.getByText("Stopped.").waitFor();

  await page.getByRole("link", { name: "Retained", exact: true }).click();
  await page.getByRole("row", { name: "doors/front closed" }).waitFor();
  await accessible("the retained messages");
  // The tab does not poll, because each read is audited.
  await publish("lamps/hall", "now off", true);
  await page.waitForTimeout(2500);
  assert.equal(await page.getByText("now off").count(), 0);
  await button("Refresh").click();
  await page.getByRole("row", { name: "lamps/hall now off" }).waitFor();
  await page.getByLabel("Topic filter").fill("lamps/#");
  await button("Delete matching").click();
  await page.getByRole("dialog").getByText("1 retained message matching lamps/#").waitFor();
  await field("Type lamps/# to confirm").fill("lamps/#");
  await submit("Delete", "delete retained");
  await page.getByText("No matching retained messages.").waitFor();
  assert.deepEqual((await api("topics/retained")).retained.map((r) => r.topic), ["doors/front"]);
}

async function checkQueueList() {
  const firstRow = (name) => page.locator("tbody tr").first().locator("td").first().getByRole("link", { name, exact: true }).waitFor();
  await api("queues/orders.eu/messages", { messages: [{ body: "a" }, { body: "b" }, { body: "c" }] });
  await page.goto(`${url}/console/#/queues`);
  await button("Messages").click();
  await firstRow("orders.eu");
  await accessible("the sorted queues");
  await page.getByLabel("Search by name").fill("EAD");
  await firstRow("dead");
  await page.locator("tbody").getByRole("link", { name: "dead", exact: true }).click();
  await page.getByText("A standard dead-letter queue. It receives").getByRole("link", { name: hostile }).waitFor();
  await accessible("a dead-letter queue");
}

// checkSearch imports many dead letters, finds one by its content, exports it and redrives only it.
async function checkSearch() {
  const total = Number(process.env.LEASEMQ_DEAD_LETTERS ?? 2000);
  const wanted = `invoice ${total - 124}.`;
  const n = (x) => x.toLocaleString("en-US");
  await api("queues", { name: "failed" });
  await api("queues", { name: "invoices", settings: { dead_letter: { queue: "failed", max_receives: 3 } } });
  const letters = Array.from({ length: total }, (_, i) => JSON.stringify({
    body: `invoice ${i}.`, dead_letter: { source: "invoices", reason: i % 4 ? "max_receives" : "rejected" },
    attributes: i % 4 ? [] : [{ name: "dlqDeliveryFailureCause", value: hostile }],
  }));
  await page.goto(`${url}/console/#/queues/failed`);
  await button("Import").click();
  await field("File").setInputFiles({ name: "failed.jsonl", mimeType: "text/plain", buffer: Buffer.from(letters.toSpliced(1500, 0, "oops").join("\n")) });
  await button("Import", page.getByRole("dialog")).click();
  await page.getByText("Line 1501: ").waitFor();
  await page.getByText("Imported 1,500 messages.").waitFor();
  const utf16 = Buffer.from(`\ufeff${letters.toSpliced(1500, 0, "oops").join("\r\n")}`, "utf16le"); // as PowerShell saves it
  await field("File").setInputFiles({ name: "failed.jsonl", mimeType: "text/plain", buffer: utf16 });
  await field("Start at line").fill("1502");
  await submit("Import", "import");

  await page.getByRole("link", { name: "Dead letters", exact: true }).click();
  await page.getByRole("link", { name: `${n(total * 0.75)} exceeded max receives` }).waitFor();
  await accessible("the failures of a large queue");
  await page.getByRole("link", { name: `${n(total / 4)} rejected by a consumer` }).click();
  await page.getByText(`20 matches in 77 of ${n(total)} messages examined so far.`).waitFor();

  // Hold back a step of the search, so that there is time to cancel it. A small queue needs only one.
  const severalSteps = total >= 50_000;
  const laterSteps = severalSteps ? /\/messages\?.*after=/ : /\/messages\?/;
  await page.route(laterSteps, () => {});
  await page.getByLabel("Text in the body").fill(wanted);
  await button("Search").click();
  await page.getByText(new RegExp(`^0 matches in ${severalSteps ? "[1-9][\\d,]+" : 0} of ${n(total)} messages\\.$`)).waitFor();
  await button("Cancel").click();
  await page.unroute(laterSteps);
  await button("Continue the search").click();
  await page.getByText(`1 match in all ${n(total)} messages.`).waitFor();
  await page.getByRole("checkbox", { name: "Select message" }).check();
  await accessible("a search");

  await button("Export").click();
  const download = page.waitForEvent("download");
  await submit("Download", "export");
  assert.equal(JSON.parse(readFileSync(await (await download).path(), "utf8")).body, wanted);
  await button("Redrive").click();
  await page.getByText("1 message will be redriven.").waitFor();
  await button("Redrive messages").click();
  await page.getByText(`0 matches in all ${n(total - 1)} messages.`).waitFor();
  assert.deepEqual((await api("queues/invoices/messages")).messages.map((m) => m.body), [wanted]);
}

async function create(name, deadLetterQueue = "") {
  await page.goto(`${url}/console/#/queues`);
  await button("Add a new queue").click();
  await field("Name").fill(name);
  if (deadLetterQueue) await field("Dead-letter queue").fill(deadLetterQueue);
  if (deadLetterQueue) await submit("Add queue", "new queue");
  else await button("Add queue", page.getByRole("dialog")).click();
  await heading(name);
}

async function checkAllPages() {
  await page.goto(url);
  await heading("Overview");
  await page.getByRole("heading", { name: "Getting started" }).waitFor();
  await page.getByText("Node is ready").waitFor();
  await accessible("the overview of a new broker");
  step("overview loaded");

  await create("dead");
  await create(hostile, "dead");
  await page.getByText("The queue is empty. Publish").waitFor();
  await button("Publish message").click();
  await field("Body").fill(body);
  await button("Add an attribute").click();
  await field("Attribute name").fill("markup");
  await field("Attribute value").fill(hostile);
  await submit("Publish", "publish");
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
  await page.getByText("1 message will be deleted.").waitFor();
  await submit("Delete messages", "delete message");
  await rows(1);
  step("copy published and one message deleted");

  const { messages: [got] } = await api(`${queue}/receive`, {});
  assert.equal(got.body, body);
  await api(`${queue}/settle`, { settlements: [{ receipt: got.receipt, action: "dead_letter" }] });
  await page.getByRole("link", { name: "Dead letters", exact: true }).click();
  await page.getByText("rejected by a consumer").waitFor();
  await accessible("the dead letters");
  await button("Redrive all 1").click();
  await page.getByRole("dialog").getByText("broker queue redrive").waitFor();
  await submit("Start", "move");
  await page.getByRole("cell", { name: "completed" }).waitFor();
  await accessible("the tasks");
  await page.goBack();
  await heading("Dead letters");
  step("dead letter redriven");

  const [host, port] = (await api("node")).listeners.stomp.split(":");
  connect(port, host).unref().resume().write("CONNECT\nclient-id:app\n\n\0SUBSCRIBE\nid:1\ndestination:/topic/t\n" +
    "durable-subscription-name:s\n\n\0SUBSCRIBE\nid:2\ndestination:/queue/dead\n\n\0");
  await page.goto(`${url}/console/#/queues/dead/consumers`);
  await page.getByRole("cell", { name: "app", exact: true }).waitFor();
  await metric("Consumers", "1");
  await accessible("the consumers of a queue");
  await fitsPhone("the consumers of a queue");
  await follow("Charts");
  await chart("Consumers").getByRole("img", { name: /maximum \d/ }).waitFor();
  await page.goto(`${url}/console/#/`);
  await page.locator(".usage div", { hasText: "STOMP" }).getByText("1", { exact: true }).waitFor();
  await page.locator(".usage div", { hasText: "File system" }).getByText(/iB of .*iB/).waitFor();
  assert.equal(await page.getByRole("heading", { name: "Getting started" }).count(), 0, "a broker with queues shows the examples");
  await chart("Connections").getByRole("img", { name: /maximum \d/ }).waitFor();
  await page.goto(`${url}/console/#/connections`);
  await heading("Clients");
  await button("Disconnect").waitFor();
  await accessible("the connections");
  await fitsPhone("the connections");
  await button((await api("connections")).connections[0].remote).click();
  await button("Trace for one minute").click();
  await page.getByText("Tracing.").waitFor();
  await api("topics/messages", { topic: "t", messages: [{ body: "traced" }] });
  await page.getByRole("cell", { name: "acknowledge", exact: true }).first().waitFor();
  await accessible("the trace of a connection");
  await button("Close").click();
  await gone();
  await button("Disconnect").click();
  await submit("Disconnect", "disconnect");
  await page.getByText("No connections found").waitFor();
  await page.goto(`${url}/console/#/queues`);
  await page.getByLabel("Show internal queues").check();
  await page.getByRole("link", { name: "dsub/app/s" }).waitFor();
  await page.goto(`${url}/console/#/topics`);
  await page.getByText("No bindings.").waitFor();
  await page.getByRole("link", { name: "Subscriptions", exact: true }).click();
  await page.getByRole("row", { name: "t dsub/app/s stomp" }).waitFor();
  await accessible("the subscriptions");
  await page.goto(`${url}/console/#/sessions`);
  await button("Delete").waitFor();
  await accessible("the sessions");
  await fitsPhone("the sessions");
  await button("Delete").click();
  await field("Type dsub/app/s to confirm").fill("dsub/app/s");
  await submit("Delete", "delete session");
  await page.getByText("No sessions found").waitFor();
  step("client disconnected and its session deleted");

  await checkSelection();
  step("waiting FIFO message deleted");

  await checkDiscards();
  step("discard confirmed");

  await checkCharts();
  step("charts show an hour of history");

  await page.goto(`${url}/console/#/queues/dead/settings`);
  await page.locator(".field", { has: page.getByLabel("Retention") }).getByText("From policy dead").waitFor();
  assert.equal(await page.getByText("From policy").count(), 2, "only the retention and the tags come from a policy");
  await page.getByText("All settings").click();
  await accessible("the settings of a queue");
  await page.getByRole("row", { name: "tags.team billing" }).getByRole("link").click();
  await page.getByRole("row", { name: "orders.> queues" }).getByText("dead_letter.max_receives: 7").waitFor();
  await accessible("the policies");
  assert.deepEqual(await links("Pages"), ["Overview", "Queues", "Dead letters", "Topics", "Clients", "Admin"]);
  assert.deepEqual(await links("Tabs"), ["Users", "Access keys", "Permissions", "Quotas", "Policies", "Schedules", "Definitions", "Backups"]);
  await page.evaluate(() => { location.hash = "#/bridges"; });
  await page.getByText("No bridges are configured.").waitFor();
  await create("orders.eu");
  await page.getByRole("link", { name: "DLQ.orders.eu", exact: true }).waitFor();

  await page.goto(`${url}/console/#/topics`);
  await button("Add binding").click();
  await field("Filter").fill("orders/#");
  await field("Queue").fill("dead");
  await submit("Bind", "bind");
  await button("Publish").click();
  await field("Topic").fill("/topic/shop.paid");
  await submit("Publish", "topic publish");
  await page.getByText('use the topic "shop/paid"').waitFor();
  await button("Publish").click();
  await submit("Cancel", "topic publish");
  await button("Unbind").waitFor();
  await accessible("the topics");
  assert.deepEqual(await links("Tabs"), ["Bindings", "Subscriptions", "Retained", "Live"]);
  await button("Unbind").click();
  await submit("Unbind", "unbind");
  await checkTopics();
  step("topic watched and retained messages deleted");
  await checkQueueList();

  await page.goto(`${url}/console/#/backups`);
  await button("Create backup").click();
  await submit("Create", "create backup");
  await button("Delete").waitFor();
  await accessible("the backups");
  await button("Download backup").click();
  const [archive] = await Promise.all([page.waitForEvent("download"), submit("Download", "download backup")]);
  assert.ok(readFileSync(await archive.path()).includes("ustar"), "the backup is not a tar file");
  await button("Delete").click();
  await submit("Cancel", "delete backup");

  for (const [at, name] of [["queues", "Queues"], ["cluster", "Cluster"]]) {
    await page.goto(`${url}/console/#/${at}`);
    await heading(name);
    await page.waitForFunction(() => document.querySelector("main :is(tbody tr, .empty:not([hidden]))"));
    await accessible(`the ${at} page of a standalone broker`);
  }
  for (const part of ["bindings", "connect"]) {
    await page.goto(`${url}/console/#/${queue}/${part}`);
    await heading(hostile);
    await page.locator({ bindings: ".empty", connect: ".addresses code" }[part]).first().waitFor();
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
  await submit("Purge messages", "purge");
  await metric("Ready", "0");
  await button("Delete queue").click();
  await page.getByRole("dialog").getByRole("textbox").fill(hostile);
  deleted = true;
  await submit("Delete", "delete queue");
  await heading("Queues");
  await page.getByRole("link", { name: "dead", exact: true }).waitFor();
  assert.equal(await page.getByRole("link", { name: hostile, exact: true }).count(), 0, "the deleted queue is still listed");
  step("the queue is purged and deleted");

  await checkSearch();
  step("one of many dead letters is found and redriven");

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
  await follow("Admin", "Policies");
  await page.getByText("No policies.").waitFor();
  assert.deepEqual(await links("Tabs"), ["Quotas", "Policies", "Schedules", "Bridges"], "the tabs of a monitor, without a data directory");
  await accessible("the policies of a broker that has none");
  await page.getByRole("link", { name: "Bridges", exact: true }).click();
  await page.getByRole("row", { name: "us/audit out queue audit disconnected 0" }).getByText("ago: amqp://127.0.0.1:1").waitFor();
  await accessible("the bridges");
  await follow("Topics", "SNS");
  await page.getByRole("row", { name: "events 2 sns/events" }).waitFor();
  await accessible("the SNS topics");
  await page.getByRole("link", { name: "events", exact: true }).click();
  await page.getByRole("row", { name: "sqs nowhere queue missing envelope" }).getByText('["<b>new</b>"]').waitFor();
  await page.getByRole("row", { name: /http:\/\/127\.0\.0\.1:1 webhook [0-9a-f]{16} pending/ }).getByText("sns.allowed_endpoints").waitFor();
  await accessible("the subscriptions of an SNS topic");
  await fitsPhone("the subscriptions of an SNS topic");
  await page.getByRole("link", { name: "Overview", exact: true }).click();
  await page.getByText("Resident").waitFor();
  assert.ok(await chart("Disk").isHidden(), "a broker without a data directory shows the disk panel");
  await page.getByRole("link", { name: "Queues", exact: true }).click();
  await heading("Queues");
  await context.clearCookies();
  await page.getByRole("link", { name: "LeaseMQ", exact: true }).click();
  await heading("Log in");
  step("logged in and out with two roles");

  await checkCluster();
  step("a broker is removed from the cluster");
}

await run({
  "--single-sign-on": checkSingleSignOn,
  "--payloads": checkPayloads,
  "--routing": checkRouting,
  "--history": checkHistory,
  "--risky-replay": checkRiskyReplay,
  "--schedules": checkSchedules,
  "--users": checkUsers,
  "--first-user": checkFirstUser,
  "--backlogs": checkBacklogs,
  "--flood": checkFlood,
  "--long-names": checkLongNames,
  "--trace": checkTrace,
  "--configuration": checkConfiguration,
  "--new-shard": checkNewShard,
  "--lost-shard": checkLostShard,
}, checkAllPages);
