import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readdirSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { BackupStatus } from "../src/api/types";
import { expect, test } from "./support/fixtures";

const MARKUP = "<img src=x>";

function deleteLargestPack(repository: string): void {
  const data = join(repository, "data");
  const paths = readdirSync(data, { recursive: true }).map((path) => join(data, String(path)));
  rmSync(paths.reduce((max, path) => (statSync(path).size > statSync(max).size ? path : max)));
}

test("an admin runs, verifies and restores a backup, and a viewer sees its status", async ({
  dashboard,
  page,
  cluster: { n1, directory },
}) => {
  const { dialog } = dashboard;
  const status = page.getByTestId("backup-status");
  const volume = (name: string) => dashboard.rows("Volumes").filter({ hasText: name });
  await dashboard.open("/backups");
  await expect(page.locator(".empty")).toBeVisible();
  await expect(page.locator("main button")).toHaveCount(0);

  const contents = randomBytes(100_000).toString("hex");
  writeFileSync(join(directory, "entries"), contents);
  const archive = execFileSync("tar", ["-c", "-C", directory, "entries"]);
  await n1.cli(["volume", "import", "ledger"], archive);
  const [password, repository] = [join(directory, "password"), join(directory, MARKUP)];
  writeFileSync(password, "correct horse");
  const settings = ["--password-file", password, "--schedule", "0 3 1 1 *"];
  await n1.cli(["backup", "configure", repository, ...settings]);
  await expect(page.getByTestId("backup-settings")).toContainText(repository);

  await test.step("run", async () => {
    await dashboard.button("run").click();
    await dashboard.submit();
    await expect(dialog.locator(".actions [role=status]")).not.toHaveText("Working…");
    await expect(dialog).toContainText(/The backup is complete.*ledger/);
    await dashboard.button("cancel").click();
    await expect(dashboard.rows("Backups").locator("[data-state=complete]")).toHaveCount(1);
  });

  await test.step("verify", async () => {
    await dashboard.button("verify").click();
    await dashboard.submit();
    await expect(dialog).toContainText("found no damage");
    await dashboard.button("cancel").click();
    await expect(status).toContainText(/Last verified.* ago/);
    await dashboard.audit("backups");
  });

  await test.step("restore", async () => {
    await dashboard.button("restore").click();
    await dashboard.submit({ volume: "ledger", new_name: "ledger" });
    await expect(dialog.getByRole("alert")).toContainText(/ledger exists.*Hint:/);
    await dashboard.audit("backups-restore");
    await dashboard.submit({ new_name: "recovered" });
    await expect(dialog).toContainText(/Restored ledger as recovered from backup .* ago/);
    expect((await n1.cli(["volume", "export", "recovered"])).includes(contents)).toBe(true);
    await dashboard.go("/volumes");
    const cell = "[data-heading='Last good backup']";
    await expect(volume("ledger").locator(cell)).toContainText("ago");
    await expect(volume("recovered").locator(cell)).toHaveText("none");
  });

  await test.step("viewer", async () => {
    await dashboard.submitToken(await n1.createToken("viewer"));
    await expect(dashboard.identity).toBeVisible();
    await dashboard.go("/backups");
    await expect(status).toContainText(/ ago.*0 3 1 1 \*/);
    await expect(dashboard.rows("Last good backups").filter({ hasText: "ledger" })).toBeVisible();
    await expect(page.locator("main h2")).toHaveText(["Last good backups"]);
    await expect(page.locator("main button, [role=alert]")).toHaveCount(0);
  });

  await test.step("damage", async () => {
    deleteLargestPack(repository);
    await dashboard.open("/backups");
    await dashboard.button("verify").click();
    await dashboard.submit();
    await expect(dialog.getByRole("alert")).toContainText(/(damaged|lost data).*Hint:/s);
    await dashboard.button("cancel").click();
    await expect(dashboard.problem("backup_damaged")).toBeVisible();
    await expect(status.locator("[data-state=damaged]")).toBeVisible();
    await expect(dashboard.rows("Backups").locator("[data-state=damaged]")).toHaveCount(1);
    await expect(dashboard.rows("Last good backups").filter({ hasText: "ledger" })).toHaveCount(0);
  });

  await n1.cli(["backup", "disable"]);
  await n1.cli(["volume", "rm", "ledger", "recovered"]);
});

test("a drill offers no backup, and an interrupted restore is not a success", async ({
  dashboard,
  page,
}) => {
  const restored_from = { id: "0123abcd", time: Date.now() };
  const json: BackupStatus = { configured: true, drill: true, restored_from };
  await page.route("**/v1/backups/status", (route) => route.fulfill({ json }));
  await dashboard.open("/backups");
  await expect(page.locator("[data-state=drill]")).toBeVisible();
  await expect(page.getByRole("main")).toContainText("restored from backup 0123abcd");
  await expect(dashboard.button("run")).toHaveCount(0);

  const restore = "**/v1/backups/restore";
  await page.route(restore, (route) => route.fulfill({ body: '{"progress":"reading"}\n' }));
  await dashboard.button("restore").click();
  await dashboard.submit({ volume: "ledger", new_name: "recovered" });
  await expect(dashboard.dialog.getByRole("alert")).toContainText("the connection closed");

  // The agent stops a restore when its connection closes.
  await page.route(restore, () => {});
  await Promise.all([page.waitForRequest(restore), dashboard.submit()]);
  const aborted = page.waitForEvent("requestfailed", (call) => call.url().endsWith("/restore"));
  await dashboard.button("cancel").click();
  await aborted;
});
