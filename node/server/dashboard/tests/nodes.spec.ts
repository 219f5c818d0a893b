import { writeFileSync } from "node:fs";
import { totalmem } from "node:os";
import { join } from "node:path";
import { Agent } from "./support/agent";
import { service } from "./support/cluster";
import { expect, test } from "./support/fixtures";

test("a killed node is shown as unreachable, and its tasks move", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.runOn(cluster.n3, "web", service(3));
  await cluster.run("pinned", service(1, "echo hello", { constraint: ["node.hostname==n3"] }));
  await dashboard.open();
  const runningOn = (node: RegExp) =>
    page.getByRole("article", { name: node }).locator("a[data-state=running]");
  await expect(runningOn(/n3/)).toHaveCount(4);
  const usageOf = (node: string) =>
    page.getByRole("article", { name: node }).getByTestId("usage").getByRole("progressbar");
  await expect(usageOf("n3")).toHaveCount(3);
  await expect(dashboard.rows("Links").locator("[data-state=direct]")).toHaveCount(2);

  await cluster.n3.kill();
  await expect(page.getByTestId("partition")).toContainText(/n3.*\d+ s/);
  expect(await dashboard.health.getAttribute("data-state")).not.toBe("healthy");
  await expect(dashboard.problem("node_lost")).toBeVisible();
  await expect(dashboard.health).toHaveAttribute("data-state", "critical");
  await expect(
    dashboard.rows("Links").filter({ hasText: "n3" }).locator("[data-state=down]"),
  ).toBeVisible();
  await expect(runningOn(/n1|n2/)).toHaveCount(3);
  await expect(usageOf("n3")).toHaveCount(0);
  await dashboard.audit("overview-partition");

  await dashboard.problem("node_lost").getByRole("link", { name: "n3" }).first().click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("n3");
  await expect(dashboard.problem("node_lost")).toBeVisible();
  await dashboard.audit("node-lost");
  await dashboard.go("/jobs/pinned/logs");
  await expect(page.getByTestId("logs-unreachable")).toContainText("n3");
  await dashboard.audit("logs-unreachable");
  await dashboard.go("/");

  await cluster.n3.start();
  await dashboard.expectHealthy();
  await expect(page.getByTestId("partition")).toBeHidden();
  await cluster.waitForMembers();
});

test("a node's failure is one entry that lists its effects", async ({ dashboard, page }) => {
  const common = { severity: "critical", since: Date.now(), cause: "the cause", hint: "the hint" };
  const effect = { code: "task_pending", subject: "web" };
  const items = [
    { ...common, code: "disk_hung", subject: "n2", node: "n2", effects: [effect] },
    { ...common, ...effect, caused_by: "n2" },
  ];
  await page.route("**/v1/status", async (route) =>
    route.fulfill({ json: { ...(await (await route.fetch()).json()), problems: items } }),
  );
  await page.route(/\/v1\/nodes\?/, async (route) => {
    const json = await (await route.fetch()).json();
    for (const node of json.items)
      if (node.name === "n2") node.details = { conditions: ["disk-hung"] };
    await route.fulfill({ json });
  });
  await dashboard.open();
  const nested = dashboard.problem("disk_hung").locator("[data-problem=task_pending]");
  await expect(nested).toContainText(/the cause.*the hint/);
  await expect(dashboard.health).toContainText("1 problem");
  await expect(
    page.getByRole("article", { name: "n2" }).locator("[data-state=disk-hung]"),
  ).toBeVisible();
  await dashboard.audit("overview-effects");

  // A token that is limited to a namespace does not see the node's problem.
  items.shift();
  await expect(dashboard.problem("disk_hung")).toBeHidden();
  await expect(dashboard.problem("task_pending")).toBeVisible();
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

test("the page reconnects after its agent restarts", async ({ dashboard, page, cluster }) => {
  const script = `echo before; until [ -e ${cluster.directory}/restarted ]; do sleep 0.1; done; echo after`;
  await cluster.run("web", service(1, script, { constraint: ["node.hostname==n2"] }));
  await dashboard.open("/jobs/web/logs");
  const lines = page.getByRole("log").locator("[data-kind=stdout] samp");
  await expect(lines).toHaveText(["before"]);

  await cluster.n1.kill();
  await expect(page.getByTestId("offline")).toBeVisible();
  await expect(lines).toHaveText(["before"]);
  await dashboard.audit("offline");

  await cluster.n1.start();
  writeFileSync(join(cluster.directory, "restarted"), "");
  await expect(page.getByTestId("offline")).toBeHidden();
  await expect(lines).toHaveText(["before", "after"]);
  await cluster.waitForMembers();
});

test("draining a node moves its tasks", async ({ dashboard, page, cluster }) => {
  await cluster.runOn(cluster.n2, "web", service(1));
  await dashboard.open();
  await page.getByRole("link", { name: "n2", exact: true }).click();
  await expect(dashboard.rows("Tasks")).toHaveCount(1);
  // The agents offer 8 GiB to tasks, whatever the host has.
  const memory = (group: string) => page.getByTestId(group).getByLabel("Memory");
  await expect(memory("reserved")).toHaveAttribute("max", String(8 * 2 ** 30));
  await expect(memory("usage")).toHaveAttribute("max", String(totalmem()));
  await dashboard.act("drain");
  await expect(dashboard.rows("Tasks")).toHaveCount(0);
  await dashboard.act("uncordon");

  // A dialog keeps its meaning when someone else has done the same meanwhile.
  await dashboard.button("cordon").click();
  await cluster.n1.cli(["node", "cordon", "n2"]);
  await expect(page.locator(".page-header [data-state=cordoned]")).toBeAttached();
  await dashboard.confirm();
  await dashboard.act("uncordon");
  await expect(dashboard.button("cordon")).toBeVisible();
});

test("an invitation admits a new node", async ({ dashboard, page, cluster }) => {
  await dashboard.open();
  await dashboard.button("invite").click();
  await dashboard.dialog.locator("[type=submit]").click();
  const command = await dashboard.dialog.getByRole("textbox").inputValue();
  await dashboard.audit("dialog-invite");
  await dashboard.button("cancel").click();

  const newcomer = new Agent("n4", cluster.directory);
  try {
    await newcomer.start(command.split(" ").at(-1));
    await expect(page.getByRole("article", { name: "n4" })).toBeVisible();
  } finally {
    await newcomer.stop();
  }
  await cluster.n1.cli(["node", "rm", "n4"]);
  await cluster.waitForMembers();
});
