// A project's pages over a slow link, on a phone, and by keyboard alone.

import { tasksOf } from "../src/pages/job/spec";
import { composeFile, provideImage, shellService } from "./support/compose";
import { expect, test } from "./support/fixtures";
import { activate, tabTo } from "./support/keyboard";

const TOUCH_TARGET_PX = 44;

const project = (name: string, script?: string) =>
  composeFile(
    name,
    shellService("app", script, "restart: always", `environment: {MODE: '\${MODE}'}`),
  );

provideImage();

test("a slow link does not slow the polls, and old data is marked", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.n1.api("/apply", { file: project("far") });
  await page.clock.install();
  await dashboard.open("/projects/far");
  await dashboard.expectProject("healthy");

  // The page's clock stands still, except for the 300 ms that each request takes.
  await page.clock.pauseAt(Date.now() + 5000);
  const status = "**/v1/projects/far/status";
  await page.route(status, async (route) => {
    await page.clock.runFor(300);
    const response = await route.fetch();
    await route.fulfill({ response, headers: { "Server-Timing": "agent;dur=5" } });
  });
  for (let round = 0; round < 4; round++) {
    const reply = page.waitForResponse(status);
    await page.clock.runFor(2000);
    await (await reply).finished();
    await expect(page.getByTestId("age")).toBeVisible();
  }

  const good = () =>
    dashboard.projectHealth.locator(".badge").evaluate((badge) => getComputedStyle(badge).color);
  const green = await good();
  await page.route(status, () => {});
  await page.clock.resume();
  await expect(page.getByTestId("stale")).toBeVisible();
  expect(await good()).not.toBe(green);
  await dashboard.audit("stale");
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await expect(page.locator("main.stale")).toHaveCount(0);
});

test("a search finds the first of 5,000 lines", async ({ dashboard, page, cluster }) => {
  await cluster.n2.api("/apply", { file: project("chatty", "echo Needle; /bin/seq 5000") });
  const lines = page.getByRole("log").locator("samp");
  await dashboard.open();
  for (const path of ["/projects/chatty/logs", "/jobs/chatty-app/logs"]) {
    await dashboard.go(path);
    await expect(lines.last()).toHaveText("5000");
    await expect(page.getByTestId("log-scope")).toContainText("2,000");
    await page.getByRole("searchbox").fill("needle");
    await expect(lines).toHaveText(["Needle"]);
  }
});

test("a project is edited on a phone", async ({ dashboard, page, cluster }) => {
  await cluster.n1.api("/apply", { file: project("pocket") });
  await page.setViewportSize({ width: 375, height: 700 });
  const name = "the-token-of-the-night-shift-operator-in-the-east-warehouse";
  await dashboard.submitToken(await cluster.n1.createToken("deployer", "--name", name));
  await page.getByRole("link", { name: "pocket", exact: true }).click();
  expect((await dashboard.identity.boundingBox())?.height).toBeLessThan(TOUCH_TARGET_PX);
  await dashboard.openTab("Edit");
  await dashboard.field("variables").fill("MODE=phone");
  for (const target of await page.locator("nav a, button:not(.skip), select").all()) {
    expect((await target.boundingBox())?.height).toBeGreaterThanOrEqual(TOUCH_TARGET_PX);
  }
  await dashboard.deploy();
  await dashboard.expectProject("healthy", 2);
  await dashboard.go("/jobs/pocket-app");
  await expect(page.locator(".tabs")).toBeInViewport();
});

test("a project is edited and rolled back by keyboard alone", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.n1.api("/apply", { file: project("keys") });
  const mode = async () => tasksOf((await cluster.job("keys-app")).spec)[0]?.env?.MODE;
  const tab = (name: string) => page.locator(".tabs").getByRole("link", { name });
  await dashboard.open();
  await activate(page, page.getByRole("link", { name: "keys", exact: true }));
  await activate(page, tab("Edit"));
  await tabTo(page, dashboard.field("variables"));
  await page.keyboard.type("MODE=typed");
  await activate(page, dashboard.button("plan"));
  await expect(dashboard.button("apply")).toBeEnabled();
  await activate(page, dashboard.button("apply"));
  await dashboard.expectProject("healthy", 2);
  expect(await mode()).toBe("typed");

  await activate(page, tab("History"));
  await activate(page, dashboard.button("rollback"));
  await activate(page, dashboard.dialog.locator("[type=submit]"));
  await dashboard.expectProject("healthy", 3);
  expect(await mode()).toBe("");
});
