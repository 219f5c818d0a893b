// The addresses of a project, and the requests that several pages make for one.

import * as format from "../format";
import { href, type Query, url } from "../router";
import { ApiError, post, send } from "./client";
import type { ProjectName, RolloutEvent } from "./project-types";
import { readLines } from "./stream";
import type { Job, Problem } from "./types";

export const PROJECT_LABEL = "com.docker.compose.project";
export const SERVICE_LABEL = "com.docker.compose.service";
const ONE_OFF_LABEL = "com.docker.compose.oneoff";

export function projectOf({ namespace, labels }: Job): ProjectName | undefined {
  const name = labels?.[PROJECT_LABEL];
  return name ? { namespace, name } : undefined;
}

/** The Compose service that a job runs. Without `restart`, its kind is `batch`. */
export function serviceOf({ labels, schedule }: Job): string | undefined {
  const isService = labels?.[PROJECT_LABEL] && labels[ONE_OFF_LABEL] !== "True" && !schedule;
  return isService ? labels[SERVICE_LABEL] : undefined;
}

export function concerns(problem: Problem, { namespace, name }: ProjectName): boolean {
  return problem.project === name && problem.namespace === namespace;
}

/** The path below /v1. */
export function projectPath(project: ProjectName, route?: string, query?: Query): string {
  const base = ["projects", `${project.namespace}/${project.name}`];
  return url(route ? [...base, route] : base, query);
}

export function projectHref(project: ProjectName, tab?: string, query?: Query): string {
  const base = ["projects", format.qualifiedName(project)];
  return href(tab ? [...base, tab] : base, query);
}

export function act(project: ProjectName, action: string, services?: string[]) {
  return post<{ changed: string[]; notices: string[] }>(projectPath(project, "actions"), {
    action,
    services,
  });
}

/**
 * Returns the events up to the first that is no warning. The others are read and dropped, because
 * the agent awaits a rollout's services only while its client reads.
 */
export async function beginRollback(path: string, body: object): Promise<RolloutEvent[]> {
  const batches = readLines(await send(`/v1${path}`, { method: "POST", body }));
  const events: RolloutEvent[] = [];
  while (events.every(({ event }) => event === "warning")) {
    const { done, value } = await batches.next();
    if (done) throw new Error("the connection closed before the agent answered");
    events.push(...value.map((line): RolloutEvent => JSON.parse(line)));
  }
  void (async () => {
    while (!(await batches.next()).done);
  })().catch(() => {});
  for (const event of events) if (event.event === "failed") throw new ApiError(409, event.error);
  return events;
}
