import { readFileSync } from "node:fs";
import { join } from "node:path";
import { DIST, expect, test } from "./support/fixtures";

test("a login link works once, and the session survives a reload", async ({
  dashboard,
  page,
  cluster,
  context,
}) => {
  const link = await cluster.n1.loginLink();
  await page.goto(link);
  await dashboard.expectHealthy();
  expect(page.url()).not.toContain("code=");
  await page.reload();
  await expect(dashboard.identity).toContainText("admin");
  expect(await context.cookies()).toEqual([]);

  const tab = await context.newPage();
  await tab.goto(page.url());
  await expect(tab.getByTestId("identity")).toContainText("admin");

  await dashboard.button("logout").click();
  await expect(tab.locator("[name=token]")).toBeVisible();
  await tab.close();
  await page.goto(link);
  await expect(page.getByRole("alert")).toBeVisible();
  await page.reload();
  await expect(page.locator("[name=token]")).toBeVisible();
});

test("the HTTPS listener accepts a token until it is revoked", async ({
  dashboard,
  page,
  cluster,
}) => {
  await dashboard.submitToken("not-a-token");
  await expect(page.getByRole("alert")).toBeVisible();
  await dashboard.audit("login");

  const create = ["token", "create", "--json", "--role", "deployer", "--name", "ada"];
  const { id, token } = JSON.parse(await cluster.n1.cli(create));
  await dashboard.submitToken(token);
  await expect(dashboard.identity).toContainText("ada");

  await cluster.n1.cli(["token", "revoke", id]);
  await expect(page.locator("[name=token]")).toBeVisible();
  expect(await page.evaluate(() => sessionStorage.length)).toBe(0);
});

test("the first page is under 300 KB and needs no other host", async ({ dashboard, page }) => {
  const requests: string[] = [];
  page.on("request", (request) => requests.push(request.url()));
  await dashboard.open();
  await expect(page.getByRole("article")).toHaveCount(3);
  const { origin } = new URL(page.url());
  expect(requests.filter((url) => !url.startsWith(origin) || url.includes("terminal"))).toEqual([]);
  const bytes = await page.evaluate(() =>
    performance.getEntries().reduce((sum, entry) => sum + (entry.toJSON().decodedBodySize ?? 0), 0),
  );
  expect(bytes).toBeGreaterThan(0);
  expect(bytes).toBeLessThan(300_000);
});

test("the binary embeds the current build", async ({ request, cluster }) => {
  test.skip(!!process.env.USE_DIST);
  const origin = await cluster.n1.httpsOrigin();
  for (const name of ["index.html", "app.js", "app.css", "terminal.js", "terminal.css"]) {
    const response = await request.get(name === "index.html" ? origin : `${origin}/ui/${name}`);
    expect((await response.body()).equals(readFileSync(join(DIST, name))), name).toBe(true);
  }
});
