// Checks the totals, search, sorting, paging and phone layout of the console's lists.
import assert from "node:assert/strict";
import {
  accessible, api, button, field, fitsPhone, follow, gone, holdChange, noticed, page, run, step, url,
} from "./browser.mjs";

const open = (at) => page.goto(`${url}/console/#/${at}`);
const shows = (text) => page.getByText(text, { exact: true }).waitFor();
const firstRow = (text) => page.locator("tbody tr:first-child", { hasText: text }).waitFor();
const confirm = (label) => button(label, page.getByRole("dialog")).click();

async function checkPaging() {
  await open("queues");
  await shows("1–50 of 120");
  await follow("Next page");
  await shows("51–100 of 120");
  await follow("Next page");
  await shows("101–120 of 120");
  await page.reload();
  await follow("Previous page");
  await shows("51–100 of 120");
  await firstRow("work-050");
  await api("queues", { name: "a-new-queue" });
  await shows("52–101 of 121");
  await page.getByLabel("Search by name").fill("WORK-11");
  await shows("1–10 of 10");
  await fitsPhone("the queues");
}

async function checkDeadLetters() {
  await api("queues", { name: "dead-119" });
  const letters = ["rejected", "rejected", "expired"]
    .map((reason) => JSON.stringify({ body: reason, dead_letter: { source: "work-119", reason } }));
  const imported = await fetch(`${url}/api/v1/queues/dead-119/import`,
    { method: "POST", headers: { "Content-Type": "application/x-ndjson" }, body: letters.join("\n") });
  assert.ok(imported.ok, await imported.text());
  await open("dead-letters");
  await firstRow("dead-119");
  await shows("1–50 of 120");
  await page.getByRole("row", { name: "dead-000" }).getByText("creates this queue at the first failure").waitFor();
  await page.getByLabel("Search", { exact: true }).fill("DEAD-11");
  await shows("1–10 of 10");
  await button("Redrive all 3").waitFor();
  await button("Redrive 2").waitFor();
  await accessible("the dead-letter queues");
  await fitsPhone("the dead-letter queues");
  await button("Redrive 2").click();
  await page.getByText("2 messages will be redriven").waitFor();
  await page.getByText("source queue work-119; cause rejected without an explanation.").waitFor();
  await confirm("Redrive messages");
  await noticed("2 messages redriven");
  assert.deepEqual((await api("queues/dead-119/messages")).messages.map((m) => m.body), ["expired"]);
}

async function checkClients() {
  await open("connections");
  await shows("1–2 of 2");
  await accessible("the list of connections");
  await page.getByLabel("Search clients").fill((await page.getByRole("cell", { name: /^mqtt / }).innerText()).toUpperCase());
  await shows("1–1 of 1");
  await button("Disconnect").click();
  await page.getByRole("heading", { name: "Disconnect Küche at" }).waitFor();
  const failing = await holdChange();
  await confirm("Disconnect");
  await failing.fail();
  await page.getByRole("dialog").getByText("the broker failed").waitFor();
  await confirm("Disconnect");
  await noticed("Disconnected Küche");

  await open("sessions");
  await page.getByLabel("Filter by state").selectOption("connected");
  await shows("No matching sessions.");
  await page.getByLabel("Filter by state").selectOption("offline");
  await page.getByLabel("Search sessions").fill("mqtt/KÜ");
  await button("Delete").click();
  await field("Type mqtt/Küche to confirm").fill("mqtt/Küche");
  const slow = await holdChange();
  await confirm("Delete");
  await slow.held;
  await page.keyboard.press("Escape");
  await slow.release();
  await gone();
  await noticed("Deleted session mqtt/Küche.");
}

// checkAdmin covers a list that the browser sorts, and the tables with the most buttons.
async function checkAdmin() {
  for (const name of ["Monday", "Tuesday"]) await api("backups", { name });
  await open("backups");
  await shows("1–2 of 2");
  await button("Backup").click();
  await button("Backup").click();
  await firstRow("Tuesday");
  await page.getByLabel("Search backups").fill("mON");
  await shows("1–1 of 1");
  await fitsPhone("the backups");

  await api("topics/bindings", { filter: "orders/europe/+/paid", queue: "work-000", selector: "region = 'eu'" });
  await api("policies/logs", { match: "logs.>", settings: { retention: "14d" } }, "PUT");
  await api("quotas/ann", { connections: 5 }, "PUT");
  for (const at of ["topics", "policies", "users/quotas"]) {
    await open(at);
    await page.reload();
    await shows("1–1 of 1");
    await fitsPhone(at);
    if (process.env.LEASEMQ_SCREENSHOTS) await accessible(at.replace("/", " "));
  }
}

// checkLarge expects 10,000 queues, dead-letter queues, connections, sessions, subscriptions and retained messages.
async function checkLarge() {
  const maxRows = 250; // the Overview has the most: up to 100 queues and 100 dead-letter queues
  const rows = (body) => Object.entries(body)
    .reduce((n, [name, value]) => n + (Array.isArray(value) && name !== "samples" ? value.length : 0), 0);
  const long = ["queues", "dead-letters", "connections", "sessions", "topics/subscriptions", "topics/retained"];
  const short = ["", "topics", "sns", "policies", "schedules", "users", "bridges", "queues/work-00000/consumers"];
  for (const at of [...long, ...short]) {
    await page.goto("about:blank");
    const received = new Map(); // a repeated poll counts once
    const record = (r) => r.url().includes("/api/") && received.set(r.url(), r.json().then(rows, () => 0));
    page.on("response", record);
    await open(at);
    await page.locator("main > div:not([hidden])").waitFor();
    if (long.includes(at)) await page.getByText(/^1–50 of (10,000|at least [\d,]+)$/).waitFor();
    page.off("response", record);
    const total = (await Promise.all(received.values())).reduce((sum, n) => sum + n, 0);
    step(`#/${at} has loaded ${total} rows`);
    assert.ok(total <= maxRows, `#/${at} has loaded ${total} rows from ${[...received.keys()]}`);
  }
}

await run({ "--large": checkLarge }, async () => {
  for (const check of [checkPaging, checkDeadLetters, checkClients, checkAdmin]) {
    await check();
    step(check.name);
  }
});
