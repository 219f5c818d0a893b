import { expect, test } from "./support/fixtures";

test("an upgrade is shown until it is finalized", async ({ dashboard, page, cluster }) => {
  const state = page.getByTestId("upgrade").locator("[data-state]");
  const done = dashboard.rows("Upgrade").locator("[data-state=done]");
  await dashboard.open();
  await cluster.n3.cli(["down"]);
  await cluster.n1.cli(["upgrade", "--daemons", "--detach"]);
  await expect(done).toHaveCount(2);
  await expect(state).toHaveText("running");
  await dashboard.audit("overview-upgrade");

  const refused = page.waitForResponse((reply) => reply.url().endsWith("/upgrade") && !reply.ok());
  await cluster.n1.cli(["down"]);
  await refused;
  await expect(done).toHaveCount(2);
  await cluster.n1.start();
  await cluster.n3.start();
  await cluster.waitForMembers();
  await expect(state).toHaveText("complete");

  await cluster.n1.cli(["upgrade", "--finalize"]);
  await expect(state).toBeHidden();
});
