// Checks the Overview of a large broker, and what the shared forms, pagers and message lists do.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { accessible, api, button, expectStatus, field, gone, metric, noticed, page, run, screenshots, step, url } from "./browser.mjs";

const dialog = page.getByRole("dialog");
const open = (at) => page.goto(`${url}/console/#/${at}`);
const says = (text) => page.getByText(text).first().waitFor();
const press = (name) => button(name, dialog).click();
const refused = (text) => page.getByRole("alert").filter({ hasText: text }).waitFor();
const send = async (queue, ...messages) => (await api(`queues/${queue}/messages`, { messages })).messages;
const focused = (name) => page.locator(":focus", { hasText: name }).and(page.locator("a, button")).waitFor();
const review = (what) => screenshots && accessible(what);

async function finish(name, notice) {
  await press(name);
  await gone();
  await noticed(notice);
}

async function pressKey(control) {
  await control.focus();
  await page.keyboard.press("Enter");
}

// checkOverview expects 5,000 queues. It fills 120 of them, and keeps another one busy but empty.
async function checkOverview() {
  const work = (i) => `work-${String(i).padStart(4, "0")}`;
  for (let i = 0; i < 120; i++) {
    await send(work(i), { body: "held" }, { body: "ready" }, { body: "ready" }, { body: "later", delay: "1h" });
    await api(`queues/${work(i)}/receive`, { visibility: "1h" });
  }
  const busy = work(4999);
  async function passMessage() {
    await send(busy, { body: "passing" });
    const { messages: [{ receipt }] } = await api(`queues/${busy}/receive`, {});
    await api(`queues/${busy}/settle`, { settlements: [{ receipt, action: "delete" }] });
  }
  await open("");
  await metric("Ready", "240");
  await metric("In flight", "120");
  await metric("Delayed", "120");
  await metric("Queues", "5,000");
  const first = page.getByRole("region", { name: "Busiest queues" }).locator("tbody tr").first();
  const leads = first.filter({ hasText: new RegExp(`${busy}[\\d.,]+/s`) });
  for (const deadline = Date.now() + 120_000; !await leads.count(); await sleep(50)) {
    assert.ok(Date.now() < deadline, `${busy} is not the busiest queue`);
    await passMessage();
  }
  await review("the overview of many queues");

  await open("queues");
  await pressKey(page.getByRole("link", { name: "Next page" }));
  await says("51–100 of 5,000");
  await focused("Next page");
  await page.goBack();
  await says("1–50 of 5,000");
}

async function checkLongQueue() {
  const sent = await send("long", ...Array.from({ length: 45 }, (_, i) => ({ body: `number ${i}.` })));
  const foreign = "12345678-1234-1234-1234-123456789abc";
  await send("long", { body: `reply to ${sent[30].id} for ${foreign}` });
  await open("queues/long");
  await says("1–20 of 46");
  await pressKey(button("Next"));
  await says("21–40 of 46");
  await focused("Next");
  await page.keyboard.press("Enter");
  await focused("Previous");
  await page.getByLabel("Order", { exact: true }).selectOption("Newest first");
  await page.locator("tbody tr:first-child", { hasText: "reply to" }).waitFor();
  await page.reload();
  await page.locator("tbody tr:first-child", { hasText: "reply to" }).waitFor();

  async function search(text) {
    await page.getByLabel("Text in the body").fill(text);
    await button("Search").click();
  }
  await search(` ${sent[30].id} `);
  await says("1 match in all 46");
  await button("number 30.").waitFor();
  await review("a search for an ID");
  await button("Look for it in the bodies instead").click();
  await says("reply to");
  await search("number 7.");
  await button("number 7.").waitFor();
  await search(foreign);
  await says("reply to");
}

