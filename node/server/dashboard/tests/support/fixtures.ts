// Gives each test the shared cluster and a page, and fails it on script errors and CSP violations.

import { basename, join } from "node:path";
import { test as base, expect } from "@playwright/test";
import { Cluster } from "./cluster";
import { Dashboard } from "./dashboard";

export { expect };

export const DIST = join(import.meta.dirname, "../../dist");

interface TestFixtures {
  dashboard: Dashboard;
  /** A test that provokes an error empties this list. */
  pageErrors: string[];
}

export const test = base.extend<TestFixtures, { cluster: Cluster }>({
  cluster: [
    // biome-ignore lint/correctness/noEmptyPattern: Playwright reads dependencies from the pattern
    async ({}, use) => {
      const cluster = new Cluster();
      try {
        await cluster.start();
        await use(cluster);
      } finally {
        await cluster.stop();
      }
    },
    { scope: "worker" },
  ],

  pageErrors: async ({ page }, use) => {
    const errors: string[] = [];
    page.on("pageerror", (error) => errors.push(String(error.stack)));
    page.on("console", (message) => {
      if (message.text().includes("Content Security Policy")) errors.push(message.text());
    });
    await use(errors);
    expect(errors).toEqual([]);
  },

  dashboard: async ({ page, cluster, pageErrors: _ }, use) => {
    if (process.env.USE_DIST) {
      await page.route(/\/ui\/\w+\.(js|css)$/, (route) =>
        route.fulfill({ path: join(DIST, basename(route.request().url())) }),
      );
    }
    await use(new Dashboard(page, cluster.n1));
    await page.close();
    if (test.info().status === "passed") await cluster.reset();
  },
});
