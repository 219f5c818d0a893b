// Deploys and edits Compose projects on agents that share this machine.

import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { ApplyReport, Project } from "../src/api/project-types";
import { tasksOf } from "../src/pages/job/spec";
import { until } from "./support/cluster";
import { composeFile, IMAGE, provideImage, shellService } from "./support/compose";
import { Dashboard } from "./support/dashboard";
import { expect, test, useDist } from "./support/fixtures";

const ALWAYS = "restart: always";

provideImage();

test("a project is deployed, edited, restarted, rolled back and removed", async ({
  dashboard,
  page,
  cluster,
}) => {
  const variables = `environment: {PASSWORD: '\${DB_PASSWORD}', REGION: '\${REGION}'}`;
  const db = shellService("db", "echo db started", variables, "volumes: [data:/data]");
  const web = shellService("web", "echo web one", ALWAYS, "depends_on: [db]");
  const file = `# The shop.\nservices:\n${db}${web}volumes:\n  data:\n`;
  const dotenv = `# comment\nA='a=b $c' # one\nDB_PASSWORD="\${A} #d"`;
  const warnings = page.getByTestId("warnings").locator("p");
  const logs = page.getByRole("log").locator("samp");
  await dashboard.open("/deploy");

  await test.step("deploy", async () => {
    await dashboard.showPlan(file);
    await expect(page.getByRole("alert")).toBeVisible();
    await dashboard.field("project").fill("shop");
    await dashboard.button("plan").click();
    await expect(warnings).toHaveText([/DB_PASSWORD/, /REGION/]);
    await expect(page.getByTestId("verdict")).toHaveAttribute("data-survives", "false");
    await expect(page.getByRole("article", { name: "shop-db" })).toContainText("1 on n1");
    await dashboard.audit("deploy-warnings");
    await dashboard.field("variables").fill(dotenv);
    await expect(dashboard.button("apply")).toBeDisabled();
    await dashboard.deploy();
    await dashboard.expectProject("healthy", 1);
    const { spec } = await cluster.job("shop-db");
    expect(tasksOf(spec)[0]?.env).toEqual({ PASSWORD: "a=b $c #d", REGION: "" });
    await dashboard.audit("project");
  });

  await test.step("a stop and a start keep the services and their logs", async () => {
    await dashboard.act("stop");
    await dashboard.expectProject("stopped");
    await dashboard.act("start");
    await dashboard.expectProject("healthy");
    await expect(dashboard.rows("Services")).toHaveText([/^db.*1 of 1/, /^web.*1 of 1/]);
    await dashboard.openTab("Logs");
    await expect(logs).toHaveText(Array(4).fill(/^(db started|web one)$/));
    await dashboard.audit("project-logs");
    await dashboard.openTab("Volumes");
    await expect(dashboard.rows("Volumes")).toHaveText([/^shop_data.*\d (Ki)?B.*n1/]);
    await dashboard.audit("project-volumes");
  });

  await test.step("a service without `restart` is a service", async () => {
    await dashboard.go("/jobs/shop-db");
    await expect(page.locator("progress").first()).toHaveAttribute("value", "1");
    const [before] = await cluster.tasks("shop-db");
    await dashboard.act("restart-service");
    expect((await cluster.tasks("shop-db"))[0]?.since).not.toBe(before?.since);
    await page.getByRole("link", { name: "Edit" }).click();
  });

  await test.step("a comment restarts nothing", async () => {
    await expect(dashboard.field("file")).toHaveValue(file);
    await expect(dashboard.field("variables")).toHaveValue(dotenv);
    const before = await cluster.tasks("shop-web");
    await dashboard.editFile("# The shop.", "# Our shop.");
    await dashboard.deploy();
    await dashboard.expectProject("healthy", 2);
    expect((await cluster.tasks("shop-web"))[0]?.since).toBe(before[0]?.since);
  });

  await test.step("edit", async () => {
    await dashboard.openTab("Edit");
    await expect(dashboard.field("file")).toHaveValue(/Our shop/);
    await dashboard.editFile(web, shellService("cache", "echo cache one", ALWAYS));
    await dashboard.button("plan").click();
    await expect(page.getByTestId("removed")).toContainText("web");
    await dashboard.audit("project-edit");
    await dashboard.deploy();
    await dashboard.expectProject("healthy", 3);
    await expect(dashboard.rows("Services")).toHaveText([/^cache/, /^db/]);
  });

  await test.step("roll back", async () => {
    await dashboard.openTab("History");
    const revision = (number: number) => page.getByRole("article", { name: `Revision ${number}` });
    await expect(revision(3).getByRole("listitem")).toHaveText([/^cache: added/, /^web: removed/]);
    await dashboard.audit("project-history");
    await revision(1).locator("[name=rollback]").click();
    await expect(dashboard.dialog.getByRole("listitem")).toHaveText([/^cache/, /^web/]);
    await expect(dashboard.dialog.locator("[name=with_data]")).toHaveCount(0);
    await dashboard.confirm();
    await dashboard.expectProject("healthy", 4);
    await dashboard.openTab("Edit");
    await expect(dashboard.field("file")).toHaveValue(file);
  });

  await dashboard.act("remove");
  await expect(cluster.job("shop-db")).rejects.toThrow("no_such_job");
  // This fails if the removal deleted the volume.
  await cluster.n1.cli(["volume", "rm", "shop_data"]);
});

