// Compose files for agents that share this machine's network.

import { test } from "./fixtures";

export const IMAGE = "shell:1";

/** The lines of a service that runs a shell script and then sleeps. */
export function shellService(name: string, script = "true", ...more: string[]): string {
  const keys = [
    `image: ${IMAGE}`,
    `command: [/bin/sh, -c, ${JSON.stringify(`${script}; exec /bin/sleep 1h`)}]`,
    "network_mode: none",
    "stop_grace_period: 0s",
    ...more,
  ];
  return `  ${name}:\n${keys.map((key) => `    ${key}\n`).join("")}`;
}

export function composeFile(name: string, ...services: string[]): string {
  return `name: ${name}\nservices:\n${services.join("")}`;
}

/** Gives the tests of the calling file the image. */
export function provideImage(): void {
  test.beforeAll(({ cluster }) => cluster.importShell(IMAGE));
  test.afterAll(({ cluster }) => cluster.n1.cli(["image", "rm", "--all-nodes", "--force", IMAGE]));
}
