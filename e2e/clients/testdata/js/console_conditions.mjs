// Checks that Add never overwrites and Change never creates, and that names such as ".." work.
import assert from "node:assert/strict";
import { button, context, expectStatus, field, gone, heading, holdChange, noticed, page, run, step, url } from "./browser.mjs";

const dialog = page.getByRole("dialog");
const entry = (name) => page.getByRole("row", { name });
const open = (hash) => page.goto(`${url}/console/#/${hash}`);
const refused = (text) => dialog.getByRole("alert").filter({ hasText: text }).waitFor();

// bob sends a request as a second administrator.
async function bob(method, path, body) {
  const headers = { Authorization: `Basic ${btoa("bob:password-of-bob")}`, "Content-Type": "application/json" };
  const response = await fetch(`${url}/api/v1/${path}`, { method, headers, body: JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${path} returned ${response.status}: ${text}`);
  return text && JSON.parse(text);
}

// fill opens a dialog and types into its fields.
async function fill(opener, values = {}) {
  await opener.click();
  for (const [name, value] of Object.entries(values)) await field(name).fill(value);
}

const press = (label) => button(label, dialog).click();

async function cancel() {
  await press("Cancel");
  await gone();
}

// loseRace submits the dialog to a slow broker, where another request arrives first.
async function loseRace(label, other, conflict) {
  const change = await holdChange((request) => !request.url().includes("dry_run"));
  await press(label);
  await change.held;
  await other();
  await change.release();
  await refused(conflict);
}

async function checkQueues() {
  await open("queues");
  await fill(button("Add a new queue"));
  await field("Kind").selectOption("fifo");
  await field("Name").pressSequentially("jobs");
  await press("Add queue");
  await noticed("Added queue jobs.fifo.");
  assert.equal((await bob("GET", "queues/jobs.fifo")).kind, "fifo");

  await open("queues");
  await fill(button("Add a new queue"), { Name: "orders" });
  await loseRace("Add queue", () => bob("POST", "queues", { name: "orders" }), "already exists");
  assert.equal(await field("Name").inputValue(), "orders");
  await cancel();

  await open("queues/orders");
  await page.locator(".metrics div").first().waitFor();
  await button("Delete queue").click();
  await dialog.getByRole("textbox").fill("orders");
  await loseRace("Delete", () => bob("PATCH", "queues/orders", { retention: "1d" }), "someone else has changed");
  await cancel();
}

async function checkBindings() {
  const bind = (selector) => bob("POST", "topics/bindings", { filter: "shop/#", queue: "orders", selector });
  const selectors = async () => (await bob("GET", "topics/bindings")).bindings.map((b) => b.selector);
  await open("topics");
  await fill(button("Add binding"), { Filter: "shop/#", Queue: "orders", Selector: "n = 1" });
  await loseRace("Bind", () => bind("n = 2"), "already exists");
  await cancel();
  assert.deepEqual(await selectors(), ["n = 2"]);

  await fill(button("Edit", entry("n = 2")), { Selector: "n = 3" });
  const change = await holdChange();
  await press("Save");
  await change.fail();
  await refused("the broker failed");
  await press("Save");
  await noticed("Saved the binding of orders to shop/#.");

  await fill(button("Unbind", entry("n = 3")));
  await loseRace("Unbind", () => bind("n = 4"), "someone else has changed");
  await cancel();
  assert.deepEqual(await selectors(), ["n = 4"]);

  await open("topics/retained?search=hall");
  await button("Delete matching").click();
  await noticed("Clear the search first");
}

async function checkSchedules() {
  await open("schedules");
  await fill(button("Add a schedule"), { Name: "yearly", "Cron expression": "0 0 1 1 *", "Queue or topic": "orders" });
  const schedule = { cron: "0 0 2 2 *", queue: "orders", message: { body: "report" } };
  await loseRace("Save", () => bob("PUT", "schedules/yearly", schedule), "already exists");
  await cancel();
  await fill(button("Edit", entry("0 0 2 2 *")));
  await loseRace("Save", () => bob("DELETE", "schedules/yearly"), "someone else has changed");
  await cancel();
  assert.deepEqual((await bob("GET", "schedules")).schedules, []);
}

async function checkKeys() {
  await bob("POST", "access-keys?discard=true", { id: "shop", user: "ann" });
  await bob("POST", "access-keys", { id: "other" });
  await open("users/access-keys");
  await fill(button("Change secret", entry("shop")));
  await loseRace("Save", () => bob("DELETE", "access-keys/shop?discard=true"), "someone else has changed");
  await cancel();
  assert.deepEqual((await bob("GET", "access-keys")).access_keys.map((k) => k.id), ["other"]);
}

async function checkRoles() {
  await open("users");
  await fill(button("Grant a role"), { Name: "carl" });
  await press("Save");
  await noticed("check its spelling");
  await fill(button("Add a user"), { Name: "carl" });
  await press("Add user");
  await refused("already exists");
  await cancel();
  await fill(button("Remove", entry("carl")));
  await press("Remove");
  await noticed("Removed the role of carl.");

  await bob("PATCH", "users/dora", { role: "operator" });
  await fill(button("Add a password", entry("dora")));
  await press("Add password");
  await entry("dora enabled yes operator").waitFor();
}

async function checkNames() {
  await bob("POST", "users", { name: ".." });
  await fill(button("Remove", entry(/^\.\. enabled/)));
  await press("Remove");
  await noticed("Removed user ...");
  for (const name of [".", "..", "/"]) {
    await bob("POST", "queues", { name });
    await open("queues");
    await page.getByRole("link", { name, exact: true }).click();
    await heading(name);
    await button("Delete queue").click();
    await dialog.getByRole("textbox").fill(name);
    await press("Delete");
    await heading("Queues");
  }
  assert.deepEqual((await bob("GET", "queues")).queues.map((q) => q.name), ["jobs.fifo", "orders"]);
}

await run({}, async () => {
  expectStatus(404, 409); // the page of a deleted queue may poll once more
  assert.ok((await context.request.post(`${url}/api/v1/login`, { data: { user: "ann", password: "password-of-ann" } })).ok());
  for (const check of [checkQueues, checkBindings, checkSchedules, checkKeys, checkRoles, checkNames]) {
    await check();
    step(check.name);
  }
});
