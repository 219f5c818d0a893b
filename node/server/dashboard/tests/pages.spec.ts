// Audits every page that no other test audits: empty, filled and failing.

import { execFileSync } from "node:child_process";
import type { Conflict, Network, Service, Volume } from "../src/api/types";
import { service } from "./support/cluster";
import { expect, test } from "./support/fixtures";
import { bearer } from "./support/requests";

const GIB = 2 ** 30;

// These states need a partition, so their replies are fixed.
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
  { job: "2e", job_name: "secret api-key", counts: true, by: "n2", says: { version: 3 } },
];

const NETWORKS: Network[] = [
  { name: "backend", namespace: "shop", jobs: ["db", "web"], internal: true },
  { name: "default", namespace: "default", jobs: [], internal: false },
];
const SERVICES: Service[] = [
  {
    name: "web",
    namespace: "shop",
    address: "10.96.4.17",
    networks: ["backend", "default"],
    aliases: ["www"],
    endpoints: [
      { task: "web.1", node: "n1", address: "10.64.1.2", ready: true },
      { task: "web.2", node: "n2", address: "10.64.2.2", ready: false },
    ],
    ports: [{ published: 8080, target: 80, protocol: "tcp" }],
    routes: [
      { host: "shop.example", path: "/", port: 80, tls: "acme" },
      { host: "api.example", path: "/v2", port: 81, tls: null },
    ],
  },
  {
    name: "db",
    namespace: "shop",
    address: "10.96.9.3",
    networks: ["backend"],
    aliases: [],
    endpoints: [],
    ports: [],
    routes: [],
  },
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
    "nodes/unknown",
    "unknown",
  ]) {
    await dashboard.go(`/${name}`);
    await expect(page.locator(".empty"), name).toBeVisible();
    await dashboard.audit(`${name.replace("/", "-")}-empty`);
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
  await cluster.n1.cli(["volume", "create", "uploads", "--node", "n2"]);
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
    volumes: ["/volumes", /uploads.*n2.*\d (Ki)?B/],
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
  await expect(page.locator("[data-samples='0']")).toHaveCount(0);
  await dashboard.audit("job-usage");

  await cluster.n1.cli(["secret", "rm", "db-password"]);
  await cluster.n1.cli(["volume", "rm", "uploads"]);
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

test("a framework is shown with its offers, and is torn down", async ({
  dashboard,
  page,
  cluster,
}) => {
  const name = "spark <b>pi</b>";
  const stream = await fetch(
    `http://${(await cluster.n1.status()).listeners.mesos}/api/v1/scheduler`,
    {
      method: "POST",
      headers: {
        ...bearer(await cluster.n1.createToken("deployer")),
        "Content-Type": "application/json",
        Accept: "application/json",
      },
      body: JSON.stringify({
        type: "SUBSCRIBE",
        subscribe: { framework_info: { name, user: "" } },
      }),
    },
  );
  expect(stream.status).toBe(200);
  const ended = stream.text();

  await dashboard.open("/frameworks");
  const card = page.getByRole("article", { name });
  await expect(card.locator("[data-state=connected]")).toBeVisible();
  await card.locator("summary").click();
  await expect(dashboard.rows().first()).toContainText(/n\d/);
  await dashboard.audit("frameworks");

  await dashboard.act("teardown");
  await expect(card.locator("[data-state=connected]")).toBeHidden();
  await ended;
});

test("volumes and conflicts after a partition", async ({ dashboard, page }) => {
  await dashboard.open();
  for (const [name, items] of Object.entries({ volumes: [VOLUME], conflicts: CONFLICTS })) {
    await page.route(`**/v1/${name}*`, (route) => route.fulfill({ json: { items } }));
    await dashboard.go(`/${name}`);
    await expect(dashboard.rows()).toHaveCount(items.length);
    await dashboard.audit(`${name}-partition`);
  }
  await expect(dashboard.rows().getByRole("link")).toHaveText(["web", "web"]);
});

test("a job is listed with its network, ingress port and route", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.n1.cli(["network", "create", "backend"]);
  const archive = execFileSync("tar", ["-c", "-C", import.meta.dirname, "support"]);
  await cluster.n1.cli(["image", "import", "-", "shop/api:1"], archive);
  // It stays pending, because this image has no program.
  await cluster.apply({
    api: {
      image: "shop/api:1",
      command: ["/api"],
      replicas: 1,
      constraint: ["node.hostname==none"],
      network: ["backend"],
      publish: ["published=18080,target=80,mode=ingress"],
      route: ["shop.example/v2:80"],
    },
  });

  await dashboard.open("/networks?view=services");
  await expect(dashboard.rows()).toHaveText([/^api.*\d+\.\d+\.\d+\.\d+.*backend.*18080/]);
  await dashboard.go("/networks?view=routes");
  await expect(dashboard.rows()).toHaveText([/^shop\.example\/v2.*api80/]);
  await dashboard.go("/networks");
  await dashboard.rows().filter({ hasText: "backend" }).getByRole("link", { name: "api" }).click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("api");
  await expect(page.locator(".facts")).toContainText(/shop\/api:1.*18080 → 80.*shop\.example\/v2/);

  await cluster.n1.cli(["rm", "api"]);
  await cluster.n1.cli(["network", "rm", "backend"]);
});

