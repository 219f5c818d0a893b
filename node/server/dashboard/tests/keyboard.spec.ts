import { service, until } from "./support/cluster";
import { expect, test } from "./support/fixtures";
import { activate } from "./support/keyboard";

test("a job is found, scaled and stopped by keyboard alone", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.run("web", service(1));
  await dashboard.open();

  await activate(page, page.locator("nav a[href='#/jobs']"));
  await expect(page.getByRole("main")).toBeFocused();
  await activate(page, page.getByRole("link", { name: "web", exact: true }));

  await activate(page, dashboard.button("scale"));
  await expect(dashboard.dialog.locator("[name=replicas]")).toBeFocused();
  await page.keyboard.press("ArrowUp");
  // The typed value has to survive a refresh of the page behind the dialog.
  await page.waitForResponse(/\/v1\/jobs\//);
  await page.keyboard.press("Enter");
  await expect(dashboard.rows("Tasks")).toHaveCount(2);

  // A destructive dialog starts on Cancel, and closing it returns the focus.
  await activate(page, dashboard.button("stop"));
  await expect(dashboard.button("cancel")).toBeFocused();
  await page.keyboard.press("Escape");
  await expect(dashboard.dialog).toBeHidden();
  await expect(dashboard.button("stop")).toBeFocused();

  // It opens again even before the browser has delivered the `close` event.
  await page.keyboard.press("Enter");
  await expect(dashboard.dialog).toBeVisible();
  await dashboard.button("stop").evaluate(async (button: HTMLElement) => {
    const dialog = document.querySelector("dialog");
    const closed = new Promise((resolve) => dialog?.addEventListener("close", resolve));
    dialog?.close();
    button.click();
    await closed;
  });
  await activate(page, dashboard.dialog.locator("[type=submit]"));
  await until(async () => (await cluster.job("web")).state).toBe("stopped");
});
