// One real agent on loopback, with its own data directory.

import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync } from "node:fs";
import { request } from "node:http";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { json } from "node:stream/consumers";
import type { Role, Status } from "../../src/api/types";

const FLAGS = [
  ...[
    "--no-service",
    "--mdns=false",
    "--listen",
    "127.0.0.1:0",
    "--operator-listen",
    "127.0.0.1:0",
  ],
  ...["--http-listen", "127.0.0.1:0", "--mesos-listen", "127.0.0.1:0"],
  // Overcommitted, so that placement does not depend on the size of this machine.
  ...["--cpus", "4", "--memory", "8Gi"],
];

interface AgentStatus extends Status {
  pid: number;
  operator_addresses: [string, ...string[]];
  listeners: { http: string; mesos: string };
}

function binary(): string {
  if (!process.env.STARLING) throw new Error("set STARLING to the binary to test");
  return resolve(process.env.STARLING);
}

export class Agent {
  readonly #socket: string;
  readonly #env: NodeJS.ProcessEnv;
  readonly #proxies: ChildProcess[] = [];

  constructor(
    readonly name: string,
    root: string,
  ) {
    const home = join(root, name);
    mkdirSync(home);
    this.#socket = join(home, "api.sock");
    this.#env = {
      PATH: process.env.PATH,
      HOME: home,
      STARLING_DATA: join(home, "data"),
      STARLING_SOCKET: this.#socket,
    };
  }

  /** Runs `starling ARGS` and returns its output. */
  cli(args: string[], input: string | Buffer = ""): Promise<string> {
    return new Promise((resolve, reject) => {
      const child = execFile(binary(), args, { env: this.#env }, (error, stdout) =>
        error ? reject(error) : resolve(stdout.trim()),
      );
      // The command may exit without reading its input.
      child.stdin?.on("error", () => {}).end(input);
    });
  }

  /** Calls `/v1${path}` on the local socket: a GET, or a POST if there is a body. */
  async api<T>(path: string, body?: object): Promise<T> {
    const call = request({
      socketPath: this.#socket,
      path: `/v1${path}`,
      method: body ? "POST" : "GET",
      headers: { "Content-Type": "application/json" },
      agent: false,
    });
    const [response] = await once(call.end(body && JSON.stringify(body)), "response");
    const reply = await json(response);
    if (response.statusCode >= 300) throw new Error(`${path}: ${JSON.stringify(reply)}`);
    return reply as T;
  }

  status(): Promise<AgentStatus> {
    return this.api("/status");
  }

  async start(invitation?: string): Promise<void> {
    await this.cli([
      ...(invitation ? ["join", invitation] : ["up"]),
      "--name",
      this.name,
      ...FLAGS,
    ]);
  }

  /** Kills the agent as a crash would. Its tasks keep running. */
  async kill(): Promise<void> {
    process.kill((await this.status()).pid, "SIGKILL");
  }

  /** Stops the agent and its tasks. A killed agent has to run again to stop them. */
  async stop(): Promise<void> {
    this.stopProxies();
    await this.status().catch(() => this.start());
    await this.cli(["down", "--stop-tasks"]);
  }

  /** Starts `starling ui` and returns its login link. */
  async loginLink(...flags: string[]): Promise<string> {
    const proxy = spawn(binary(), ["ui", "--quiet", ...flags], {
      env: this.#env,
      stdio: ["ignore", "pipe", "inherit"],
    });
    this.#proxies.push(proxy);
    for await (const line of createInterface(proxy.stdout)) return line;
    throw new Error("starling ui printed no link");
  }

  stopProxies(): void {
    for (const proxy of this.#proxies.splice(0)) proxy.kill();
  }

  async httpsOrigin(): Promise<string> {
    return `https://${(await this.status()).listeners.http}`;
  }

  createToken(role: Role, ...flags: string[]): Promise<string> {
    return this.cli(["token", "create", "-q", "--role", role, ...flags]);
  }
}
