import { Agent } from "./support/agent";
import { service } from "./support/cluster";
import { expect, test } from "./support/fixtures";

test("the terminal runs a shell in a task on another node", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.run(
    "web",
    service(1, "true", { constraint: ["node.hostname==n2"], env: { WORD: "plum" } }),
  );
  await dashboard.open("/jobs/web/terminal");
  await dashboard.openShell();
  const screen = page.locator(".xterm-rows");
  const enter = (line: string) => page.keyboard.type(`${line}\n`);

  await enter(
    String.raw`printf '\033[38;2;90;200;250m%s\033[0m \033[32m%s\033[0m\n' $WORD $((6 * 7))`,
  );
  await expect(screen).toContainText("plum 42");
  // Both ways in which xterm.js styles text work under the content security policy.
  await expect(screen.getByText("plum", { exact: true })).toHaveCSS("color", "rgb(90, 200, 250)");
  await expect(screen).toHaveCSS("white-space", "pre");

  const rows = await screen.locator("> div").count();
  await page.setViewportSize({ width: 1280, height: 1000 });
  await expect(screen.locator("> div")).not.toHaveCount(rows);
  await enter('echo "size=$(stty size)"');
  await expect(screen).toContainText(`size=${await screen.locator("> div").count()} `);
  await dashboard.audit("job-terminal");

  await page.keyboard.press("Shift+Tab");
  await expect(dashboard.button("connect")).toBeFocused();
  await page.keyboard.press("Tab");
  await enter("exit 7");
  await expect(page.getByTestId("terminal-state")).toHaveAttribute("data-state", "exited");
  await expect(page.getByTestId("terminal-state")).toContainText("7");
});

test("a deployer gets a terminal over HTTPS, and an error for a missing task", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.run("web", service(1));
  await dashboard.submitToken(await cluster.n1.createToken("deployer"));
  await dashboard.go("/jobs/web/terminal");
  await dashboard.openShell();
  await page.keyboard.type("echo $((6 * 7))-done\n");
  await expect(page.locator(".xterm-rows")).toContainText("42-done");

  await dashboard.go("/jobs/web/terminal?task=main.9");
  await dashboard.button("connect").click();
  await expect(page.getByTestId("terminal-state")).toHaveAttribute("data-state", "failed");
});

test("an operator on another host gets the dashboard and a terminal", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.run("web", service(1));
  const laptop = new Agent("laptop", cluster.directory);
  await laptop.cli(["login", await cluster.n1.cli(["invite", "--operator", "-q"])]);
  const [address] = (await cluster.n1.status()).operator_addresses;
  try {
    await page.goto(await laptop.loginLink("--peer", address));
    await expect(dashboard.identity).toContainText("n1");
    await dashboard.go("/jobs/web/terminal");
    await dashboard.openShell();
    await page.keyboard.type("echo $((6 * 7))-done\n");
    await expect(page.locator(".xterm-rows")).toContainText("42-done");
  } finally {
    laptop.stopProxies();
  }
});
