// Checks the publish form, and the management of SNS topics and subscriptions.
import assert from "node:assert/strict";
import {
  accessible, api, button, expectStatus, field, fitsPhone, follow, gone, holdChange, noticed, page, run, url,
} from "./browser.mjs";

const dialog = page.getByRole("dialog");
const press = (name) => button(name, dialog).click();
const open = (hash) => page.goto(`${url}/console/#/${hash}`);
const messages = async (queue) => (await api(`queues/${queue}/messages`)).messages;

async function finish(name, notice) {
  await press(name);
  await gone();
  await noticed(notice);
}

async function addAttribute(name, type, value) {
  await press("Add an attribute");
  await field("Attribute name").last().fill(name);
  await field("Attribute type").last().selectOption(type);
  await field("Attribute value").last().fill(value);
}

async function checkPublish() {
  const data = Buffer.from([0, 255, 254, 13, 10]);
  await open("queues/orders");
  await button("Publish message").click();
  await field("Body format").selectOption("file");
  await field("File").setInputFiles({ name: "a.png", mimeType: "image/png", buffer: data });
  await addAttribute("total", "Number", "7");
  await addAttribute("key", "Binary", "?");
  await field("TTL").fill("1h");
  await accessible("the publish form");
  await press("Publish");
  await dialog.getByText("the attribute key is not valid Base64").waitFor();
  await field("Attribute value").last().fill("YWJj");
  const failing = await holdChange();
  await press("Publish");
  await failing.fail();
  await dialog.getByText("the broker failed").waitFor();
  await finish("Publish", "Published to orders");

  await button("5 bytes of binary data").click();
  await button("Publish a copy").click();
  await field("Attribute value").first().fill("8");
  await finish("Publish", "Published to orders");
  const want = (total) => [data.toString("base64"), "image/png", "1h0m0s", [
    { name: "total", type: "Number", value: total }, { name: "key", type: "Binary", value: "abc" },
  ]];
  const got = (await messages("orders")).map((m) => [m.body_base64, m.content_type, m.ttl, m.attributes]);
  assert.deepEqual(got, [want("7"), want("8")]);

  for (const [hash, opener] of [["queues/ids.fifo", "Publish message"], ["sns/ids.fifo", "Publish"]]) {
    await open(hash);
    await page.getByRole("heading", { name: "ids.fifo" }).waitFor();
    await button(opener).click();
    await field("Deduplication ID").and(page.locator(":required")).waitFor();
    await press("Cancel");
  }
  await open("queues/hashed.fifo");
  await button("Publish message").click();
  await field("Group").fill("g");
  await finish("Publish", "Published to hashed.fifo");

  const message = { body_base64: "AP8=", ttl: "1h", attributes: [{ name: "n", type: "Number.int", value: "1" }] };
  await api("schedules/nightly", { cron: "0 0 1 1 *", queue: "orders", message }, "PUT");
  await open("schedules");
  await button("Edit").click();
  await field("TTL").fill("2h");
  await finish("Save", "nightly");
  assert.deepEqual((await api("schedules")).schedules[0].message, { ...message, ttl: "2h0m0s" });
}

async function checkSNS() {
  const topics = "plugins/sns/topics";
  expectStatus(400, 409);
  await open("sns");
  await button("Add a topic").click();
  await field("Name").fill("orders.fifo");
  await field("Content-based deduplication").check();
  const slow = await holdChange();
  await press("Add");
  await slow.held;
  await page.keyboard.press("Escape");
  await slow.release();
  await noticed("Added SNS topic orders.fifo.");

  await button("Add a subscription").click();
  await field("Queue or URL").fill("large");
  await field("Filter policy").fill("{");
  await press("Subscribe");
  await dialog.getByRole("alert").getByText("Filter policy:").waitFor();
  await field("Filter policy").fill('{"total": [{"numeric": [">=", 100]}]}');
  await accessible("the subscription dialog");
  await finish("Subscribe", "Subscribed large to orders.fifo.");
  for (const [total, outcome] of [["99", "Not selected for large"], ["100", "Copied to large"], ["100", "Not published"]]) {
    await button("Publish").click();
    await field("Body").fill(`order of ${total}`);
    await field("Group").fill("g");
    await addAttribute("total", "Number", total);
    await finish("Publish", outcome);
  }
  assert.equal((await messages("large")).length, 1);
  await accessible("an editable SNS topic");
  await fitsPhone("an editable SNS topic");

  await button("Add a subscription").click();
  await field("Queue or URL").fill("large");
  await press("Subscribe");
  await dialog.getByRole("alert").getByText(/exists/).waitFor();
  await press("Cancel");

  // A second user changes the subscription while its dialog is open.
  const [{ id }] = (await api(`${topics}/orders.fifo/subscriptions`)).subscriptions;
  await button("Edit").click();
  await field("Dead-letter queue").fill("dead");
  await api(`${topics}/orders.fifo/subscriptions/${id}`, { raw: true }, "PUT");
  await press("Save");
  await dialog.getByRole("alert").getByText(/changed/).waitFor();
  assert.equal(await field("Dead-letter queue").inputValue(), "dead");
  await press("Cancel");
  await page.getByRole("row", { name: "large confirmed raw" }).waitFor();
  await button("Edit").click();
  await field("Raw delivery").uncheck();
  await finish("Save", "Saved the subscription of large.");
  await page.getByRole("row", { name: "large confirmed envelope" }).waitFor();

  await button("Unsubscribe").click();
  await finish("Unsubscribe", "Unsubscribed large");
  await page.getByText("No subscriptions.").waitFor();
  await button("Edit topic").click();
  await field("Content-based deduplication").uncheck();
  await finish("Save", "Saved SNS topic");
  await page.reload();
  await button("Remove topic").click();
  await finish("Remove", "Removed SNS topic orders.fifo.");

  await Promise.all(Array.from({ length: 60 }, (_, i) => api(`${topics}/t${100 + i}`, {}, "PUT")));
  await follow("Next page");
  await page.getByRole("link", { name: "t159", exact: true }).waitFor();
  await follow("Previous page");
  await page.getByRole("link", { name: "t100", exact: true }).waitFor();
  await page.getByRole("searchbox").fill("T155");
  await page.getByRole("link", { name: "t155", exact: true }).waitFor();
}

await run({ "--publish": checkPublish }, checkSNS);