test("endpoints, routes, and an agent without networks", async ({ dashboard, page }) => {
  for (const [name, items] of Object.entries({ networks: NETWORKS, services: SERVICES })) {
    await page.route(`**/v1/${name}`, (route) => route.fulfill({ json: { items } }));
  }
  await dashboard.open("/networks");
  await expect(page.getByRole("link", { name: "db" })).toHaveAttribute("href", "#/jobs/shop%2Fdb");
  await dashboard.audit("networks");

  await dashboard.go("/networks?view=services");
  await page.locator("summary").click();
  await expect(page.locator("[data-ready=false]")).toContainText("10.64.2.2");
  await dashboard.audit("services");

  await dashboard.go("/networks?view=routes");
  await expect(dashboard.rows()).toHaveText([/api\.example/, /shop\.example/]);
  await dashboard.audit("routes");

  // An older agent lacks the API route, which is not an error.
  const error = { code: "no_such_route", message: "no route for /v1/services" };
  await page.route("**/v1/services", (route) => route.fulfill({ status: 404, json: { error } }));
  await expect(page.locator(".empty")).toBeVisible();
  await expect(page.getByRole("alert")).toHaveCount(0);
});

test("the overview shows floating addresses", async ({ dashboard, page }) => {
  // The agents have only loopback, so none can hold an address.
  const items = [
    { address: "192.0.2.50", holders: ["n2"], standby: ["n1", "<b>n3</b>"] },
    { address: "192.0.2.51", holders: [], standby: [] },
  ];
  await page.route("**/v1/addresses", (route) => route.fulfill({ json: { items } }));
  await dashboard.open();
  const rows = dashboard.rows("Floating addresses");
  await expect(rows.first().locator("td")).toHaveText(["192.0.2.50", "n2", "n1<b>n3</b>"]);
  await expect(rows.last().locator(".badge.bad")).toBeVisible();
  await dashboard.audit("addresses");
  await rows.getByRole("link", { name: "n2" }).click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("n2");
});

test("the job list shows images, ports and nodes", async ({ dashboard, cluster }) => {
  await cluster.importSleeper("shop/front:1");
  await cluster.run("worker", service(2, "true", { constraint: ["node.hostname==n2"] }));
  await cluster.apply({
    front: {
      image: "shop/front:1",
      command: ["/bin/sleep", "1h"],
      replicas: 1,
      constraint: ["node.hostname==none"],
      publish: ["published=18081,target=80,mode=ingress", "18082-18084:82-84"],
    },
  });
  await dashboard.open("/jobs");
  const cell = (job: string, heading: string) =>
    dashboard.rows().filter({ hasText: job }).locator(`[data-heading=${heading}]`);
  await expect(cell("worker", "Nodes")).toHaveText("n2");
  await expect(cell("front", "Nodes")).toHaveText("none");
  await expect(cell("front", "Image")).toContainText("shop/front:1");
  await expect(cell("front", "Ports")).toHaveText(/^18081 → 80.*18082 → 82.*1 more$/);
  await dashboard.audit("jobs-outline");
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
    "networks",
    "volumes",
    "backups",
    "images",
    "secrets",
    "conflicts",
    "events",
  ]) {
    await dashboard.go(`/${path}`);
    await expect(page.locator("[data-code=internal]").first(), path).toBeVisible();
  }
  await dashboard.go("/");
  await expect(dashboard.health).toHaveAttribute("data-state", "unknown");
  await dashboard.audit("failing");
});
