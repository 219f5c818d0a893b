import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "./support/fixtures";

test("backups show their status to a viewer, and their list to an admin", async ({
  dashboard,
  page,
  cluster,
}) => {
  await dashboard.open("/backups");
  await expect(page.locator(".empty")).toBeVisible();

  const password = join(cluster.directory, "password");
  writeFileSync(password, "correct horse");
  const settings = ["--password-file", password, "--schedule", "0 3 1 1 *"];
  await cluster.n1.cli(["backup", "configure", join(cluster.directory, "repository"), ...settings]);
  await cluster.n1.cli(["backup", "run"]);
  await expect(dashboard.rows("Backups").locator("[data-state=complete]")).toHaveCount(1);
  await dashboard.audit("backups");

  await dashboard.submitToken(await cluster.n1.createToken("viewer"));
  await expect(dashboard.identity).toBeVisible();
  await dashboard.go("/backups");
  await expect(page.getByTestId("backup-status")).toContainText(/\d+ s ago.*0 3 1 1 \*/);
  await expect(page.locator("table, [role=alert]")).toHaveCount(0);
  await cluster.n1.cli(["backup", "disable"]);
});
