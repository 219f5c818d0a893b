// Gives each test the shared cluster and a page, and fails it on script errors and CSP violations.

import { basename, join } from "node:path";
import { test as base, expect, type Page } from "@playwright/test";
import { Cluster } from "./cluster";
import { Dashboard } from "./dashboard";

export { expect };

export const DIST = join(import.meta.dirname, "../../dist");

interface TestFixtures {
  dashboard: Dashboard;
  /** A test that provokes an error empties this list. */
  pageErrors: string[];
}

export async function pageErrors({ page }: { page: Page }, use: (all: string[]) => Promise<void>) {
  const errors: string[] = [];
  page.on("pageerror", (error) => errors.push(String(error.stack)));
  page.on("console", (message) => {
    if (message.text().includes("Content Security Policy")) errors.push(message.text());
  });
  await use(errors);
  expect(errors).toEqual([]);
}

/** With USE_DIST, the page gets the present build instead of the binary's. */
export async function useDist(page: Page): Promise<void> {
  if (!process.env.USE_DIST) return;
  await page
    .context()
    .route(/\/ui\/\w+\.(js|css)$/, (route) =>
      route.fulfill({ path: join(DIST, basename(route.request().url())) }),
    );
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

  pageErrors,

  dashboard: async ({ page, cluster, pageErrors: _ }, use) => {
    await useDist(page);
    await use(new Dashboard(page, cluster.n1));
    await page.close();
    if (test.info().status === "passed") await cluster.reset();
  },
});
