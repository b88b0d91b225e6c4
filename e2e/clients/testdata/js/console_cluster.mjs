// Uses the console during a failover. The URL is the standby's. The arguments are the URL of a load balancer, and the
// process ID of the primary.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import {
  accessible, api, button, context, expectStatus, field, follow, gone, heading, origins, page, run, step, url,
} from "./browser.mjs";

const [balancer, primaryPID] = process.argv.slice(4);
origins.push(balancer);
expectStatus(502, 503);

async function handoverChoices() {
  await button("Hand over").click();
  const choices = await field("New primary").getByRole("option").allInnerTexts();
  await button("Cancel").click();
  await gone();
  return choices;
}

async function checkFailover() {
  const { node: standby, primary, nodes } = await api("cluster");
  const consoleOf = (name) => `http://${nodes.find((n) => n.node === name).addresses.admin}/console/`;
  const others = nodes.map((n) => n.node).filter((name) => name !== primary);
  await api("queues", { name: "before" });

  // This tab is on the primary itself, and never opens the Cluster page.
  const direct = await context.newPage();
  await Promise.all([direct.waitForResponse("**/api/v1/cluster"), direct.goto(`${consoleOf(primary)}#/queues`)]);

  await page.goto(`${balancer}/console/#/cluster`);
  for (const name of others) {
    assert.equal(await page.getByRole("link", { name, exact: true }).getAttribute("href"), consoleOf(name));
  }
  assert.deepEqual(await handoverChoices(), ["any standby", standby]);
  await button("Verify replicas").click();
  await button("Verify").click();
  await page.getByText("All replicas match").waitFor();
  await follow("Queues");
  await button("Add a new queue").click();
  await field("Name").fill("during");

  process.kill(Number(primaryPID), "SIGKILL");
  step("killed the primary");
  for (let attempt = 0; ; attempt++) {
    await button("Add queue").click();
    await page.locator('dialog [aria-busy="true"]').waitFor({ state: "detached" });
    if (!await page.locator("dialog[open]").count()) break;
    step(await page.getByRole("dialog").getByRole("alert").innerText());
    assert.equal(await field("Name").inputValue(), "during");
    assert.ok(attempt < 120, "there was no failover");
    await sleep(500);
  }
  await heading("during");
  step("added a queue on the new primary");

  await follow("Cluster");
  const dead = page.getByRole("row").filter({ has: page.getByText(primary, { exact: true }) });
  await dead.locator('[data-label="Role"]', { hasText: "unreachable" }).waitFor();
  assert.deepEqual(await handoverChoices(), ["none: no standby is reachable"]);
  await page.locator("#node", { hasText: standby }).waitFor();
  await accessible("a cluster with a dead node");
  step("the dead node is unreachable");

  const banner = direct.locator("#link", { hasText: "Not connected since" });
  await banner.waitFor();
  assert.deepEqual(await banner.getByRole("link").allInnerTexts(), others);
  const targets = await banner.getByRole("link").evaluateAll((links) => links.map((a) => a.href));
  assert.ok(targets.includes(`${url}/console/#/queues`), `the links lead to ${targets}`);
  for (const target of targets) {
    await direct.goto(target);
    for (const name of ["before", "during"]) await direct.getByRole("link", { name, exact: true }).waitFor();
  }
  step("the tab of the dead node leads to the other consoles");
}

await run({}, checkFailover);
