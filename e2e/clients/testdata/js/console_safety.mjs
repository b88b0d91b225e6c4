// Checks that the console neither destroys nor hides what the user needs.
import assert from "node:assert/strict";
import {
  accessible, api, button, expectStatus, field, follow, gone, heading, noticed, page, run, step, url,
} from "./browser.mjs";

const dialog = page.getByRole("dialog");
const open = (hash) => page.goto(`${url}/console/#/${hash}`);
const press = (name) => button(name, dialog).click();
const says = (text) => dialog.getByText(text).waitFor();
const topics = "plugins/sns/topics";

async function refused(name, reason) {
  await press(name);
  await dialog.getByRole("alert").getByText(reason).waitFor();
  await press("Cancel");
  await gone();
}

async function preview(definitions) {
  await open("definitions");
  const buffer = Buffer.from(JSON.stringify({ version: 1, ...definitions }));
  await page.getByLabel("File", { exact: true }).setInputFiles({ name: "import.json", mimeType: "application/json", buffer });
  await button("Preview import").click();
}

async function checkTopicRemoval() {
  await api(`${topics}/events`, {}, "PUT");
  await open("sns/events");
  await button("Remove topic").click();
  await says("0 subscriptions");
  await api(`${topics}/events/subscriptions`, { queue: "dead" });
  await refused("Remove", "someone else has changed");
  assert.equal((await api(`${topics}/events/subscriptions`)).subscriptions.length, 1);
}

async function checkQueueRemoval() {
  async function ask() {
    await button("Delete queue").click();
    await field("Type dead to confirm").fill("dead");
  }
  await api("queues", { name: "dead" });
  await api("queues", { name: "payroll", settings: { dead_letter: { queue: "dead", max_receives: 3 } } });
  await api("schedules/yearly", { cron: "0 0 1 1 *", queue: "dead", message: { body: "a" } }, "PUT");
  await open("queues/dead");
  await heading("dead");
  await ask();
  await says(/dead-letter to it.*payroll/);
  await says(/schedules.*yearly/);
  await says(/SNS topics that feed this queue: events/);
  await accessible("the deletion of a queue with dependents");
  await api("topics/bindings", { filter: "late/#", queue: "dead" });
  await refused("Delete", "someone else has changed");

  await ask();
  await says("late/#");
  await api("queues/dead/messages", { messages: [{ body: "late" }] });
  await refused("Delete", "no longer empty");
  assert.equal((await api("queues/dead")).stats.messages, 1);
}

async function checkRetained() {
  const retain = (topic) => api("topics/messages", { topic, retain: true, messages: [{ body: "on" }] });
  await retain("$app/x");
  await retain("lamps/1");
  await open("topics/retained");
  await page.getByRole("cell", { name: "$app/x" }).waitFor();
  await button("Delete matching").click();
  await says("1 retained message matching #");
  await field("Type # to confirm").fill("#");
  await retain("lamps/2");
  await press("Delete");
  await noticed("Deleted 1 retained message.");
  assert.deepEqual((await api("topics/retained")).retained.map((r) => r.topic), ["$app/x", "lamps/2"]);
}

async function checkTrace() {
  await open("queues/payroll/trace");
  await button("Start tracing").click();
  await page.getByText("Tracing.").waitFor();
  await follow("Settings");
  await page.getByLabel("Visibility timeout").waitFor();
  await api("queues/payroll/messages", { messages: [{ body: "traced" }] });
  await follow("Trace");
  await page.getByRole("cell", { name: "enqueued" }).waitFor();
  await open("queues/dead/trace");
  await button("Start tracing").waitFor();
}

async function checkWebhooks() {
  const [{ id }] = (await api(`${topics}/hooks/subscriptions`)).subscriptions;
  assert.deepEqual((await api(`${topics}/hooks/subscriptions?search=${id}`)).subscriptions.map((s) => s.id), [id]);
  // The broker would report this problem only after a minute.
  const name = `webhook ${id} of SNS topic "hooks"`;
  const overview = { ...await api("overview?states=true"), problems: [`the ${name} gets no messages`] };
  await page.route("**/api/v1/overview?*", (route) => route.fulfill({ json: overview }));
  await open("");
  await page.getByRole("link", { name }).first().click();
  await page.unroute("**/api/v1/overview?*");
  await page.getByText(`webhook ${id}`, { exact: true }).waitFor();
  assert.equal(await page.locator("tbody tr").count(), 1);
  await open("sns/hooks");
  await page.getByText("http://127.0.0.1:1/red").waitFor();
  await page.getByText("http://127.0.0.1:1/in?team=blue&token=****").waitFor();
  assert.doesNotMatch(await page.locator("main").innerText(), /secret-[ab]/);
  await accessible("two webhooks on one host");
}

