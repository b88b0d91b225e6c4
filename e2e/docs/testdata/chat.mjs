// Chats between two tabs of the browser example.
//
// usage: chat.mjs CHROMIUM URL
import assert from "node:assert/strict";
import { chromium } from "playwright-core";

const [executablePath, url] = process.argv.slice(2);
const browser = await chromium.launch({ executablePath, args: ["--no-sandbox"] });
try {
  const tabs = [await browser.newPage(), await browser.newPage()];
  for (const tab of tabs) {
    tab.on("console", (message) => console.log(message.text()));
    tab.on("pageerror", (error) => console.log(error));
    await tab.goto(url);
    await tab.getByText("Connected", { exact: true }).waitFor();
  }
  const texts = ["hello", "<b>grüße</b>"];
  for (const [i, sender] of tabs.entries()) {
    await sender.getByLabel("Message").fill(texts[i]);
    await sender.getByRole("button", { name: "Send" }).click();
    for (const tab of tabs) {
      await tab.getByRole("listitem").nth(i).waitFor();
      assert.deepEqual(await tab.getByRole("listitem").allTextContents(), texts.slice(0, i + 1));
    }
  }
} finally {
  await browser.close();
}
