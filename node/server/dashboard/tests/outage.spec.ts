import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { service } from "./support/cluster";
import { expect, test } from "./support/fixtures";

test("an unhealthy service and a crash loop are shown until they end", async ({
  dashboard,
  page,
  cluster,
}) => {
  // The problem's cause quotes the first name, which has to stay text.
  const [healthy, fixed] = [
    join(cluster.directory, "<b>healthy"),
    join(cluster.directory, "fixed"),
  ];
  writeFileSync(healthy, "");
  const check = {
    "health-cmd": `ls '${healthy}'`,
    "health-interval": "200ms",
    "health-on-failure": "none",
  };
  await cluster.run("shop", service(2, "true", check));
  await dashboard.open();
  await dashboard.expectHealthy();

  rmSync(healthy);
  await cluster.apply({ worker: service(1, `[ -e ${fixed} ] || exit 7`) });
  await expect(dashboard.problem("task_unhealthy")).toBeVisible();
  await expect(dashboard.problem("task_crashing")).toBeVisible();
  await expect(dashboard.health).toHaveAttribute("data-state", "critical");
  const reported = (await cluster.problems()).find(({ code }) => code === "task_unhealthy");
  for (const text of [reported?.cause, reported?.hint]) {
    await expect(dashboard.problem("task_unhealthy")).toContainText(
      String(text).replaceAll("`", ""),
    );
  }
  await dashboard.audit("overview-outage");

  await dashboard.problem("task_crashing").getByRole("link", { name: "worker" }).click();
  await expect(page.locator(".page-header [data-state=restarting]")).toBeVisible();
  await expect(dashboard.problem("task_crashing")).toBeVisible();
  await expect(dashboard.problem("task_unhealthy")).toHaveCount(0);
  writeFileSync(fixed, "");
  await dashboard.audit("job-crashing");
  await expect(dashboard.rows("Tasks").locator("[data-state=running]")).toBeVisible();
  await expect(page.locator("[data-last-end=exited]")).toContainText(/\b7\b/);

  await cluster.n1.cli(["rm", "worker"]);
  writeFileSync(healthy, "");
  await dashboard.go("/");
  await dashboard.expectHealthy();
});