async function checkStatesAndSelection() {
  await send("orders", { body: "first" }, { body: "second" }, { body: "soon", delay: "3s" }, { body: "brief", ttl: "3s" });
  await open("queues/orders");
  await page.getByRole("row", { name: "soon" }).getByRole("cell", { name: "ready" }).waitFor();
  await page.getByRole("row", { name: /brief.*ready/ }).waitFor({ state: "detached" });
  for (const name of ["first", "second"]) await page.getByRole("row", { name }).getByRole("checkbox").check();
  await button("second").click();
  await button("Delete this message").click();
  await finish("Delete messages", "1 message deleted");
  await says("With 1 selected message:");
  const { receipt } = (await api("queues/orders/messages?text=first")).messages[0];
  await api("queues/orders/settle", { settlements: [{ receipt, action: "delete" }] });
  await page.getByRole("row", { name: /first.*no\slonger/ }).waitFor();
  await button("Select all messages").waitFor();
  await review("a message that is gone");
}

async function checkInheritedSettings() {
  await open("queues/limited/settings");
  const rate = page.getByLabel("Delivery rate", { exact: true });
  await says("From policy");
  await rate.fill("");
  await button("Save").click();
  await refused("Nothing was saved. Delivery rate is 5/s, which is from policy");
  await rate.fill("fast");
  await button("Save").click();
  await refused(/^Delivery rate: /);
  await rate.fill("unlimited");
  await button("Save").click();
  await noticed("Saved the settings");
  await page.getByText(/From policy/).waitFor({ state: "hidden" });
  await rate.fill("");
  await button("Save").click();
  await noticed("Delivery rate is now 5/s, which is from policy");
}

async function checkNames() {
  await api("queues", { name: "spaced " });
  await open("queues");
  await says("spaced␣");
  await button("Add a new queue").click();
  await field("Name").fill("billing ");
  await field("Dead-letter queue").fill("dead");
  await field("Max receives").fill("0");
  await field("Dead-letter queue").fill("");
  await dialog.getByText(/queue create .*billing$/).waitFor();
  await review("a name with a space");
  await finish("Add queue", "Added queue billing.");

  await send("billing", { body: "bill" });
  await button("Move messages").first().click();
  await field("Queue").fill("spaced ");
  await finish("Start", "Started moving");
  assert.equal((await api("queues/billing/tasks")).tasks[0].destination, "spaced ");
}

async function checkCopy() {
  const attributes = [{ name: "a b", type: "String", value: "1" }, { name: "empty", type: "String" }, { name: " x", type: "String", value: "2" }];
  const line = JSON.stringify({ body: "odd", protocol: "stomp", attributes });
  await fetch(`${url}/api/v1/queues/odd/import`, { method: "POST", headers: { "Content-Type": "application/x-ndjson" }, body: line });
  await open("queues/odd");
  await button("odd").click();
  await button("Publish a copy").click();
  await field("TTL").fill("soon");
  await press("Publish");
  await refused(/^TTL: (?!.*\/messages)/);
  await review("an error of a field");
  await field("TTL").fill("");
  await finish("Publish", "Published to odd");
  const { messages } = await api("queues/odd/export");
  assert.deepEqual(messages.map((m) => [m.protocol, m.attributes]), [["stomp", attributes], ["stomp", attributes]]);
}

async function checkTopics() {
  await open("topics");
  await button("Publish").click();
  await field("Topic").fill("lamps/hall");
  await field("Body").fill("on");
  await field("Retain").check();
  await finish("Publish", "It is retained for future subscribers of lamps/hall.");
  const { retained: [{ message }] } = await api("topics/retained");
  assert.equal((await api(`topics/retained?search=${message.id}`)).retained.length, 1);

  await open("sns/events");
  await button("Publish").click();
  await field("Subject").fill("Hello");
  await field("Body").fill("news");
  assert.ok(await field("Retain").isHidden());
  await review("the SNS publish form");
  await finish("Publish", "Copied to orders");
  assert.equal(JSON.parse((await api("queues/orders/messages?reverse=true")).messages[0].body).Subject, "Hello");

  await button("Add a subscription").click();
  await field("Queue or URL").fill("long");
  await field("Filter policy").fill('{"a": {"b": ["c"]}}');
  await press("Subscribe");
  await refused("Filter policy tests: JSON body");
  await press("Cancel");
}

await run({ "--overview": checkOverview }, async () => {
  expectStatus(400);
  for (const check of [checkLongQueue, checkStatesAndSelection, checkInheritedSettings, checkNames, checkCopy, checkTopics]) {
    await check();
    step(check.name);
  }
});
