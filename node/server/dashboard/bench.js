// The browser side of testnet/scripts/bench_dashboard.py. Answers each JSON line with one line.
//
//   {"open": {"url", "token", "selector"}}  loads a page with an empty cache and leaves it open
//   {"close": true}                         closes all pages

import { createInterface } from "node:readline";
import { chromium } from "@playwright/test";

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ["--disable-gpu", "--disable-quic"],
});

/** Returns the time from the start of navigation until `selector` is drawn, and the bytes sent. */
async function open({ url, token, selector }) {
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  await page.addInitScript(
    ({ token, selector }) => {
      sessionStorage.setItem("starling.token", token);
      window.usableAt = new Promise(function check(resolve) {
        const isShown = document.querySelector(selector) && !document.querySelector("[aria-busy]");
        requestAnimationFrame(() => (isShown ? resolve(performance.now()) : check(resolve)));
      });
    },
    { token, selector },
  );
  await page.goto(url);
  await page.waitForSelector(selector);
  return page.evaluate(async () => ({
    milliseconds: await window.usableAt,
    bytes: performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0),
  }));
}

async function close() {
  await Promise.all(browser.contexts().map((context) => context.close()));
  return {};
}

try {
  for await (const line of createInterface(process.stdin)) {
    const command = JSON.parse(line);
    console.log(JSON.stringify(await (command.open ? open(command.open) : close())));
  }
} finally {
  await browser.close();
}
