// Audits every page that no other test audits: empty, filled and failing.

import { execFileSync } from "node:child_process";
import type { Conflict, Framework, Volume } from "../src/api/types";
import { service } from "./support/cluster";
import { expect, test } from "./support/fixtures";
import { bearer } from "./support/requests";

const GIB = 2 ** 30;

// These states need a partition or a Mesos scheduler, so their replies are fixed.
const FRAMEWORK: Framework = {
  id: "7f3a9c1e-0001",
  name: "spark <b>pi</b>",
  namespace: "default",
  roles: ["analytics"],
  owner: "ada",
  state: "connected",
  node: "n2",
  tasks: 4,
  used: { cpu_milli: 4000, memory_bytes: 6 * GIB, gpus: 1 },
  share: 0.333,
  offers: [
    {
      id: "o-17",
      node: "n3",
      role: "analytics",
      resources: { cpu_milli: 2000, memory_bytes: 4 * GIB },
    },
  ],
};
const VOLUME: Volume = {
  namespace: "default",
  name: "pgdata",
  cache: false,
  anonymous: false,
  conflict: true,
  used_by: ["db"],
  copies: [
    { id: "a", node: "n1", state: "moving", reachable: true, moving_to: "n2", bytes: 3.2 * GIB },
    { id: "b", node: "n3", state: "diverged", reachable: false, moving_to: null, bytes: null },
  ],
};
const CONFLICTS: Conflict[] = [
  { job: "1f", job_name: "web", counts: true, by: "n1", says: { replicas: 5 } },
  { job: "1f", job_name: "web", counts: false, by: "n3", says: { replicas: 2 } },
];

test("empty pages", async ({ dashboard, page }) => {
  await dashboard.open();
  for (const name of [
    "jobs",
    "frameworks",
    "volumes",
    "images",
    "secrets",
    "conflicts",
    "unknown",
  ]) {
    await dashboard.go(`/${name}`);
    await expect(page.locator(".empty"), name).toBeVisible();
    await dashboard.audit(`${name}-empty`);
  }
});

test("pages of a busy cluster", async ({ dashboard, page, cluster }) => {
  const shop = { label: ["com.docker.compose.project=shop"], cpus: 0.5, memory: "1g" };
  const script = "echo listening on port 8080; echo 'slow query: 412 ms' >&2";
  await cluster.run("web", service(5, script, shop));
  await cluster.run("db", service(1, "true", { ...shop, cpus: 2, memory: "3g" }));
  await cluster.run("worker", service(4, "true", { cpus: 0.25, memory: "512m" }));
  await cluster.apply({
    backup: { exec: true, cron: "0 0 1 1 *", command: ["true"] },
    report: { exec: true, array: 3, command: ["false"] },
  });
  await cluster.n1.cli(["secret", "create", "db-password", "-"], "hunter2");
  const archive = execFileSync("tar", ["-c", "-C", import.meta.dirname, "support"]);
  await cluster.n1.cli(["image", "import", "-", "shop/web:1.4"], archive);

  await dashboard.open();
  await expect(page.getByRole("article").locator("a[data-state=running]")).toHaveCount(10);
  await dashboard.audit("overview");

  const pages = {
    node: ["/nodes/n2", /web\.\d/],
    jobs: ["/jobs", /backup/],
    job: ["/jobs/web", /web\.5/],
    "job-failed": ["/jobs/report", /report\.3/],
    "job-logs": ["/jobs/web/logs", /slow query/],
    "job-specification": ["/jobs/db/specification", /sleep/],
    images: ["/images", /shop\/web:1\.4/],
    secrets: ["/secrets", /db-password/],
  } as const;
  for (const [name, [path, content]] of Object.entries(pages)) {
    await dashboard.go(path);
    await expect(page.getByRole("main")).toContainText(content);
    await expect(page.getByRole("main")).not.toContainText("hunter2");
    await dashboard.audit(name);
  }

  await dashboard.go("/jobs/web/usage");
  // Only tasks in a cgroup report their usage, which needs root here.
  if (process.getuid?.() === 0) await expect(page.locator("[data-samples='0']")).toHaveCount(0);
  await dashboard.audit("job-usage");

  await cluster.n1.cli(["secret", "rm", "db-password"]);
  await cluster.n1.cli(["image", "rm", "shop/web:1.4"]);
});

test("events arrive live and name who caused them", async ({
  dashboard,
  page,
  request,
  cluster,
}) => {
  await dashboard.open("/events");
  await cluster.run("audited", service(1));
  const headers = bearer(await cluster.n1.createToken("deployer", "--name", "grace"));
  await request.post(`${await cluster.n1.httpsOrigin()}/v1/jobs/audited/stop`, { headers });
  await page.getByRole("searchbox").fill("audited");
  await expect(dashboard.rows().filter({ hasText: "grace" })).toHaveCount(1);
  await dashboard.audit("events");
});

test("frameworks, volumes and conflicts", async ({ dashboard, page }) => {
  const lists = { frameworks: [FRAMEWORK], volumes: [VOLUME], conflicts: CONFLICTS };
  await dashboard.open();
  for (const [name, items] of Object.entries(lists).reverse()) {
    await page.route(`**/v1/${name}*`, (route) => route.fulfill({ json: { items } }));
    await dashboard.go(`/${name}`);
    if (name === "frameworks") await page.locator("summary").click();
    await expect(dashboard.rows().first()).toBeVisible();
    await dashboard.audit(name);
  }

  await expect(page.getByRole("heading", { name: FRAMEWORK.name })).toBeVisible();
  const methods: string[] = [];
  await page.route(`**/v1/frameworks/${FRAMEWORK.id}`, (route) => {
    methods.push(route.request().method());
    return route.fulfill({ json: {} });
  });
  await dashboard.act("teardown");
  expect(methods).toEqual(["DELETE"]);
});

test("every page shows the error of a failing request", async ({ dashboard, page }) => {
  await dashboard.open("/jobs/missing");
  await expect(page.locator("[data-code=no_such_job]")).toBeVisible();
  await dashboard.audit("job-missing");

  const error = {
    code: "internal",
    message: "cannot read the state",
    why: ["disk error"],
    hint: "check the disk",
  };
  await page.route(/\/v1\/(?!whoami|status)/, (route) =>
    route.fulfill({ status: 500, json: { error } }),
  );
  for (const path of [
    "",
    "nodes/n1",
    "jobs",
    "frameworks",
    "volumes",
    "images",
    "secrets",
    "conflicts",
    "events",
  ]) {
    await dashboard.go(`/${path}`);
    await expect(page.locator("[data-code=internal]"), path).toBeVisible();
  }
  await dashboard.audit("failing");
});
