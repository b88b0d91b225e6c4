// Checks single sign-on with a provider that hangs, and with Keycloak. The argument is the provider's origin.
import assert from "node:assert/strict";
import { button, expectStatus, heading, holdChange, origins, page, run, url } from "./browser.mjs";

origins.push(process.argv[5]);
expectStatus(401);
const start = button("Log in with single sign-on");
const waiting = page.getByText("Waiting for the single sign-on provider");

async function checkHangingProvider() {
  await page.goto(`${url}/console/#/queues`);
  const first = await holdChange();
  await start.click();
  await waiting.waitFor();
  await page.getByLabel("User name").fill("bob");
  await first.fail();
  await page.getByText("the broker failed").waitFor();
  assert.equal(await page.getByLabel("User name").inputValue(), "bob");

  // The provider sends the browser back at once, but never redeems the code.
  await Promise.all([page.waitForRequest((r) => r.method() === "PUT"), start.click()]);
  await heading("Log in");
  await page.getByLabel("User name").fill("bob");
  await page.getByLabel("Password or token").fill("password-of-bob");
  await waiting.waitFor();
  await button("Log in").click();
  await page.getByText("bob (admin)").waitFor();
  await heading("Queues");
}

async function checkKeycloak() {
  await page.goto(`${url}/console/#/queues`);
  await start.click();
  await page.getByLabel("Username or email").fill("ann");
  await page.getByLabel("Password", { exact: true }).fill("password-at-keycloak");
  await button("Sign In").click();
  await page.getByText("oidc:ann@example.org (operator)").waitFor();
  assert.equal(page.url(), `${url}/console/#/queues`);
  await button("Log out").click();
  await start.waitFor();
}

await run({ "--hanging": checkHangingProvider, "--keycloak": checkKeycloak });
