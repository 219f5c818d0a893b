// Three hosts with their own networks and disks, which testnet/scripts/browser_hosts.py runs.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { test as base, expect, type Page } from "@playwright/test";
import { Browser } from "./dashboard";
import { pageErrors, useDist } from "./fixtures";

export { expect };

export type HostName = "n1" | "n2" | "n3";
type HostAction = "power-off" | "boot" | "isolate" | "reconnect" | "allow-reboot";

interface SshLogin {
  url: string;
  key: string;
  knownHosts: string;
}

interface Site {
  origins: Record<HostName, string>;
  git: SshLogin;
  /** An SFTP server outside the hosts. */
  store: SshLogin;
  /** The arguments of `backup configure` for that server. */
  backupFlags: string[];
}

const TESTNET = join(import.meta.dirname, "../../../../../testnet");

function startDriver(python: string) {
  const script = [
    "-B",
    "-m",
    "scripts.browser_hosts",
    "--starling",
    resolve(`${process.env.STARLING}`),
  ];
  return spawn("unshare", ["--mount", python, ...script], {
    cwd: TESTNET,
    stdio: ["pipe", "pipe", "inherit"],
  });
}

export class Hosts {
  readonly #driver = startDriver(`${process.env.HOSTS_PYTHON}`);
  readonly #exited = once(this.#driver, "exit");
  readonly #lines = createInterface(this.#driver.stdout)[Symbol.asyncIterator]();
  site!: Site;

  async #reply<T>(): Promise<T> {
    const { done, value } = await this.#lines.next();
    const reply = done ? { error: "the hosts' driver has exited" } : JSON.parse(value);
    if (reply.error) throw new Error(reply.error);
    return reply.output;
  }

  #call(command: object): Promise<string> {
    this.#driver.stdin.write(`${JSON.stringify(command)}\n`);
    return this.#reply();
  }

  async start(): Promise<void> {
    this.site = await this.#reply();
  }

  async stop(): Promise<void> {
    this.#driver.stdin.end();
    await this.#exited;
  }

  cli(host: HostName, ...args: string[]): Promise<string> {
    return this.#call({ host, action: "cli", args });
  }

  act(host: HostName, action: HostAction): Promise<string> {
    return this.#call({ host, action });
  }

  /** Commits these files to the Git server, and returns the commit. */
  push(files: Record<string, string>): Promise<string> {
    return this.#call({ push: files });
  }

  /** Logs in as an admin on that host. */
  async open(page: Page, host: HostName, path: string): Promise<Browser> {
    const browser = new Browser(page);
    const token = await this.cli(host, "token", "create", "-q", "--role", "admin");
    await browser.submitTokenAt(this.site.origins[host], token);
    await expect(browser.identity).toBeVisible();
    await browser.go(path);
    return browser;
  }
}

export const test = base.extend<{ pageErrors: string[] }, { hosts: Hosts }>({
  hosts: [
    // biome-ignore lint/correctness/noEmptyPattern: Playwright reads dependencies from the pattern
    async ({}, use) => {
      const hosts = new Hosts();
      try {
        await hosts.start();
        await use(hosts);
      } finally {
        await hosts.stop();
      }
    },
    { scope: "worker", timeout: 180_000 },
  ],
  pageErrors: [pageErrors, { auto: true }],
  page: async ({ page }, use) => {
    await useDist(page);
    await use(page);
  },
});

export function skipWithoutHosts(): void {
  test.skip(!process.env.HOSTS_PYTHON, "hosts need root; run .ci/dashboard as root");
}
