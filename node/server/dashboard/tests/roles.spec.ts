import { service } from "./support/cluster";
import { composeFile, provideImage, shellService } from "./support/compose";
import { expect, test } from "./support/fixtures";
import { bearer, opensTerminal } from "./support/requests";

provideImage();

test("a viewer sees no controls, and the agent refuses its changes", async ({
  dashboard,
  page,
  request,
  cluster,
}) => {
  await cluster.run("web", service(1, "echo hello"));
  await cluster.n1.api("/apply", { file: composeFile("seen", shellService("app")) });
  const token = await cluster.n1.createToken("viewer");
  await dashboard.submitToken(token);
  await expect(dashboard.identity).toBeVisible();
  for (const path of [
    "/",
    "/nodes/n2",
    "/jobs",
    "/maintenance",
    ...["", "/history", "/source", "/volumes", "/edit"].map((tab) => `/projects/seen${tab}`),
    "/deploy",
    "/secrets",
    "/jobs/web/history",
    "/jobs/web/specification",
    "/jobs/web/terminal",
    "/jobs/web/logs",
  ]) {
    await dashboard.go(path);
    await expect(page.locator("main button, [href*=terminal], [href*=deploy]"), path).toHaveCount(
      0,
    );
    await expect(page.getByRole("alert"), path).toHaveCount(0);
  }
  await expect(page.getByRole("log")).toContainText("hello");

  const origin = await cluster.n1.httpsOrigin();
  const changes: [string, object?][] = [
    ["apply", { jobs: { other: service(1) } }],
    ["jobs/web/scale", { replicas: 2 }],
    ["jobs/web/restart"],
    ["jobs/web/rollback"],
    ["jobs/web/stop"],
    ["jobs/web/start"],
    ["nodes/n2", { cordoned: true }],
    ["invitations", { role: "member", uses: 1, ttl_s: 60 }],
  ];
  for (const [path, data] of changes) {
    const response = await request.post(`${origin}/v1/${path}`, { data, headers: bearer(token) });
    expect(response.status(), path).toBe(403);
  }
  const file = await request.get(`${origin}/v1/projects/seen/file`, { headers: bearer(token) });
  expect(file.status()).toBe(403);
  expect(await opensTerminal(page, origin, token)).toBe(false);
  expect(await opensTerminal(page, origin, await cluster.n1.createToken("deployer"))).toBe(true);
  expect(await cluster.job("web")).toMatchObject({ state: "running", wanted: 1 });
});

test("a namespaced deployer sees and changes only its namespace", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.run("hidden", service(1));
  await cluster.apply({ api: service(1, "true", { namespace: "team" }) });
  await cluster.n1.api("/apply", { file: composeFile("hidden", shellService("app")) });
  // The toast of an admin's action must not outlast that login.
  await dashboard.submitToken(await cluster.n1.createToken("admin"));
  await page.getByRole("link", { name: "hidden", exact: true }).click();
  await dashboard.act("restart");
  await dashboard.go("/");
  await dashboard.button("logout").click();
  const token = await cluster.n1.createToken("deployer", "--namespace", "team");
  await page.locator("[name=token]").fill(token);
  await page.keyboard.press("Enter");
  await expect(dashboard.identity).toContainText("team");
  expect(await page.locator(".toast").count()).toBe(0);
  await expect(dashboard.health).toContainText(/\b1 active job · 1 task /);
  await expect(page.locator(".tiles a")).toHaveText([/api/]);
  for (const route of ["status", "file", "logs"]) {
    const url = `${await cluster.n1.httpsOrigin()}/v1/projects/default%2Fhidden/${route}`;
    expect((await page.request.get(url, { headers: bearer(token) })).status(), route).toBe(403);
  }

  const sections = await page
    .locator("header nav a")
    .evaluateAll((links) => links.map((it) => it.getAttribute("href") ?? ""));
  for (const path of [...sections, "/nodes/n2"]) {
    await dashboard.go(path);
    await expect(page.getByRole("alert"), path).toHaveCount(0);
    await expect(page.locator("[name=invite], [name=drain]"), path).toHaveCount(0);
    await expect(page.getByRole("main"), path).not.toContainText("hidden");
  }
  await dashboard.go("/events");
  await expect(page.getByRole("alert")).toBeVisible();

  await dashboard.go("/jobs");
  await expect(dashboard.rows()).toHaveCount(1);
  await page.getByRole("link", { name: "team/api" }).click();
  await dashboard.act("scale", { replicas: "2" });
  expect((await cluster.job("team/api")).wanted).toBe(2);
});