test("a release that exits at once has failed, and is never shown as healthy", async ({
  dashboard,
  page,
}) => {
  await dashboard.open("/deploy");
  await dashboard.field("file").fill(composeFile("crash", shellService("app", "exit 7", ALWAYS)));
  await dashboard.deploy();
  await expect(page.getByTestId("progress")).toContainText(/has failed.* 7/s);
  await expect(dashboard.projectHealth).toHaveAttribute("data-health", "down");
  await expect(page.locator("main .good")).toHaveCount(0);
  await dashboard.audit("project-failed");
  await dashboard.go("/");
  await expect(dashboard.health).toHaveAttribute("data-state", "critical");
  await expect(dashboard.rows("Projects")).toHaveText([/^crash.*down.* 7/]);
});

test("a project is not healthy after a scheduled run has failed", async ({
  dashboard,
  page,
  cluster,
}) => {
  const dump = shellService("dump", "exit 9", "x-starling: {cron: '*/3 * * * * *'}");
  await cluster.n1.api("/apply", { file: composeFile("nightly", shellService("app"), dump) });
  await dashboard.open("/projects/nightly");
  await expect(dashboard.projectHealth).toHaveAttribute("data-health", "degraded");
  await expect(page.getByTestId("progress")).toContainText(/dump.* 9/);
  await cluster.n1.cli(["compose", "-p", "nightly", "down"]);
});

test("a deployment says what it waits for, also after a reload, and delays no plan", async ({
  dashboard,
  page,
  cluster,
}) => {
  const check =
    "healthcheck: {test: [CMD, /bin/cat, /up], interval: 1s, start_period: 10m, start_interval: 200ms}";
  const waiting = (name: string) =>
    composeFile(
      name,
      shellService("db", "true", ALWAYS, check),
      shellService("web", "true", ALWAYS, "depends_on: {db: {condition: service_healthy}}"),
    );
  // These requests wait for their services, and fail when the test removes those.
  for (const name of ["one", "two"]) {
    cluster.n1.api("/apply", { file: waiting(name) }).catch(() => {});
    await until(() => cluster.job(`${name}-db`).then(Boolean, () => false)).toBe(true);
  }
  await dashboard.open("/deploy");
  await dashboard.field("file").fill(waiting("slow"));
  await dashboard.deploy();
  await page.reload();
  await dashboard.expectProject("deploying", 1);
  await expect(dashboard.rows("Services")).toHaveText([/^dbstarting/, /^webwaiting.*\bdb\b/]);
  await expect(page.getByTestId("progress")).toContainText("db");
  await dashboard.audit("project-deploying");

  await cluster.n1.cli(["exec", "slow-db", "/bin/sh", "-c", ": >/up"]);
  await dashboard.expectProject("healthy");
  for (const name of ["one", "two"]) await cluster.n1.cli(["compose", "-p", name, "down"]);
});

