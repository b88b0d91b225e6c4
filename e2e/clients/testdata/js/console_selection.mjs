// Checks that the actions on a queue's page apply to what it shows. See browser.mjs for the command line.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { accessible, api, button, context, expectStatus, field, gone, holdChange, noticed, page, run, url } from "./browser.mjs";

const open = (where) => page.goto(`${url}/console/#/queues/${where}`);
const send = (queue, ...texts) => api(`queues/${queue}/messages`, { messages: texts.map((body) => ({ body })) });
const stored = async (queue, query = "") => (await api(`queues/${queue}/messages?limit=100${query}`)).messages;
const bodies = async (queue, query) => (await stored(queue, query)).map((m) => m.body);
const says = (text) => page.getByText(text).waitFor();
const inDialog = (name) => button(name, page.getByRole("dialog"));
const tick = (name) => page.getByRole("row", { name }).getByRole("checkbox").check();
const isTask = (request) => request.method() === "POST" && request.url().endsWith("/tasks") && !request.postDataJSON().dry_run;

// confirm submits a dialog, and waits until it has requested its task.
const confirm = (name) => Promise.all([page.waitForRequest(isTask), inDialog(name).click()]);

async function settle(queue, action) {
  const { messages } = await api(`queues/${queue}/receive`, { max: 10 });
  await api(`queues/${queue}/settle`, { settlements: messages.map(({ receipt }) => ({ receipt, action })) });
}

async function search(text, status) {
  await page.getByLabel("Text in the body").fill(text);
  await button("Search").click();
  await says(status);
}

async function download(control) {
  const [file] = await Promise.all([page.waitForEvent("download"), control.click()]);
  return readFileSync(await file.path());
}

// checkCopies deletes one of two dead letters with the same ID, and erases one of the history's entries with that ID.
async function checkCopies() {
  await api("queues", { name: "dead", settings: { history: "1h" } });
  for (const name of ["a", "b", "c"]) {
    await api("queues", { name, settings: { dead_letter: { queue: "dead", max_receives: 3 } } });
    await api("topics/bindings", { queue: name, filter: "news" });
  }
  await api("topics/messages", { topic: "news", messages: [{ body: "copy" }] });
  for (const name of ["a", "b", "c"]) await settle(name, "dead_letter");
  await open("dead");
  await says("1–3 of 3 messages");
  assert.equal(new Set((await stored("dead")).map((m) => m.id)).size, 1);
  await page.getByRole("checkbox").nth(1).check();
  await button("Redrive").waitFor();
  await button("Delete").click();
  await says("1 message will be deleted.");
  const broker = await holdChange(isTask);
  await confirm("Delete messages");
  await broker.fail();
  await says("the broker failed");
  await inDialog("Delete messages").click();
  await noticed("1 message deleted.");
  assert.deepEqual((await stored("dead")).map((m) => m.dead_letter.source), ["a", "c"]);

  await settle("dead", "delete");
  const before = (await stored("dead", "&history=true")).length;
  await open("dead/history");
  await says(`1–${before} of ${before} entries`);
  await page.getByRole("checkbox").first().check();
  await button("Replay").click();
  await says("1 entry will be replayed.");
  await inDialog("Replay entries").click();
  await noticed("1 entry replayed.");
  await button("Erase").click();
  await inDialog("Erase entries").click();
  await noticed("1 entry erased.");
  assert.deepEqual(await bodies("dead"), ["copy"]);
  assert.equal((await stored("dead", "&history=true")).length, before - 1);
}

// checkNoWidening tries everything that could add to a selection.
async function checkNoWidening() {
  await api("queues", { name: "orders", settings: { priority: true } });
  await api("queues", { name: "parked" });
  await send("orders", ...Array.from({ length: 45 }, (_, i) => JSON.stringify({ orderId: 100 + i })));
  await open("orders");
  await says("1–20 of 45 messages");
  await button("Select all messages").waitFor();
  await tick(":101}");
  assert.equal(await button("Redrive").count(), 0, "an ordinary message can be redriven");
  await button("Next").click();
  await tick(":125}");
  await button("Next").click();
  await says("41–45 of 45 messages");
  await button("Previous").click();
  await says("With 2 selected messages (1 not on this page):");
  await accessible("a selection");
  await send("orders", "later");
  await button("Refresh").click();
  await says("1–20 of 46 messages");
  await button("Export").click();
  await says("2 messages will be exported.");
  assert.equal(String(await download(inDialog("Download"))).trim().split("\n").length, 2);
  await gone();

  await search("Jörg", "0 matches in all 46 messages.");
  await says("or encoded in Base64.");

  await search('"ORDERID": 11', "10 matches in all 46 messages.");
  assert.equal(await button("Delete").count(), 0, "a search selects its matches");
  await button("Select all matching messages").click();
  await page.getByLabel("Text in the body").fill('"ORDERID": 115');
  await says("Press Search to apply them.");
  assert.equal(await button("Delete").count(), 0, "an action uses the earlier search");
  assert.ok(await button("Export").isDisabled());

  await search('"ORDERID": 11', "10 matches in all 46 messages.");
  await button("Select all matching messages").click();
  const urgent = () => api("queues/orders/messages", { messages: [{ body: '{"orderId":11}', priority: 9 }] });
  await urgent();
  await button("Move").click();
  await says("10 messages will be moved.");
  await says('Filter: body contains ""ORDERID": 11".');
  await field("Destination queue").fill("parked");
  const broker = await holdChange(isTask);
  await confirm("Move messages");
  await urgent();
  await broker.release();
  await noticed("10 messages moved.");
  assert.deepEqual(await bodies("parked"), Array.from({ length: 10 }, (_, i) => `{"orderId":${110 + i}}`));
}

