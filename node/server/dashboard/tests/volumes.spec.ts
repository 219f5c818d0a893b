import { expect, test } from "./support/fixtures";

test("a replicated volume shows the state of each copy", async ({ dashboard, cluster }) => {
  test.skip(process.getuid?.() !== 0, "replicated volumes need root agents");
  await cluster.n1.cli(["volume", "create", "mirrored", "--copies", "2", "--size", "64m"]);
  await dashboard.open("/volumes");
  const row = dashboard.rows("Volumes").filter({ hasText: "mirrored" });
  await expect(row.locator("[data-state=primary]")).toHaveCount(1);
  await expect(row.locator("[data-state=in-sync]")).toHaveCount(1);
  await expect(row.getByRole("link", { name: /^n\d$/ })).toHaveCount(2);
  await dashboard.audit("volumes-replicated");
  await cluster.n1.cli(["volume", "rm", "mirrored"]);
});
