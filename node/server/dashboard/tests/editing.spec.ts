import type { Page, Volume } from "../src/api/types";
import { imagesOf, tasksOf } from "../src/pages/job/spec";
import { service, until } from "./support/cluster";
import { expect, test } from "./support/fixtures";

test("a service is edited, and rolled back to a chosen version", async ({
  dashboard,
  page,
  cluster,
}) => {
  const env = async () => tasksOf((await cluster.job("web")).spec)[0]?.env;
  const original = { MODE: "one", TEXT: ' two\n"lines"' };
  await cluster.run(
    "web",
    service(1, "true", { env: Object.entries(original).map((pair) => pair.join("=")) }),
  );
  await dashboard.open("/jobs/web/specification");

  await dashboard.button("edit").click();
  const shown = await dashboard.dialog.locator("[name=env]").inputValue();
  await dashboard.audit("dialog-edit");
  await dashboard.confirm({ env: shown.replace("one", "two") });
  expect(await env()).toEqual({ ...original, MODE: "two" });

  await expect(page.locator("pre")).toContainText('"MODE": "two"');
  await dashboard.button("edit-specification").click();
  const spec = await dashboard.dialog.locator("[name=spec]").inputValue();
  await dashboard.submit({ spec: "{" });
  await expect(dashboard.dialog.locator("[data-code=bad_input]")).toBeVisible();
  await dashboard.confirm({ spec: spec.replace('"two"', '"three"') });
  expect(await env()).toMatchObject({ MODE: "three" });

  await dashboard.go("/jobs/web/history");
  await expect(dashboard.rows("Versions")).toHaveCount(3);
  await dashboard.audit("job-history");
  await dashboard.act("undo-1");
  expect(await env()).toEqual(original);
});

test("an edit does not overwrite a concurrent change", async ({ dashboard, page, cluster }) => {
  await cluster.run("web", service(1));
  await dashboard.open("/jobs/web");
  await dashboard.button("edit").click();
  await cluster.apply({ web: service(2, "true", { env: ["BY=other"] }) });
  await expect(page.locator("progress").first()).toHaveAttribute("max", "2");
  await dashboard.submit({ env: "BY=me" });
  await expect(dashboard.dialog.locator("[data-code=changed_before]")).toBeVisible();
  expect(tasksOf((await cluster.job("web")).spec)[0]?.env).toEqual({ BY: "other" });
});

test("a container gets another image, and its removal names the data that it deletes", async ({
  dashboard,
  page,
  cluster,
}) => {
  await cluster.importSleeper("sleeper:1");
  await cluster.importSleeper("sleeper:2", "/bin/true");
  await cluster.run("db", {
    image: "sleeper:1",
    command: ["/bin/sleep", "1h"],
    replicas: 1,
    network: ["none"],
    volume: ["/scratch", "records:/data"],
    "stop-timeout": "0s",
  });
  const image = async () => tasksOf((await cluster.job("db")).spec)[0]?.run.container?.root.image;
  const before = await image();
  await dashboard.open("/jobs/db");
  await dashboard.act("edit", { image: "sleeper:2" });
  await expect(page.locator(".facts")).toContainText("sleeper:2");
  expect((await image())?.id).not.toBe(before?.id);

  await dashboard.go("/jobs/db/history");
  await expect(dashboard.rows("Versions").first().locator("[data-heading=Changes]")).toHaveText(
    "image",
  );
  for (const target of ["sleeper:1", "sleeper:2"]) {
    await expect(dashboard.rows("Versions").nth(1)).toContainText(target);
    await cluster.waitForRollout("db");
    await dashboard.go("/jobs");
    await dashboard.go("/jobs/db/history");
    await dashboard.button("rollback").click();
    await expect(dashboard.dialog.locator("code")).toHaveText(target);
    // The second rollback would bring back what the first one has left.
    await expect(dashboard.dialog.locator(".warn")).toHaveCount(target === "sleeper:2" ? 1 : 0);
    await dashboard.confirm();
  }
  await dashboard.button("scale").click();
  await expect(dashboard.dialog.locator(".warn")).toContainText("records");
  await dashboard.button("cancel").click();

  await dashboard.button("remove").click();
  await expect(dashboard.dialog).toContainText(/records.*\/scratch/);
  await dashboard.audit("dialog-remove");
  await expect(dashboard.dialog.locator("[name=volumes]")).not.toBeChecked();
  expect(imagesOf((await cluster.job("db")).spec)).toEqual(["sleeper:2"]);
  await dashboard.dialog.locator("[name=volumes]").check();
  await dashboard.confirm();
  await expect(page).toHaveURL(/#\/jobs$/);
  await expect(cluster.job("db")).rejects.toThrow("no_such_job");
  const volumes = async () =>
    (await cluster.n1.api<Page<Volume>>("/volumes")).items.map(({ name }) => name);
  await until(volumes).toEqual(["records"]);

  await cluster.n1.cli(["volume", "rm", "records"]);
  await cluster.n1.cli(["image", "rm", "--all-nodes", "--force", "sleeper:1", "sleeper:2"]);
});

test("a secret is created in the token's namespace, and reaches a task unchanged", async ({
  dashboard,
  page,
  cluster,
}) => {
  const value = "pässword <b>\nsecond line";
  await dashboard.submitToken(await cluster.n1.createToken("deployer", "--namespace", "team"));
  await expect(dashboard.identity).toBeVisible();
  await dashboard.go("/secrets");
  await dashboard.act("create", { name: "key", value });
  await expect(dashboard.rows()).toHaveText([/^team\/key/]);
  expect(await page.content()).not.toContain("second line");

  await dashboard.button("create").click();
  await dashboard.submit({ name: "key", value: "other" });
  await expect(dashboard.dialog.locator("[data-code=name_taken]")).toBeVisible();
  await dashboard.audit("dialog-secret");

  const run = [
    "run",
    "--rm",
    "--exec",
    "--namespace",
    "team",
    "--secret",
    "key,type=env,target=KEY",
  ];
  expect(await cluster.n1.cli([...run, "--", "printenv", "KEY"])).toBe(value);
  await cluster.n1.cli(["secret", "rm", "--force", "team/key"]);
});