test("a plan has the refusals and warnings of `up`", async ({ cluster }) => {
  const routed = (name: string) =>
    shellService(name, "true", ALWAYS, "x-starling: {route: ['a.example:80']}").replace(
      / *network_mode.*\n/,
      "",
    );
  const plan = (file: string, compose?: object) =>
    cluster.n1.api<ApplyReport>("/diff", { file, compose });
  const [app, extra] = [shellService("app"), shellService("extra")];
  await cluster.apply({
    holder: {
      image: IMAGE,
      command: ["/bin/sleep", "1h"],
      replicas: 0,
      route: ["a.example:80"],
      publish: ["published=18090,target=80,mode=ingress"],
    },
  });
  await cluster.n1.api("/apply", { file: composeFile("base", app, extra) });

  const writer = `${shellService("app", "true", "volumes: [data:/data]")}volumes:\n  data:`;
  const cases: [file: string, code: RegExp, compose?: object][] = [
    [composeFile("base", app.replace(IMAGE, "absent:1\n    pull_policy: never")), /image/],
    [composeFile("base", routed("app")), /taken|conflict/],
    [
      composeFile("base", routed("app").replace(/x-starling.*/, "ports: ['18090:80']")),
      /taken|conflict/,
    ],
    [composeFile("base", `${writer} {external: true}\n`), /no_such_volume/],
    [composeFile("base", writer), /cannot_guard/, { guard: { on: { trial_s: 1, start_s: 9 } } }],
    [composeFile("base", app.replace("true", ":")), /changed_before/, { parent: 0 }],
  ];
  for (const [file, code, compose] of cases) {
    expect((await plan(file, compose)).project?.refusal?.code, file).toMatch(code);
  }
  const { warnings, project } = await plan(composeFile("base", app));
  expect([warnings, project?.refusal]).toEqual([[expect.stringContaining("extra")], null]);
  expect((await cluster.n1.api<Project>("/projects/base/status")).revision).toBe(1);
});

test("of two users who edit at once, the second overwrites nothing unseen", async ({
  dashboard,
  page,
  browser,
  cluster,
}) => {
  const app = shellService("app", "true", ALWAYS, "environment: {A: one, B: one}");
  await cluster.n1.api("/apply", { file: composeFile("duet", app) });
  const other = new Dashboard(await browser.newPage({ ignoreHTTPSErrors: true }), cluster.n2);
  await useDist(other.page);
  for (const user of [dashboard, other]) await user.open("/projects/duet/edit");

  await dashboard.editFile("A: one", "A: mine");
  await dashboard.button("plan").click();
  await expect(dashboard.button("apply")).toBeEnabled();
  await other.editFile("B: one", "B: theirs");
  await other.deploy();
  await other.expectProject("healthy", 2);

  await dashboard.button("apply").click();
  await expect(page.locator("[data-code=changed_before]")).toBeVisible();
  const env = async () => tasksOf((await cluster.job("duet-app")).spec)[0]?.env;
  expect(await env()).toEqual({ A: "one", B: "theirs" });
  await expect(dashboard.field("file")).toHaveValue(/A: mine/);
  await dashboard.audit("project-conflict");

  await dashboard.button("keep").click();
  await dashboard.button("plan").click();
  await expect(page.getByTestId("project-plan").getByRole("listitem")).toHaveText([/ A /, / B /]);
  await dashboard.deploy();
  await dashboard.expectProject("healthy", 3);
  expect(await env()).toEqual({ A: "mine", B: "one" });
  await other.page.close();
});

test("a checkout's project is edited, and keeps its shipped files and secrets", async ({
  dashboard,
  page,
  cluster,
}) => {
  const directory = join(cluster.directory, "site");
  const mounts = ["volumes: ['./page:/page:ro', '../banner:/banner:ro']", "secrets: [key, pin]"];
  const app = shellService(
    "app",
    "true",
    ALWAYS,
    "environment: {PRICE: $$5, MODE: one}",
    ...mounts,
  );
  const spread = shellService(
    "spread",
    "true",
    "deploy: {replicas: 2}",
    "volumes: ['./page:/page:ro']",
  );
  const store = shellService("store", "true", "volumes: ['./data:/data']");
  const secrets = "secrets:\n  key: {file: ./key}\n  pin: {environment: PIN}\n";
  const files = {
    "compose.yaml": composeFile("site", app, spread, store) + secrets,
    ".env": "PIN=4711",
    page: "the page,",
    key: "the key,",
    "../banner": "the banner,",
  };
  mkdirSync(directory);
  for (const [name, text] of Object.entries(files)) writeFileSync(join(directory, name), text);
  await cluster.n1.cli(["compose", "-f", join(directory, "compose.yaml"), "up", "-d"]);

  await dashboard.open("/projects/site/edit");
  await expect(page.getByTestId("owner")).toContainText(directory);
  await expect(dashboard.field("file")).not.toHaveValue(/4711|the key/);
  await dashboard.button("plan").click();
  await expect(page.locator("[data-outcome=unchanged]")).toHaveCount(3);
  await dashboard.audit("project-owned");

  await dashboard.editFile("./page", "./other/page");
  await dashboard.button("plan").click();
  await expect(page.locator("[data-code=bad_file]")).toContainText("/page");
  await dashboard.editFile("./other/page", "./page");
  await dashboard.field("copies").selectOption("2");
  await dashboard.button("plan").click();
  await expect(page.getByRole("alert")).toContainText(directory);
  await dashboard.field("copies").selectOption("1");
  await dashboard.field("variables").fill("PIN=1234");
  await dashboard.button("plan").click();
  await expect(page.locator("[data-outcome=updated]")).toHaveCount(1);
  await dashboard.field("variables").clear();
  await dashboard.editFile("MODE: one", "MODE: two");
  await dashboard.deploy();
  await dashboard.expectProject("healthy", 2);
  const script = "/bin/cat /page /banner /run/secrets/key /run/secrets/pin; echo ,$PRICE,$MODE";
  expect(await cluster.n1.cli(["exec", "site-app", "/bin/sh", "-c", script])).toBe(
    "the page,the banner,the key,4711,$5,two",
  );
  await dashboard.openTab("Edit");
  await expect(page.getByTestId("owner")).toContainText(directory);
  await cluster.n1.cli(["compose", "-p", "site", "down"]);
});

