// Git, the tie-breaker and a rolling reboot, on hosts that can restart.

import { expect, skipWithoutHosts, test } from "./support/hosts";

skipWithoutHosts();

const file = (release: string) => `services:
  web:
    image: busybox:latest
    restart: always
    stop_grace_period: 0s
    command: [sh, -c, "echo ${release} \${GREETING}; exec sleep 1h"]
`;

test("a project follows a repository, and says so before an edit", async ({ hosts, page }) => {
  const { url, key, knownHosts } = hosts.site.git;
  await hosts.push({ "compose.yaml": file("one") });
  const browser = await hosts.open(page, "n1", "/deploy");
  await browser.button("follow").click();
  await browser.dialog.locator("summary").click();
  await browser.audit("dialog-follow");
  const login = { ssh_key: key, ssh_known_hosts: knownHosts };
  await browser.confirm({
    url,
    project: "blog",
    every: "1",
    copies: "1",
    env: "GREETING=hello",
    ...login,
  });
  await browser.expectProject("healthy", 1);

  const commit = await hosts.push({ "compose.yaml": file("two") });
  await expect(page.getByTestId("sources")).toContainText(commit.slice(0, 8));
  await browser.audit("project-source");
  await browser.openTab("Logs");
  await expect(page.getByRole("log")).toContainText("two hello");
  await browser.openTab("Edit");
  await expect(page.getByTestId("owner")).toHaveAttribute("data-kind", "git");

  await browser.openTab("Source");
  await browser.act("unfollow");
  await browser.openTab("Edit");
  await expect(browser.field("file")).toHaveValue(/two hello/);
  await expect(page.getByTestId("owner")).toBeHidden();
  await browser.act("remove");
});

test("an admin sets a tie-breaker, reads what a loss would do, and reboots a host", async ({
  hosts,
  page,
}) => {
  const { url, key, knownHosts } = hosts.site.store;
  const pinned = [
    "--replicas=1",
    "--constraint=node.hostname==n2",
    "--stop-timeout=0s",
    "-v",
    "notes:/data",
  ];
  await hosts.cli("n1", "run", "-d", "--name=notes", ...pinned, "busybox:latest", "sleep", "1h");
  const browser = await hosts.open(page, "n1", "/maintenance");
  const loss = (node: string) => page.getByRole("article", { name: `Loss of ${node}` });
  await expect(loss("n2").locator("[data-outcome=stops]")).toContainText("notes");
  await expect(loss("n3").locator("[data-outcome=stops]")).toHaveCount(0);

  await browser.button("set-tiebreaker").click();
  await browser.dialog.locator("summary").click();
  await browser.confirm({ location: url, ssh_key: key, ssh_known_hosts: knownHosts });
  await expect(page.getByTestId("tiebreaker")).toContainText("vault@");

  await hosts.act("n2", "allow-reboot");
  await browser.button("reboot").click();
  for (const node of ["n1", "n3"]) await browser.dialog.getByLabel(node).uncheck();
  await browser.submit();
  await expect(browser.dialog.locator("[data-code=cannot_reboot]")).toContainText("notes");
  await browser.audit("dialog-reboot");
  await browser.dialog.locator("[name=downtime]").check();
  await browser.confirm();
  await expect(page.getByTestId("reboot").locator("[data-state=running]")).toBeVisible();
  await browser.audit("maintenance");
  await page.reload();
  await expect(browser.rows("Rolling reboot")).toHaveText([/^n2done/], { timeout: 300_000 });

  await browser.act("remove-tiebreaker");
  await expect(page.getByTestId("tiebreaker")).toBeHidden();
  await hosts.cli("n1", "rm", "notes");
});
