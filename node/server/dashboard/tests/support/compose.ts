// Compose files for agents that share this machine's network.

import type { Cluster } from "./cluster";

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

/** Imports the image, unless an earlier test has. */
export async function provideImage(cluster: Cluster): Promise<void> {
  await cluster.n1.cli(["image", "inspect", IMAGE]).catch(() => cluster.importShell(IMAGE));
}