test("a draft survives a link, a reload and a lost login, but not a logout", async ({
  dashboard,
  page,
  context,
  cluster,
}) => {
  const create = ["token", "create", "--json", "--role", "deployer", "--name", "author"];
  const { id, token } = JSON.parse(await cluster.n1.cli(create));
  await dashboard.submitToken(token);
  await page.getByRole("link", { name: "Deploy" }).first().click();
  await dashboard.field("file").fill("services: half");
  await dashboard.go("/jobs");
  await page.goBack();
  await page.reload();
  await expect(dashboard.field("file")).toHaveValue("services: half");

  const tab = await context.newPage();
  await tab.goto(page.url());
  await tab.locator("[name=file]").fill("services: whole");
  await expect(dashboard.field("file")).toHaveValue("services: whole");
  await tab.close();

  await cluster.n1.cli(["token", "revoke", id]);
  for (const [name, draft] of [
    ["stranger", ""],
    ["author", "services: whole"],
  ] as const) {
    await page
      .locator("[name=token]")
      .fill(await cluster.n1.createToken("deployer", "--name", name));
    await page.keyboard.press("Enter");
    await expect(dashboard.identity).toContainText(name);
    await expect(dashboard.field("file")).toHaveValue(draft);
    page.once("dialog", (question) => question.accept());
    await dashboard.button("logout").click();
    page.removeAllListeners("dialog");
  }
  expect(await page.evaluate(() => localStorage.length)).toBe(0);
});

test("a draft outlives its project, and a renamed volume is announced", async ({
  dashboard,
  page,
  cluster,
}) => {
  const app = shellService("app", "true", "volumes: [old:/data]");
  await cluster.n1.api("/apply", { file: `${composeFile("gone", app)}volumes:\n  old:\n` });
  await dashboard.open("/projects/gone/edit");
  await dashboard.editFile("[old:", "[new:");
  await dashboard.editFile("  old:", "  new:");
  await dashboard.button("plan").click();
  await expect(page.getByTestId("warnings").locator("p")).toHaveText([/volume old/]);
  await cluster.n1.cli(["compose", "-p", "gone", "down", "-v"]);
  await page.getByRole("navigation", { name: "Other drafts" }).getByRole("link").click();
  await dashboard.button("keep").click();
  await dashboard.deploy();
  await dashboard.expectProject("healthy");
  await cluster.n1.cli(["volume", "inspect", "gone_new"]);
  await cluster.n1.cli(["compose", "-p", "gone", "down", "-v"]);
});

test("a drain leaves a service without `restart` running", async ({ dashboard, page, cluster }) => {
  const file = composeFile("once", shellService("app"), shellService("web", "true", ALWAYS));
  await cluster.n2.api("/apply", { file });
  await dashboard.open("/nodes/n2");
  await dashboard.act("drain", { minutes: "0" });
  await expect(page.locator(".toast")).toContainText("once-app");
  await expect(dashboard.rows("Tasks")).toHaveText([/^once-app.*running/]);
  await expect(page.locator("[data-outcome=stops]")).toContainText("once-app");
  await dashboard.act("uncordon");
  await dashboard.go("/projects/once");
  await dashboard.expectProject("healthy");
});
