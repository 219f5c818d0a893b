// Starts, restarts, stops and removes a project's services.

import type { Project, ProjectName } from "../../api/project-types";
import { act } from "../../api/projects";
import { Action } from "../../components/action";
import { Warning } from "../../components/feedback";
import { notify } from "../../components/toast";
import * as format from "../../format";
import { href } from "../../router";

export function RestartServiceAction(props: { project: ProjectName; service: string }) {
  const { project, service } = props;
  async function run(): Promise<undefined> {
    notify(`Restarted ${service}`, (await act(project, "restart", [service])).notices);
  }
  return (
    <Action
      name="restart-service"
      label="Restart"
      title={`Restart ${service}?`}
      continues
      run={run}
    >
      <p>The service stops and starts again. It is unavailable meanwhile.</p>
    </Action>
  );
}

export function ProjectActions({ project }: { project: Project }) {
  const name = format.qualifiedName(project);
  const request = (action: string, done: string) => async (): Promise<undefined> => {
    const { changed, notices } = await act(project, action);
    notify(
      changed.length > 0 ? `${done} project ${name}` : `Project ${name} is unchanged`,
      notices,
    );
    if (action === "down") location.hash = href([]);
  };
  return (
    <>
      <Action
        name="start"
        label="Start"
        title={`Start ${name}?`}
        continues
        run={request("start", "Started")}
      >
        <p>The stopped services start in the order of their dependencies.</p>
      </Action>
      <Action
        name="restart"
        label="Restart"
        title={`Restart ${name}?`}
        continues
        run={request("restart", "Restarted")}
      >
        <p>All services stop and start again. They are unavailable meanwhile.</p>
      </Action>
      <Action
        name="stop"
        label="Stop"
        title={`Stop ${name}?`}
        destructive
        continues
        run={request("stop", "Stopped")}
      >
        <p>All services stop. Their logs and volumes are kept.</p>
      </Action>
      <Action
        name="remove"
        label="Remove"
        title={`Remove project ${name}?`}
        destructive
        continues
        run={request("down", "Removed")}
      >
        <p>All services are stopped and removed with their logs. This cannot be undone.</p>
        <p>
          Volumes, networks, secrets and configs are kept. A service with anonymous volumes stays
          listed as stopped, so that the next deployment finds its data. The history stays too.
        </p>
        {project.status.git && (
          <Warning>
            It stops following its repository, whose login and variables are deleted.
          </Warning>
        )}
      </Action>
    </>
  );
}
