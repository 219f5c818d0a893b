import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { service, until } from "./support/cluster";
import { expect, test } from "./support/fixtures";

const FILE = `[web]
exec = true
replicas = 3
command = ["sh", "-c", "echo hello-$STARLING_INDEX; exec sleep 1h"]`;

test("a pasted file is planned, deployed and updated", async ({ dashboard, page, cluster }) => {
  await dashboard.open("/deploy");
  await dashboard.showPlan("[web]\nreplicaz = 3");
  await expect(page.getByRole("alert")).toContainText("replicaz");
  await expect(dashboard.button("apply")).toBeDisabled();
  await dashboard.audit("deploy-error");

  await dashboard.showPlan(FILE);
  await expect(page.getByTestId("diff").locator("[data-outcome=started]")).toBeVisible();
  await expect(cluster.job("web")).rejects.toThrow("no_such_job");
  await dashboard.button("apply").click();
  await page.getByTestId("apply").getByRole("link", { name: "web" }).click();
  await expect(dashboard.rows("Tasks").locator("[data-state=running]")).toHaveCount(3);

  await dashboard.go("/deploy");
  await dashboard.showPlan(FILE.replace("replicas = 3", "replicas = 4"));
  await expect(dashboard.rows().getByRole("cell")).toHaveText(["replicas", "3", "4"]);
  await dashboard.audit("deploy-plan");
  // The plan is for the text that it was made from.
  await page.locator("[name=file]").fill(FILE);
  await expect(dashboard.button("apply")).toBeDisabled();
});

test("logs of all nodes are merged, followed and searched", async ({
  dashboard,
  page,
  cluster,
}) => {
  // The second line is split within a character, and has colour codes.
  const script = String.raw`echo "first $STARLING_INDEX"; printf '\033[31mcaf\303'
    until [ -e ${cluster.directory}/continue ]; do sleep 0.1; done; printf '\251 (a+b)\033[0m\n'`;
  await cluster.run("web", service(3, script));
  await dashboard.open("/jobs/web/logs");
  const lines = page.getByRole("log").locator("samp");
  await expect(lines.filter({ hasText: /^first \d$/ })).toHaveCount(3);

  writeFileSync(join(cluster.directory, "continue"), "");
  await page.getByRole("searchbox").fill("(A+B");
  await expect(lines).toHaveText(Array(3).fill("café (a+b)"));
  await expect(lines.locator("mark")).toHaveCount(3);

  await page.getByRole("searchbox").fill("first");
  await page.locator("[name=task]").selectOption({ label: "web.2" });
  await expect(lines).toHaveText(["first 2"]);
});

test("a service is scaled, restarted, rolled back, stopped and started", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.run("web", service(1, "echo version-1"));
  await dashboard.open("/jobs/web");
  const running = dashboard.rows("Tasks").locator("[data-state=running]");

  await dashboard.act("scale", { replicas: "2" });
  await expect(running).toHaveCount(2);

  const before = (await cluster.tasks("web")).map((task) => task.since);
  await dashboard.act("restart");
  await until(async () =>
    (await cluster.tasks("web")).some((it) => before.includes(it.since)),
  ).toBe(false);
  await cluster.waitForRollout("web");

  // This version never becomes ready.
  await cluster.apply({ web: service(2, "echo version-2", { "ready-cmd": "false" }) });
  await expect(page.getByTestId("rollout")).toBeVisible();
  await dashboard.audit("job-rollout");
  await dashboard.act("rollback");
  await expect(page.getByTestId("rollout")).toBeHidden();
  expect(JSON.stringify((await cluster.job("web")).spec)).toContain("version-1");

  await dashboard.button("stop").click();
  await dashboard.button("cancel").click();
  expect((await cluster.job("web")).state).not.toBe("stopped");
  await dashboard.act("stop");
  await expect(running).toHaveCount(0);
  await dashboard.act("start");
  await expect(running).toHaveCount(2);
});

test("a refused action keeps its dialog open and shows the error", async ({
  dashboard,
  cluster,
}) => {
  await cluster.run("web", service(1));
  await dashboard.open("/jobs/web");
  await dashboard.button("scale").click();
  await dashboard.dialog.locator("[name=replicas]").fill("1000000");
  await dashboard.dialog.locator("[type=submit]").click();
  await expect(dashboard.dialog.getByRole("alert")).toBeVisible();
  await dashboard.audit("dialog-error");
});

test("placement shows the bids, and why a task is pending", async ({ dashboard, cluster }) => {
  await cluster.apply({ large: service(4, "true", { cpus: 3 }) });
  await until(async () => (await cluster.job("large")).running).toBe(3);
  await dashboard.open("/jobs/large/placement");
  await expect(dashboard.rows("Bids").locator("[data-state=won]").first()).toBeVisible();
  await expect(dashboard.rows("Candidates").locator("[data-state=declines]")).toHaveCount(3);
  await dashboard.audit("job-placement");
});

test("long lists are paged, filtered and grouped by project", async ({
  dashboard,
  page,
  cluster,
}) => {
  const idle = service(1, "true", { constraint: ["node.hostname==none"] });
  const names = Array.from({ length: 55 }, (_, index) => `job-${index + 10}`);
  await cluster.apply(Object.fromEntries(names.map((name) => [name, idle])));
  await cluster.apply({
    cart: { ...idle, replicas: 120, label: ["com.docker.compose.project=shop"] },
  });

  await dashboard.open("/jobs");
  await expect(dashboard.rows()).toHaveCount(50);
  await dashboard.button("next").click();
  await expect(dashboard.rows()).toHaveCount(6);
  await expect(dashboard.button("next")).toBeDisabled();
  await page.getByRole("link", { name: "shop" }).click();
  await expect(dashboard.rows("Services")).toHaveText([/^cartpending/]);

  await dashboard.go("/jobs?offset=50");
  await page.getByRole("searchbox").fill("job-6");
  await expect(dashboard.rows()).toHaveCount(5);

  await dashboard.go("/jobs/cart");
  await dashboard.button("next").click();
  await dashboard.button("next").click();
  await page.reload();
  await expect(dashboard.rows()).toHaveCount(20);
  await dashboard.button("previous").click();
  await expect(dashboard.rows().first()).toContainText("cart.51");
});
