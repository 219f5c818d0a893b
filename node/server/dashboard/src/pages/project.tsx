// Identifies a Compose project, and acts on all its services.

import { post } from "../api/client";
import { useNamespace } from "../api/session";
import type { Job } from "../api/types";
import { Action } from "../components/action";
import { notify } from "../components/toast";
import * as format from "../format";
import { href, type Query, url } from "../router";

export const PROJECT_LABEL = "com.docker.compose.project";

export interface Project {
  namespace: string;
  name: string;
}

export function projectOf({ namespace, labels }: Job): Project | undefined {
  const name = labels?.[PROJECT_LABEL];
  return name ? { namespace, name } : undefined;
}

export function ProjectLink({ project, query }: { project: Project; query?: Query }) {
  const namespace = project.namespace === "default" ? undefined : project.namespace;
  return (
    <a href={href(["jobs"], { ...query, project: project.name, namespace })}>
      {format.qualifiedName(project)}
    </a>
  );
}

export function ProjectActions({ project }: { project: Project }) {
  const name = format.qualifiedName(project);
  // A pasted Compose file is deployed in the caller's own namespace.
  const canUpdate = project.namespace === (useNamespace() ?? "default");
  const request = (action: string, done: string) => async (): Promise<undefined> => {
    const path = url(["projects", `${project.namespace}/${project.name}`, "actions"]);
    const { changed, notices } = await post<{ changed: string[]; notices: string[] }>(path, {
      action,
    });
    notify(
      changed.length > 0 ? `${done} project ${name}` : `Project ${name} is unchanged`,
      notices,
    );
    if (action === "down") location.hash = href(["jobs"]);
  };
  return (
    <>
      {canUpdate && (
        <a class="button" href={href(["deploy"], { project: project.name })}>
          Update
        </a>
      )}
      <Action name="start" label="Start" title={`Start ${name}?`} run={request("start", "Started")}>
        <p>The stopped services start in the order of their dependencies.</p>
      </Action>
      <Action
        name="restart"
        label="Restart"
        title={`Restart ${name}?`}
        run={request("restart", "Restarted")}
      >
        <p>All services stop and start again. They are unavailable meanwhile.</p>
      </Action>
      <Action
        name="stop"
        label="Stop"
        title={`Stop ${name}?`}
        destructive
        run={request("stop", "Stopped")}
      >
        <p>All services stop. Their logs and volumes are kept.</p>
      </Action>
      <Action
        name="remove"
        label="Remove"
        title={`Remove project ${name}?`}
        destructive
        run={request("down", "Removed")}
      >
        <p>All services are stopped and removed with their logs. This cannot be undone.</p>
        <p>
          Volumes, networks, secrets and configs are kept. A service with anonymous volumes stays
          listed as stopped, so that the next deployment finds its data.
        </p>
      </Action>
    </>
  );
}
