// Checks that a sent change cannot be dismissed, and that the user sees its result.
import assert from "node:assert/strict";
import { button, expectStatus, field, follow, gone, heading, holdChange, noticed, page, run, step, url } from "./browser.mjs";

const dialog = page.getByRole("dialog").first();
const notice = page.locator("#notice");
const rowOf = (name) => page.getByRole("row").filter({ has: page.getByText(name, { exact: true }) });

// asAnn calls the API from outside the browser.
async function asAnn(method, path, body) {
  const headers = { Authorization: `Basic ${btoa("ann:password-of-ann")}`, "Content-Type": "application/json" };
  const response = await fetch(`${url}/api/v1/${path}`, { method, headers, body: body && JSON.stringify(body) });
  return response.status;
}

// open goes to a page by way of the overview, to which the Back button then leads.
async function open(hash) {
  await follow("Overview");
  await heading("Overview");
  await page.goto(`${url}/console/#/${hash}`);
}

// send submits the dialog to a slow broker, and then tries every way to dismiss it but the Back button.
async function send(label) {
  const change = await holdChange();
  await button(label, dialog).click();
  await change.held;
  assert.equal(await notice.count(), 0, "the notice of an earlier change is still shown");
  await button("Cancel", dialog).click({ force: true });
  for (let i = 0; i < 3; i++) await page.keyboard.press("Escape");
  await dialog.getByText("Waiting for the broker").waitFor();
  return change;
}

async function goBack() {
  await page.goBack();
  await page.locator("h1", { hasText: "Overview" }).waitFor();
}

// checkAdding lets a dialog's first attempt fail. The second succeeds after the user has pressed Back.
async function checkAdding({ hash, opener, values, label, result }) {
  await open(hash);
  await button(opener).click();
  for (const [name, value] of Object.entries(values)) await field(name).fill(value);
  await (await send(label)).fail();
  await dialog.getByText("the broker failed").waitFor();
  for (const [name, value] of Object.entries(values)) assert.equal(await field(name).inputValue(), value);
  const change = await send(label);
  await goBack();
  await dialog.getByText("Waiting for the broker").waitFor();
  await change.release();
  await noticed(result);
  await gone();
  await follow("Clients");
  await notice.waitFor({ state: "detached" });
  step(opener);
}

async function checkRemovingAndDisabling() {
  for (const name of ["bob", "eve"]) assert.equal(await asAnn("POST", "users?discard=true", { name }), 200);
  await open("users");
  await button("Remove", rowOf("bob")).click();
  await (await send("Remove")).release();
  await noticed("Removed user bob.");
  assert.equal(await asAnn("GET", "users/bob"), 404);

  await button("Disable", rowOf("eve")).click();
  const change = await send("Disable");
  await goBack();
  await change.fail();
  await dialog.getByText("the broker failed").waitFor();
  await page.keyboard.press("Escape");
  await gone();
  step("removing and disabling a user");
}

// checkConfirmation adds the first access key, for which the broker asks for confirmation.
async function checkConfirmation() {
  await open("users/access-keys");
  await button("Add an access key").click();
  await field("ID").fill("worker");
  const confirmation = page.getByRole("dialog", { name: "Apply this change?" });
  for (const decline of [() => page.keyboard.press("Escape"), () => button("Cancel", confirmation).click()]) {
    await dialog.locator("[type=submit]").click();
    await confirmation.waitFor();
    await decline();
    await dialog.getByText("Nothing was changed").waitFor();
    assert.equal(await field("ID").inputValue(), "worker");
  }

  await dialog.locator("[type=submit]").click();
  await confirmation.waitFor();
  const change = await holdChange();
  await button("Apply change").click();
  await change.held;
  for (let i = 0; i < 3; i++) await page.keyboard.press("Escape");
  await goBack();
  assert.ok(await button("Cancel", dialog).isDisabled());
  await change.release();
  await page.locator("#secrets", { hasText: "Copy the secret now" }).waitFor();
  await button("I have saved this").click();
  step("a confirmation within a dialog");
}

// checkLeaving presses Back on the first page that the tab has shown of the console.
async function checkLeaving() {
  await page.goto(`${url}/console/uPlot.LICENSE.txt`);
  await page.goto(`${url}/console/#/users`);
  await button("Remove", rowOf("eve")).click();
  const change = await send("Remove");
  const asked = page.waitForEvent("dialog").then((question) => question.dismiss());
  await Promise.all([asked, page.evaluate(() => { setTimeout(() => history.back()); })]);
  await change.release();
  await noticed("Removed user eve.");
  step("leaving the console");
}

async function checkFormOnAPage() {
  await page.setViewportSize({ width: 1280, height: 400 });
  await open("queues/orders/settings");
  const retention = page.getByLabel("Retention", { exact: true });
  async function save(value) {
    const change = await holdChange((request) => request.method() === "PATCH");
    await retention.fill(value);
    await button("Save").click();
    await change.held;
    assert.equal(await notice.count(), 0, "the notice of an earlier change is still shown");
    return change;
  }
  await (await save("9d")).release();
  await noticed("Saved");
  assert.ok(await page.evaluate(() => scrollY > 0), "the page is not scrolled");

  await (await save("8d")).fail();
  await page.getByText("the broker failed").waitFor();
  assert.equal(await retention.inputValue(), "8d");

  const change = await save("7d");
  await goBack();
  await change.fail();
  await noticed("the broker failed");
  await page.setViewportSize({ width: 1280, height: 900 });
  step("a form on a scrolled page");
}

await run({}, async () => {
  expectStatus(401, 404); // outside the console, the browser asks for favicon.ico
  await page.goto(`${url}/console/`);
  await page.getByLabel("User name").fill("ann");
  await page.getByLabel("Password or token").fill("password-of-ann");
  await button("Log in").click();
  await page.getByText("ann (admin)").waitFor();
  await checkRemovingAndDisabling();
  await checkLeaving();
  await checkConfirmation();
  await checkFormOnAPage();
  await checkAdding({
    hash: "policies", opener: "Add a policy", values: { Name: "logs", Pattern: "logs.>", Settings: "retention=1d" },
    label: "Save", result: "policy logs",
  });
  await checkAdding({
    hash: "schedules", opener: "Add a schedule", values: { Name: "nightly", "Cron expression": "30 2 * * *", "Queue or topic": "orders" },
    label: "Save", result: "schedule nightly",
  });
  await checkAdding({ hash: "queues", opener: "Add a new queue", values: { Name: "jobs" }, label: "Add queue", result: "jobs" });
});
