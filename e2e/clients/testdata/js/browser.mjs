// Opens a browser for the tests of the web console. A script that imports this module is started as:
//
//   node SCRIPT CHROMIUM URL [--CHECK [ARGUMENT...]]
//
// An exception, an error in the browser's log, a request to another origin or an accessibility violation fails the test.
import assert from "node:assert/strict";
import axe from "axe-core";
import { chromium } from "playwright-core";

export const url = process.argv[3];
export const screenshots = process.env.LEASEMQ_SCREENSHOTS;
export const origins = [url]; // that the console may contact
export const failures = [];
// expectedErrors holds functions that report whether an error in the browser's log is part of the test.
// Chromium aborts requests with ERR_NETWORK_CHANGED when the host gains or loses an IP address.
export const expectedErrors = [(m) => /ERR_INTERNET_DISCONNECTED|ERR_NETWORK_CHANGED/.test(m.text())];

// expectStatus accepts error responses with the given statuses from now on.
export const expectStatus = (...statuses) => expectedErrors.push((m) => statuses.some((s) => m.text().includes(`status of ${s}`)));

export const browser = await chromium.launch({ executablePath: process.argv[2], args: ["--no-sandbox"] });
export const context = await browser.newContext({ viewport: { width: 1280, height: 900 } });
export const page = await context.newPage();
const timeout = 1000 * Number(process.env.LEASEMQ_BROWSER_SECONDS ?? 120);
page.setDefaultTimeout(timeout);
page.on("pageerror", (err) => failures.push(`exception: ${err.stack}`));
page.on("console", (m) => m.type() === "error" && !expectedErrors.some((expected) => expected(m)) && failures.push(`${page.url()}: ${m.text()}`));
page.on("request", (r) => origins.includes(new URL(r.url()).origin) || failures.push(`external request: ${r.url()}`));

const began = performance.now();
export const step = (what) => console.log(`${((performance.now() - began) / 1000).toFixed(1)} s: ${what}`);
export const button = (name, of = page) => of.getByRole("button", { name, exact: true });
export const field = (name) => page.getByRole("dialog").getByLabel(name, { exact: true });
export const gone = () => page.getByRole("dialog").waitFor({ state: "detached" });
export const heading = (name) => page.getByRole("heading", { level: 1, name, exact: true }).waitFor();
export const metric = (name, value) => page.locator(".metrics div", { hasText: name }).getByText(value, { exact: true }).first().waitFor();
export const links = (navigation) => page.getByRole("navigation", { name: navigation, exact: true }).getByRole("link").allInnerTexts();

// follow clicks the named links in turn.
export async function follow(...names) {
  for (const name of names) await page.getByRole("link", { name, exact: true }).click();
}

// api calls the admin API directly, as a second user would.
export async function api(path, request, method = request ? "POST" : "GET") {
  const body = request && { headers: { "Content-Type": "application/json" }, body: JSON.stringify(request) };
  const response = await fetch(`${url}/api/v1/${path}`, { method, ...body });
  const text = await response.text();
  assert.ok(response.ok, `${path} returned ${response.status}: ${text}`);
  return text ? JSON.parse(text) : null;
}

// holdChange makes the broker slow: it holds the page's next request that is not a GET. The result has:
//   - held: a promise that is fulfilled when the request has been sent.
//   - release(): passes the request on to the broker.
//   - fail(): answers it with an error instead.
export async function holdChange(accepts = () => true) {
  let hold;
  const held = new Promise((resolve, reject) => {
    hold = resolve;
    setTimeout(reject, timeout, new Error("the page has sent no change")).unref();
  });
  held.catch(() => {}); // only a caller that waits for the change fails
  let taken = false;
  await page.route("**/api/v1/**", (route) => {
    if (taken || route.request().method() === "GET" || !accepts(route.request())) return route.fallback();
    taken = true;
    return hold(route);
  });
  return {
    held,
    release: async () => (await held).continue(),
    async fail() {
      expectStatus(503);
      await (await held).fulfill({ status: 503, json: { error: { code: "unavailable", message: "the broker failed" } } });
    },
  };
}

// noticed waits for a notice with the given text, and checks that it is on the screen.
export async function noticed(text) {
  const notice = page.locator("#notice", { hasText: text });
  await notice.waitFor();
  const { y, height } = await notice.boundingBox();
  assert.ok(y >= 0 && y + height <= page.viewportSize().height, `the notice "${text}" is off the screen`);
}

// accessible checks the page, or its open dialog, for accessibility violations and horizontal overflow. It checks twice:
// in dark mode at phone width, and in light mode at desktop width. Screenshots also cover the other two combinations.
export async function accessible(what) {
  if (await page.evaluate(() => !window.axe)) await page.evaluate(axe.source);
  const views = [["dark", 390], ...(screenshots ? [["light", 390], ["dark", 1280]] : []), ["light", 1280]];
  for (const [colorScheme, width] of views) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    const over = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    if (over > 0) failures.push(`${what} is ${over} pixels wider than a window of ${width}`);
    const violations = await page.evaluate(async () => (await axe.run(document.querySelector("dialog") ?? document, { resultTypes: ["violations"], preload: false })).violations);
    for (const v of violations) {
      failures.push(`${what}, ${colorScheme}: ${v.id}: ${v.help}\n${v.nodes.map((n) => `  ${n.html.slice(0, 200)}\n  ${n.failureSummary}`).join("\n")}`);
    }
    if (screenshots) await page.screenshot({ path: `${screenshots}/${what}-${colorScheme}-${width}.png`.replaceAll(" ", "-"), fullPage: true });
  }
}

// fitsPhone checks that every cell of the page's tables is on a phone's screen without scrolling sideways.
export async function fitsPhone(what) {
  await page.setViewportSize({ width: 400, height: 900 });
  const outside = await page.locator("main td").evaluateAll((cells) => cells.filter((c) => c.getBoundingClientRect().right > innerWidth).map((c) => c.textContent));
  assert.deepEqual(outside, [], `cells of ${what} are off the screen`);
  await page.setViewportSize({ width: 1280, height: 900 });
}

// submit checks the accessibility of the open dialog and presses one of its buttons.
export async function submit(name, what) {
  const control = button(name, page.getByRole("dialog"));
  await control.waitFor();
  await accessible(`the ${what} dialog`);
  await control.click();
  await gone();
}

// run runs the check that the command line names, or else the fallback, and closes the browser.
export async function run(checks, fallback) {
  try {
    await (checks[process.argv[4]] ?? fallback)();
  } catch (err) {
    console.log(await page.locator("body").innerText().catch(() => "the page cannot be read"), failures);
    throw err;
  } finally {
    await browser.close();
  }
  assert.deepEqual(failures, []);
}