// checkMoveAll moves the ready messages while a more urgent one arrives.
async function checkMoveAll() {
  await api("queues", { name: "inbox", settings: { priority: true } });
  await api("queues", { name: "archive" });
  await send("inbox", "counted");
  await open("inbox");
  await says("1–1 of 1 message");
  await button("Move messages").click();
  await says("1 ready message will be moved.");
  await api("queues/inbox/messages", { messages: [{ body: "later", priority: 9 }] });
  await page.getByRole("dialog").getByRole("textbox").fill("archive");
  await inDialog("Start").click();
  await page.getByRole("cell", { name: "completed" }).waitFor();
  assert.deepEqual([await bodies("archive"), await bodies("inbox")], [["counted"], ["later"]]);
}

// checkRedriveAll redrives the dead letters while another one arrives. One message has no source queue.
async function checkRedriveAll() {
  await api("queues", { name: "failed" });
  await api("queues", { name: "work", settings: { dead_letter: { queue: "failed", max_receives: 3 } } });
  await send("failed", "stray");
  await send("work", "counted");
  await settle("work", "dead_letter");
  await open("failed");
  await says("1–2 of 2 messages");
  await button("Move messages").click();
  await says("1 ready message will be moved. 1 ready message without a source queue will stay.");
  await says("broker queue redrive");
  await send("work", "later");
  await settle("work", "dead_letter");
  await inDialog("Start").click();
  await page.getByRole("cell", { name: "completed" }).waitFor();
  assert.deepEqual([await bodies("work"), await bodies("failed")], [["counted"], ["stray", "later"]]);
}

// checkBodies copies and downloads bodies, and purges their queue.
async function checkBodies() {
  const long = `\ufeffstart\r\n${"ü".repeat(70_000)}`;
  const binary = Buffer.from([0, 255, 13, 10, 128]);
  await api("queues", { name: "files" });
  await api("queues/files/messages", { messages: [{ body: long }, { body_base64: binary.toString("base64") }] });
  await context.grantPermissions(["clipboard-read", "clipboard-write"]);
  await open("files");
  for (const [i, bytes] of [binary, Buffer.from(long)].entries()) {
    await page.locator(".open").nth(1 - i).click();
    assert.ok(bytes.equals(await download(button("Download body").first())), "the download differs from the body");
  }
  await page.getByRole("button", { name: "Copy: Body" }).first().click();
  await says("Copied");
  assert.ok((await page.evaluate(() => navigator.clipboard.readText())).endsWith("ü".repeat(70_000)));

  await button("Move messages").click();
  await says("2 ready messages will be moved.");
  assert.deepEqual(await field("Destination").locator("option").allInnerTexts(), ["Another queue"]);
  await inDialog("Cancel").click();
  await button("Purge").click();
  await page.getByRole("dialog").getByRole("textbox").fill("files");
  await inDialog("Purge messages").click();
  await says("The queue is empty. Publish");
}

// checkTrace clears a filter that hid a message's later events.
async function checkTrace() {
  await open("files/trace");
  await button("Start tracing").click();
  await says("Tracing.");
  await send("files", "traced");
  await page.getByRole("cell", { name: "enqueued" }).waitFor();
  await page.getByLabel("Filter events").fill("returned");
  await settle("files", "delete");
  await send("files", "released");
  await settle("files", "release");
  await page.getByRole("cell", { name: "returned" }).waitFor();
  await page.getByLabel("Filter events").fill("");
  await page.getByRole("cell", { name: "acknowledged" }).waitFor();
}

// checkSettings edits a queue's settings while it is paused and while a second user changes them.
async function checkSettings() {
  const change = (settings) => api("queues/jobs.fifo", settings, "PATCH");
  const settings = async () => (await api("queues/jobs.fifo")).effective_settings;
  const retention = page.getByLabel("Retention", { exact: true });
  await api("policies/slow-jobs", { match: "jobs.>", settings: { visibility_timeout: "5m" } }, "PUT");
  await api("queues", { name: "jobs.fifo" });
  await open("jobs.fifo/settings");
  await says("From policy slow-jobs.");
  await retention.fill("3d");
  await page.getByLabel("Content-based deduplication").selectOption("on");
  await change({ delay: "7s" });
  await button("Pause delivery").click();
  await inDialog("Pause").click();
  await noticed("Paused delivery from jobs.fifo.");
  await button("Resume delivery").waitFor();
  assert.equal(await page.getByLabel("Delay", { exact: true }).inputValue(), "7s");
  assert.equal(await retention.inputValue(), "3d");

  expectStatus(409);
  await change({ retention: "9d" });
  await button("Save").click();
  await says("Nothing was saved");
  await says("Someone else has changed this to 9d.");
  assert.equal((await settings()).retention, "9d");
  await button("Save").click();
  await noticed("Saved the settings");
  const { retention: saved, delay, content_dedup: dedup } = await settings();
  assert.deepEqual([saved, delay, dedup], ["3d", "7s", true]);
}

await run({
  async "--selection"() {
    await checkCopies();
    await checkNoWidening();
    await checkMoveAll();
    await checkRedriveAll();
  },
  async "--queue"() {
    await checkBodies();
    await checkTrace();
    await checkSettings();
  },
});
