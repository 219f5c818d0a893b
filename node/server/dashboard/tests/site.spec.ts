// A replicated project on hosts that lose power.

import type { Page } from "@playwright/test";
import { expect, type HostName, type Hosts, skipWithoutHosts, test } from "./support/hosts";

skipWithoutHosts();

// The server answers with its data. Its health check passes once the data has the file `ready`.
const FILE = `name: shop
services:
  db:
    image: busybox:latest
    restart: always
    stop_grace_period: 0s
    command: [sh, -c, "eval $$BOOT; exec httpd -f -h /data"]
    environment: {BOOT: "\${BOOT}"}
    healthcheck: {test: [CMD, cat, /data/ready], interval: 1s, start_period: 10m, start_interval: 200ms}
    ports: ["8080:80"]
    volumes: [data:/data]
  worker:
    image: busybox:latest
    restart: always
    stop_grace_period: 0s
    command: [sleep, 1h]
    environment: {RELEASE: "\${RELEASE}"}
    depends_on: {db: {condition: service_healthy}}
volumes:
  data:
`;
const NAMES: HostName[] = ["n1", "n2", "n3"];

const revision = (page: Page, number: number) =>
  page.getByRole("article", { name: `Revision ${number}`, exact: true });

const inDb = (hosts: Hosts, host: HostName, script: string) =>
  hosts.cli(host, "exec", "shop-db", "sh", "-c", script);