async function checkStalledPoll() {
  const { promise: thawed, resolve: thaw } = Promise.withResolvers();
  await page.route("**/api/v1/**", (route) => thawed.then(() => route.continue()));
  const banner = page.getByText("Waiting for the broker since");
  await banner.waitFor();
  thaw();
  await banner.waitFor({ state: "hidden" });
}

// checkSecrets imports the broker's first credentials, which brings up the login page.
async function checkSecrets() {
  async function logIn(password) {
    await page.getByLabel("User name").fill("ann");
    await page.getByLabel("Password or token").fill(password);
    await button("Log in").click();
  }
  const warnsOnUnload = () => page.evaluate(() => !dispatchEvent(new Event("beforeunload", { cancelable: true })));
  expectStatus(401);
  await preview({ users: [{ name: "ann", has_password: true, role: "admin" }, { name: "mon", role: "monitor" }] });
  await press("Import");
  await heading("Log in");
  const shown = page.getByRole("region", { name: "Generated credentials" });
  const password = (await shown.innerText()).replace("password of user ann: ", "");
  await logIn("wrong");
  await page.getByRole("alert").waitFor();
  await follow("LeaseMQ");
  await page.waitForFunction(() => !document.querySelector("main [role=alert]:not([hidden])"));
  await accessible("secrets above the login page");
  await logIn(password);
  await page.getByText("ann (admin)").waitFor();

  await open("users/access-keys");
  await button("Add an access key").click();
  await field("ID").fill("shop");
  await press("Save");
  await button("Apply change").click();
  await page.getByRole("region", { name: "Generated secret" }).waitFor();
  await follow("Queues");
  await button("Log out").click();
  await noticed("Save and dismiss");
  assert.ok((await shown.innerText()).includes(password));
  assert.equal(await page.evaluate(() => localStorage.length + sessionStorage.length), 0);
  assert.ok(await warnsOnUnload());
  await accessible("two secrets");
  await button("I have saved this").first().click();
  await button("I have saved this").click();
  assert.ok(!await warnsOnUnload());
}

async function checkPreview() {
  await preview({
    users: [{ name: "mon", role: "admin" }],
    permissions: [{ name: "user:worker", rules: ["queue readwrite *"] }],
    bindings: [{ filter: "x/#", queue: "payroll" }],
  });
  const change = (text) => dialog.getByRole("listitem").filter({ hasText: text }).innerText();
  assert.match(await change("set the role of mon"), /widens access\s+role: monitor → admin/);
  assert.match(await change("user:worker"), /widens access\s+rule: \(none\) → queue readwrite \*/);
  assert.match(await change("bind queue payroll"), /x\/#\s+selector: n = 1 → \(none\)/);
  await accessible("the values of an import");
}

// checkPathsNeedAdmin uses the login of checkSecrets.
async function checkPathsNeedAdmin() {
  for (const role of ["monitor", "operator", "admin"]) {
    const listed = await page.evaluate(async (name) => {
      const { request } = await import("./api.js");
      await request("POST", "users?discard=true", { name, role: name, password: "a long password" });
      const headers = { Authorization: `Basic ${btoa(`${name}:a long password`)}`, "Leasemq-Caller-Role": "admin" };
      return (await fetch("../api/v1/plugins/sns/topics/hooks/subscriptions?paths=true&search=red", { headers, credentials: "omit" })).json();
    }, role);
    assert.deepEqual(listed.subscriptions.map((s) => s.path), role === "admin" ? ["/red"] : []);
  }
}

await run({}, async () => {
  expectStatus(409);
  for (const check of [checkTopicRemoval, checkQueueRemoval, checkRetained, checkTrace, checkWebhooks, checkStalledPoll]) {
    await check();
    step(check.name);
  }
  await api("topics/bindings", { filter: "x/#", queue: "payroll", selector: "n = 1" });
  await checkSecrets();
  await checkPathsNeedAdmin();
  await checkPreview();
});
