// Tests the documentation site in a browser. To review its design, set LEASEMQ_SCREENSHOTS to a directory.
//
// usage: site.mjs CHROMIUM URL
import assert from "node:assert/strict";
import axe from "axe-core";
import { chromium } from "playwright-core";

// Each row has a section, text that it must contain, and queries that must list it among the first three results.
const answers = [
  ["deploy/cluster.html#what-happens-in-a-failover", /standby takes over/, "What happens in a failover?", "failover"],
  ["operate/upgrades.html", /backup/, "How do I upgrade?", "upgrade", "upgrading", "upgarde"],
  ["deploy/tls.html#renew-a-certificate", /reload/, "Renew a certificate?", "How do I renew a certificate?", "certificate renewal", "renew cert"],
  ["operate/troubleshooting.html#a-client-or-device-keeps-disconnecting", /client ID/, "Why does a device keep disconnecting?", "device disconnects"],
  ["reference/names.html#virtual-hosts", /no virtual hosts/, "Are there virtual hosts?", "virtual hosts", "vhost"],
  ["reference/limits.html#message-size", /16 MiB/, "How large can a message be?", "message size", "maximum message size", "max_message_size"],
  ["build/queues.html#retention", /four days/, "How long are messages kept?", "retention", "message retention"],
  ["operate/messages.html#find-who-is-flooding-a-queue", /largest producers/, "Who is flooding this queue?", "flooding"],
  ["reference/defaults.html#ports-to-open", /7946/, "Which ports must I open?", "ports", "firewall"],
  ["build/dead-letters.html#schedule-or-delay-a-message", /retention/, "Can I schedule a message for next week?", "schedule message", "delayed messages"],
  ["deploy/admin-access.html#single-sign-on-and-ldap", /OpenID Connect/, "Can the console use LDAP or single sign-on?", "LDAP", "SSO", "OIDC"],
  ["deploy/checklist.html", /backup/, "What must I check before production?", "production", "checklist"],
  ["deploy/admin-access.html#reset-the-admin-password", /--generate/, "reset admin password", "I forgot my password"],
  ["deploy/checklist.html#hardware-requirements", /1 GiB/, "hardware requirements"],
  ["operate/messages.html#empty-purge-a-queue", /queue purge/, "How do I empty a queue?"],
  ["build/queues.html#message-priorities", /--priority/, "Can I have message priorities?", "Do urgent messages jump the line?"],
  ["operate/messages.html#redrive-dead-letters", /queue redrive/, "move messages back from the DLQ"],
  ["start/questions.html#can-i-replay-messages-as-in-kafka", /^Yes/, "Can I replay old messages?"],
  ["build/queues.html#filter-messages-with-a-selector", /BETWEEN/, "jms selector syntax"],
  ["deploy/docker.html#keep-data-when-the-container-restarts", /volume/, "queues disappear when the container restarts"],
  ["operate/runbook.html#leasemqnoprimary", /cluster status/, "cluster has no leader"],
  ["reference/configuration.html#storage", /storage\.sync_interval/, "storage.sync_interval", "--storage-sync-interval", "sync_interval"],
];

const [executablePath, url] = process.argv.slice(2);
const browser = await chromium.launch({ executablePath, args: ["--no-sandbox"] });
const page = await browser.newPage({ viewport: { width: 1400, height: 900 }, baseURL: url });
page.setDefaultTimeout(120_000);
const failures = [];
page.on("pageerror", (err) => failures.push(`exception: ${err.stack}`));
page.on("request", (r) => r.url().startsWith(url) || failures.push(`external request: ${r.url()}`));
page.on("response", (r) => r.status() < 400 || failures.push(`status ${r.status()}: ${r.url()}`));

const link = (name) => page.getByRole("link", { name, exact: true }).first();
const results = page.locator("#results a");

async function screenshot(name) {
  if (process.env.LEASEMQ_SCREENSHOTS) {
    await page.screenshot({ path: `${process.env.LEASEMQ_SCREENSHOTS}/docs-${name}.png` });
  }
}

// search returns the targets of the first three results.
async function search(query) {
  await page.getByRole("searchbox").fill(query);
  await page.getByRole("status").getByText(`for "${query}"`).waitFor();
  const targets = await results.evaluateAll((links) => links.map((a) => a.href));
  return targets.slice(0, 3).map((target) => target.slice(url.length));
}

// sectionText runs in the browser. It returns the text of the section that the URL selects, or else of the page.
function sectionText() {
  const heading = document.querySelector(":target");
  let text = heading ? "" : document.querySelector("main").innerText;
  for (let e = heading?.nextElementSibling; e && !e.matches("h2, h3"); e = e.nextElementSibling) {
    text += e.innerText;
  }
  return text;
}

await page.goto("contributing/adr/0001-expire-messages-in-batches.html"); // search must also work from a subfolder
for (const [section, answer, ...queries] of answers) {
  let found;
  for (const query of queries) {
    found = await search(query);
    console.log(`${query}: result ${found.indexOf(section) + 1}`);
    if (!found.includes(section)) {
      failures.push(`"${query}" finds ${found.join(", ")}; want ${section}`);
    }
  }
  if (found.includes(section)) {
    await results.nth(found.indexOf(section)).click();
    await page.waitForURL(url + section);
    assert.match(await page.evaluate(sectionText), answer);
  }
}
assert.deepEqual(await search("qqqqzzzz"), []);

await page.goto("reference/limits.html"); // the sidebar expands only the current group
await link("Ports, sizes and defaults").click();
await page.waitForURL("reference/defaults.html");
await screenshot("table");
const [best] = await search("dead-letter queue");
await screenshot("search");
await page.evaluate(axe.source);
const { violations } = await page.evaluate(() => window.axe.run());
failures.push(...violations.map((v) => `${v.help}: ${v.nodes[0].html}`));
await page.keyboard.press("Enter");
await page.waitForURL(url + best);

await search("diagram"); // loads searchPages
const illustrated = await page.evaluate(() => window.searchPages.filter((p) => p.html.includes('class="mermaid"')).map((p) => p.url));
assert.ok(illustrated.includes("start/overview.html"));
for (const path of ["contributing/architecture.html", ...illustrated]) {
  await page.goto(path);
  await page.waitForFunction(() => !document.querySelector(".mermaid:not(:has(> svg))"));
  assert.equal(await page.getByText("Syntax error").count(), 0, path);
  await page.locator(".mermaid > svg .node").first().scrollIntoViewIfNeeded();
}
await screenshot("diagram");

await page.goto("advanced/plugins.html");
await link("linefrontend").click();
await link("conformance_test.go").click();
await page.getByText("func TestConformance").waitFor();

await page.setViewportSize({ width: 390, height: 800 });
await page.emulateMedia({ colorScheme: "dark" });
await page.goto("operate/console.html");
assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
await screenshot("phone");
await page.goto("reference/configuration.html");
assert.ok(await page.locator("table").evaluateAll((all) => all.every((t) => t.scrollWidth <= t.clientWidth)), "a table is too wide");

await browser.close();
assert.deepEqual(failures, []);