test("a site survives a power cut during a deployment, a bad update and a deleted file", async ({
  hosts,
  page,
  context,
}) => {
  let browser = await hosts.open(page, "n1", "/deploy");
  const edit = async (variables: string) => {
    await browser.openTab("Edit");
    await browser.field("variables").fill(variables);
  };
  const verdict = page.getByTestId("verdict");

  const primary = await test.step("deploy with copies, and open the application", async () => {
    await browser.field("file").fill(FILE);
    await browser.field("variables").fill("BOOT=touch /data/ready\nRELEASE=1");
    await browser.field("copies").selectOption("2");
    await browser.button("plan").click();
    const plan = await page.getByRole("article", { name: "shop-db" }).innerText();
    const planned = NAMES.find((name) => plan.includes(`1 on ${name}`)) ?? "n1";
    expect(plan).toContain(`1 on ${planned}`);
    await browser.deploy();
    await browser.expectProject("healthy", 1);
    await expect(verdict).toHaveAttribute("data-survives", "true");
    await expect(browser.rows("Services").locator("[data-heading=Nodes]")).toHaveText([
      planned,
      planned,
    ]);

    await inDb(hosts, "n1", "echo first order >/data/index.html; sync");
    const opened = context.waitForEvent("page");
    await browser.fact("Application").getByRole("link").click();
    const application = await opened;
    await expect(application.locator("body")).toHaveText("first order");
    await application.close();
    await browser.audit("project-replicated");
    return planned;
  });

  const survivor = NAMES.find((name) => name !== primary) ?? "n2";
  await test.step("the host that deploys, and has the data, loses power", async () => {
    await page.evaluate(() => sessionStorage.clear());
    browser = await hosts.open(page, primary, "/projects/shop");
    await edit("BOOT=rm -f /data/ready\nRELEASE=2");
    await browser.deploy();
    await expect(browser.rows("Services")).toHaveText([/^dbstarting/, /^workerwaiting/]);
    browser = await hosts.open(page, survivor, "/projects/shop");
    await browser.expectProject("deploying", 2);

    await hosts.act(primary, "power-off");
    await browser.expectProject("down");
    await browser.go("/");
    await expect(browser.health).toHaveAttribute("data-state", /critical|warning/);
    await browser.audit("overview-power-cut");
    await browser.go("/projects/shop");
    await expect(browser.rows("Services").first()).toHaveText(/^dbstarting/);
    await expect(() => inDb(hosts, survivor, "touch /data/ready")).toPass({ timeout: 60_000 });
    await browser.expectProject("healthy", 2);
    expect(await hosts.cli(survivor, "exec", "shop-worker", "sh", "-c", "echo $RELEASE")).toBe("2");
    expect(await inDb(hosts, survivor, "cat /data/index.html")).toBe("first order");
    await hosts.act(primary, "boot");
    await expect(verdict).toHaveAttribute("data-survives", "true");
  });

  await test.step("the guard undoes a release that destroys the data", async () => {
    await edit("BOOT=touch /data/ready\nRELEASE=3");
    await browser.deploy();
    await browser.expectProject("healthy", 3);
    await edit("BOOT=rm /data/index.html; exit 3\nRELEASE=4");
    await browser.field("guard").selectOption("on");
    await browser.field("trial").fill("1");
    await browser.deploy();
    await browser.expectProject("healthy", 5);
    await expect(page.getByTestId("progress")).toContainText("3");
    await expect(page.locator(".page-header .good")).toHaveCount(0);
    expect(await inDb(hosts, survivor, "cat /data/index.html")).toBe("first order");
    await browser.openTab("History");
    await browser.audit("project-rejected");
    await revision(page, 4).getByRole("link").click();
    await expect(browser.field("variables")).toHaveValue(/exit 3/);
  });

  await test.step("a rollback returns the data only on request", async () => {
    await inDb(hosts, survivor, "echo later order >/data/index.html");
    await browser.openTab("History");
    await revision(page, 3).locator("[name=rollback]").click();
    await expect(browser.dialog.locator("[name=with_data]")).not.toBeChecked();
    await browser.audit("dialog-rollback");
    await browser.dialog.locator("[name=with_data]").check();
    await browser.confirm();
    await browser.expectProject("healthy", 6);
    expect(await inDb(hosts, survivor, "cat /data/index.html")).toBe("first order");
  });

  await test.step("a named volume is restored beside itself, and in place", async () => {
    await hosts.cli(survivor, "backup", "configure", ...hosts.site.backupFlags);
    await hosts.cli(survivor, "backup", "run");
    await expect(browser.fact("Last backup")).toContainText("ago");
    await inDb(hosts, survivor, "rm /data/index.html");
    await browser.openTab("Volumes");
    const row = browser.rows("Volumes").filter({ hasText: /^shop_data/ });
    await expect(row.locator("[data-heading=Size]")).toHaveText(/\d (Ki)?B/);
    await browser.audit("project-volumes-replicated");
    const restore = async (fields: Record<string, string>, replaces = false) => {
      await row.locator("[name=restore]").click();
      await browser.dialog.locator("[name=replace]").setChecked(replaces);
      await browser.submit(fields);
      await expect(browser.dialog.locator("[type=submit]")).toBeHidden();
      await browser.button("cancel").click();
    };
    await restore({ new_name: "recovered" });
    const read = ["run", "--rm", "-v", "recovered:/v", "busybox:latest", "cat", "/v/index.html"];
    expect(await hosts.cli(survivor, ...read)).toBe("first order");

    await browser.act("stop");
    await restore({}, true);
    await browser.act("start");
    await browser.expectProject("healthy");
    expect(await inDb(hosts, survivor, "cat /data/index.html")).toBe("first order");
  });

  await test.step("an isolated primary does not call its paused services healthy", async () => {
    await expect(verdict).toHaveAttribute("data-survives", "true");
    await browser.openTab("Services");
    const nodes = browser.rows("Services").locator("[data-heading=Nodes]");
    const isolated = (await nodes.first().innerText()) as HostName;
    await page.evaluate(() => sessionStorage.clear());
    browser = await hosts.open(page, isolated, "/projects/shop");
    await hosts.act(isolated, "isolate");
    await expect(browser.rows("Services").first()).toHaveText(/^dbunreachable/);
    await hosts.act(isolated, "reconnect");
    await browser.expectProject("healthy");
  });

  await hosts.cli(survivor, "compose", "-p", "shop", "down");
});
