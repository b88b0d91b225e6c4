// Exports and imports definitions. The argument is a directory for files.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import {
  accessible, api, button, expectStatus, follow, gone, heading, holdChange, noticed, page, run, step, submit, url,
} from "./browser.mjs";

const file = `${process.argv[4]}/import.json`;
const dialog = page.getByRole("dialog");
const queueNames = async () => (await api("queues")).queues.map((q) => q.name);
const withQueues = (...names) => JSON.stringify({ version: 1, queues: names.map((name) => ({ name })) });

async function preview(content) {
  writeFileSync(file, content);
  await page.getByLabel("File", { exact: true }).setInputFiles(file);
  await button("Preview import").click();
}

async function checkExport() {
  await api("queues", { name: "orders" });
  await page.goto(`${url}/console/#/users`);
  await follow("Definitions");
  const [download] = await Promise.all([page.waitForEvent("download"), button("Export definitions").click()]);
  await noticed("Exported the definitions");
  const exported = readFileSync(await download.path());
  assert.deepEqual(JSON.parse(exported), await api("definitions"));
  await preview(exported);
  await noticed("would change nothing");
  await accessible("the definitions");
}

async function checkEncodings() {
  const marked = (name, encoding) => Buffer.from(`\ufeff${withQueues(name)}`, encoding);
  const files = { "Küche-8": marked("Küche-8", "utf8"), "Küche-le": marked("Küche-le", "utf16le") };
  files["Küche-be"] = marked("Küche-be", "utf16le").swap16();
  for (const [name, content] of Object.entries(files)) {
    await preview(content);
    await dialog.getByText(`create queue ${name}`).waitFor();
    assert.ok(!(await queueNames()).includes(name), "the preview created a queue");
    writeFileSync(file, withQueues("not-previewed"));
    await button("Import").click();
    await noticed("Imported import.json: 1 change.");
    await gone();
  }
  assert.deepEqual(await queueNames(), ["Küche-8", "Küche-be", "Küche-le", "orders"]);

  expectStatus(400);
  await preview('{"version": 1,\n"queues": [{"nme": "a"}]}');
  await page.getByRole("alert").getByText("line 2").waitFor();
}

// checkOutdatedPreview has a second user turn a harmless import into one that discards a message.
async function checkOutdatedPreview() {
  await preview(JSON.stringify({ version: 1, queues: [{ name: "jobs", settings: { max_messages: 1, overflow: "drop-oldest" } }] }));
  await dialog.getByText("create queue jobs").waitFor();
  await api("queues", { name: "jobs" });
  await api("queues/jobs/messages", { messages: [{ body: "a" }, { body: "b" }] });
  await button("Import").click();
  await dialog.getByText("Nothing was imported").waitFor();
  await dialog.getByText("will discard about 1 message").waitFor();
  assert.equal((await api("queues/jobs")).stats.messages, 2);

  const change = await holdChange((request) => request.url().includes("discard=true"));
  await button("Import").click();
  await change.fail();
  await dialog.getByText("the broker failed").waitFor();
  await submit("Import", "import");
  await noticed("Imported import.json");
}

async function checkCredentials() {
  expectStatus(401);
  await preview(JSON.stringify({ version: 1, users: [{ name: "ann", has_password: true, role: "admin" }] }));
  await dialog.getByText("turns on admin authentication").waitFor();
  await button("Import").click();
  await heading("Log in");
  const line = await page.getByRole("region", { name: "Generated credentials" }).innerText();
  await page.getByLabel("User name").fill("ann");
  await page.getByLabel("Password or token").fill(line.replace("password of user ann: ", ""));
  await button("Log in").click();
  await page.getByText("ann (admin)").waitFor();
}

await run({}, async () => {
  for (const check of [checkExport, checkEncodings, checkOutdatedPreview, checkCredentials]) {
    await check();
    step(check.name);
  }
});
