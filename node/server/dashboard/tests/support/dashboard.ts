// Drives the dashboard in a browser page.

import { createRequire } from "node:module";
import { join } from "node:path";
import { expect, type Locator, type Page } from "@playwright/test";
import type Axe from "axe-core";
import type { ProjectHealth } from "../../src/api/project-types";
import type { Problem } from "../../src/api/types";
import type { Agent } from "./agent";

const axe: typeof Axe = createRequire(import.meta.url)("axe-core");

/** A page on any agent. */
export class Browser {
  constructor(readonly page: Page) {}

  get identity(): Locator {
    return this.page.getByTestId("identity");
  }

  get dialog(): Locator {
    return this.page.getByRole("dialog");
  }

  get health(): Locator {
    return this.page.getByTestId("health");
  }

  problem(code: string): Locator {
    return this.page.locator(`[data-problem=${code}]`);
  }

  get projectHealth(): Locator {
    return this.page.getByTestId("project-health");
  }

  async expectProject(health: ProjectHealth, revision?: number): Promise<void> {
    if (revision) await expect(this.fact("Revision")).toHaveText(new RegExp(`^${revision} `));
    await expect(this.projectHealth).toHaveAttribute("data-health", health);
  }

  fact(term: string): Locator {
    const name = this.page.locator("dt").getByText(term, { exact: true });
    return this.page.locator(".facts > div").filter({ has: name }).locator("dd");
  }

  field(name: string): Locator {
    return this.page.locator(`main [name=${name}]`);
  }

  async openTab(name: string): Promise<void> {
    await this.page.locator(".tabs").getByRole("link", { name }).click();
  }

  /** Plans the form's draft, and deploys it. */
  async deploy(): Promise<void> {
    await this.button("plan").click();
    await expect(this.page.getByTestId("diff")).toBeVisible();
    await this.button("apply").click();
    await expect(this.field("file")).toBeHidden();
  }

  /** Replaces a text in the editor's file. */
  async editFile(from: string, to: string): Promise<void> {
    const text = await this.field("file").inputValue();
    expect(text).toContain(from);
    await this.field("file").fill(text.replace(from, to));
  }

  async submitTokenAt(origin: string, token: string): Promise<void> {
    await this.page.goto(origin);
    await this.page.locator("[name=token]").fill(token);
    await this.page.keyboard.press("Enter");
  }

  /** Shows a page and waits until it has loaded. */
  async go(path: string): Promise<void> {
    await this.page.evaluate(async (hash) => {
      location.hash = hash;
      await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
    }, path);
    await this.page.locator("[aria-busy]").first().waitFor({ state: "detached" });
  }

  button(name: string): Locator {
    return this.page.locator(`button[name=${name}]`);
  }

  /** The body rows of the labelled table, or of all tables. */
  rows(table?: string): Locator {
    const scope = table ? this.page.getByRole("region", { name: table, exact: true }) : this.page;
    return scope.locator("tbody tr");
  }

  /** Opens an action's dialog, fills in its fields and confirms it. */
  async act(name: string, fields: Record<string, string> = {}): Promise<void> {
    await this.button(name).click();
    await this.confirm(fields);
  }

  /** Fills in the open dialog and submits it. */
  async submit(fields: Record<string, string> = {}): Promise<void> {
    for (const [field, value] of Object.entries(fields)) {
      await this.dialog.locator(`[name=${field}]`).fill(value);
    }
    await this.dialog.locator("[type=submit]").click();
  }

  /** Like `submit`, and expects the action to succeed. */
  async confirm(fields: Record<string, string> = {}): Promise<void> {
    await this.submit(fields);
    await expect(this.dialog).toBeHidden();
  }

  async showPlan(file: string): Promise<void> {
    await this.page.locator("[name=file]").fill(file);
    await this.button("plan").click();
  }

  async openShell(): Promise<void> {
    await this.button("connect").click();
    await expect(this.page.getByTestId("terminal-state")).toHaveAttribute("data-state", "open");
  }

  /** Checks the current page with axe in both themes, and its layout at phone width. */
  async audit(name: string): Promise<void> {
    const { page } = this;
    if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
    for (const colorScheme of ["dark", "light"] as const) {
      await page.emulateMedia({ colorScheme });
      await this.#screenshot(`${name}-${colorScheme}`);
      // The themes differ only in their colours.
      const options = colorScheme === "dark" ? { runOnly: ["color-contrast"] } : {};
      const violations = await page.evaluate(async (options) => {
        const { axe } = window as unknown as { axe: typeof Axe };
        const results = await axe.run({ ...options, preload: false, resultTypes: ["violations"] });
        return results.violations.flatMap(({ id, nodes }) =>
          nodes.map((it) => `${id}: ${it.html}`),
        );
      }, options);
      expect.soft(violations, `axe on ${name}, ${colorScheme}`).toEqual([]);
    }

    const desktop = page.viewportSize();
    await page.setViewportSize({ width: 375, height: 700 });
    const width = () => page.evaluate(() => document.documentElement.scrollWidth);
    await expect.poll(width, `${name} fits a phone`).toBeLessThanOrEqual(375);
    await this.#screenshot(`${name}-phone`);
    if (desktop) await page.setViewportSize(desktop);
  }

  async #screenshot(name: string): Promise<void> {
    const directory = process.env.SCREENSHOTS;
    if (!directory) return;
    await this.page.evaluate(() => scrollTo(0, 0));
    await this.page.screenshot({ path: join(directory, `${name}.png`), fullPage: true });
  }
}

/** A page on an agent of this machine. */
export class Dashboard extends Browser {
  constructor(
    page: Page,
    readonly agent: Agent,
  ) {
    super(page);
  }

  /** The agents rightly warn if this machine's disk is nearly full. Nothing else may be listed. */
  async expectHealthy(): Promise<void> {
    await expect(async () => {
      const { items } = await this.agent.api<{ items: Problem[] }>("/problems");
      expect(items.filter(({ code }) => code !== "disk_filling")).toEqual([]);
      expect(await this.page.locator("[data-problem]").count()).toBe(items.length);
      expect(await this.health.getAttribute("data-state")).toBe(
        items.length > 0 ? "warning" : "healthy",
      );
    }).toPass({ intervals: [200], timeout: 60_000 });
  }

  /** Logs in as an admin through `starling ui`. */
  async open(path = "/"): Promise<void> {
    await this.page.goto(await this.agent.loginLink());
    await expect(this.identity).toBeVisible();
    await this.go(path);
  }

  /** Submits a token on the agent's HTTPS listener. */
  async submitToken(token: string): Promise<void> {
    await this.submitTokenAt(await this.agent.httpsOrigin(), token);
  }
}
