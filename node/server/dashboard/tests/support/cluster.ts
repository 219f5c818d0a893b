// Three agents. The tests open the dashboard of the first.

import { execFileSync } from "node:child_process";
import {
  chmodSync,
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect } from "@playwright/test";
import type { ClusterNode, JobDetail, JobReport, Page, Problem, Task } from "../../src/api/types";
import { Agent } from "./agent";

/** A service that runs a shell script and then sleeps. */
export function service(replicas: number, script = "true", options: object = {}) {
  const command = ["sh", "-c", `${script}; exec sleep 1h`];
  return { exec: true, replicas, command, "update-monitor": "100ms", ...options };
}

export function until<T>(read: () => Promise<T>) {
  return expect.poll(read, { intervals: [100] });
}

export class Cluster {
  readonly directory = mkdtempSync(join(tmpdir(), "dashboard-"));
  readonly n1 = new Agent("n1", this.directory);
  readonly n2 = new Agent("n2", this.directory);
  readonly n3 = new Agent("n3", this.directory);
  readonly agents = [this.n1, this.n2, this.n3];

  async start(): Promise<void> {
    // Tasks run as other users, and some wait for a file here.
    chmodSync(this.directory, 0o755);
    await this.n1.start();
    for (const agent of [this.n2, this.n3]) await agent.start(await this.n1.cli(["invite", "-q"]));
    await this.waitForMembers();
  }

  async stop(): Promise<void> {
    const results = await Promise.allSettled(this.agents.map((agent) => agent.stop()));
    for (const result of results) if (result.status === "rejected") throw result.reason;
    rmSync(this.directory, { recursive: true });
  }

  /** Removes what a test left behind. */
  async reset(): Promise<void> {
    this.n1.stopProxies();
    const { items } = await this.n1.api<Page<JobDetail>>("/jobs?all=true");
    if (items.length > 0) await this.n1.cli(["rm", "-v", ...items.map((job) => job.id)]);
  }

  async waitForMembers(): Promise<void> {
    for (const agent of this.agents) {
      const states = async () =>
        (await agent.api<Page<ClusterNode>>("/nodes")).items.map((it) => it.free && it.state);
      await until(states).toEqual(["ready", "ready", "ready"]);
    }
  }

  /** Submits or updates jobs, written as in a job file. */
  async apply(jobs: Record<string, object>): Promise<void> {
    const { items } = await this.n1.api<Page<JobReport>>("/apply", { jobs });
    expect(items.filter((item) => item.error)).toEqual([]);
  }

  /** Like `apply`, and waits until all replicas run. */
  async run(name: string, job: object): Promise<void> {
    await this.apply({ [name]: job });
    await this.waitForRollout(name);
  }

  /** Like `run`, but all replicas start on one node. They are free to move afterwards. */
  async runOn(node: Agent, name: string, job: object): Promise<void> {
    const others = this.agents.filter((agent) => agent !== node);
    const cordon = (cordoned: boolean) =>
      Promise.all(others.map((agent) => agent.api(`/nodes/${agent.name}`, { cordoned })));
    await cordon(true);
    await this.run(name, job);
    await cordon(false);
  }

  async waitForRollout(name: string): Promise<void> {
    const progress = async () => {
      const { state, updating } = await this.job(name);
      return updating ? "updating" : state;
    };
    await until(progress).toBe("running");
  }

  /** Imports an image with this machine's `/bin/sleep`, its libraries and any other files. */
  async importSleeper(name: string, ...files: string[]): Promise<void> {
    const libraries = execFileSync("ldd", ["/bin/sleep"]).toString().match(/\/\S+/g) ?? [];
    const paths = ["/bin/sleep", ...libraries, ...files].map((path) => path.slice(1));
    const archive = execFileSync("tar", ["-ch", "-C", "/", ...paths], { maxBuffer: 2 ** 26 });
    await this.n1.cli(["image", "import", "-", name], archive);
  }

  /** Imports an image with a shell, `sleep` and `cat`. Images of different names differ. */
  async importShell(name: string): Promise<void> {
    const root = mkdtempSync(join(this.directory, "image-"));
    chmodSync(root, 0o755);
    mkdirSync(join(root, "bin"));
    copyFileSync("/bin/busybox", join(root, "bin/sh"));
    for (const applet of ["sleep", "cat", "seq"]) symlinkSync("sh", join(root, "bin", applet));
    writeFileSync(join(root, "name"), name);
    const archive = execFileSync("tar", ["-c", "-C", root, "."], { maxBuffer: 2 ** 26 });
    await this.n1.cli(["image", "import", "-", name], archive);
  }

  async problems(): Promise<Problem[]> {
    return (await this.n1.api<Page<Problem>>("/problems")).items;
  }

  job(name: string): Promise<JobDetail> {
    return this.n1.api(`/jobs/${encodeURIComponent(name)}`);
  }

  async tasks(job: string): Promise<Task[]> {
    return (await this.n1.api<Page<Task>>(`/tasks?job=${job}`)).items;
  }
}
