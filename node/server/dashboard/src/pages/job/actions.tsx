// Edit, scale, restart, roll back, stop and start.

import { post } from "../../api/client";
import type { Accepted, JobDetail } from "../../api/types";
import { Action } from "../../components/action";
import { notify, warningsOf } from "../../components/toast";
import * as format from "../../format";
import { href, url } from "../../router";
import { EditAction, isEditable } from "./edit";
import { isActive } from "./summary";

export function JobActions({ job }: { job: JobDetail }) {
  const name = format.qualifiedName(job);
  const isService = job.kind === "service";

  async function request(verb: string, progress: string, body?: object): Promise<undefined> {
    const reply = await post<Accepted>(url(["jobs", job.id, verb]), body);
    notify(`${progress} ${name}`, warningsOf(reply));
    // Starting a job again gives it a new id.
    if (reply.job !== job.id) location.hash = href(["jobs", reply.job]);
  }

  if (!isActive(job)) {
    return (
      <Action
        name="start"
        label="Start"
        title={`Start ${name}?`}
        run={() => request("start", "Starting")}
      >
        <p>The job runs again with the same specification.</p>
      </Action>
    );
  }
  return (
    <>
      {isEditable(job) && <EditAction job={job} />}
      {isService && !job.spec?.global && (
        <Action
          name="scale"
          label="Scale"
          title={`Scale ${name}`}
          run={(form) => request("scale", "Scaling", { replicas: Number(form.get("replicas")) })}
        >
          <label>
            Replicas
            <input
              name="replicas"
              type="number"
              min={0}
              defaultValue={String(job.wanted)}
              required
            />
          </label>
        </Action>
      )}
      {isService && (
        <Action
          name="restart"
          label="Restart"
          title={`Restart ${name}?`}
          run={() => request("restart", "Restarting")}
        >
          <p>A rollout replaces every replica.</p>
        </Action>
      )}
      {job.updating?.held && (
        <Action
          name="resume"
          label="Resume"
          title={`Resume the rollout of ${name}?`}
          run={() => request("resume", "Updating")}
        >
          <p>The remaining replicas are updated.</p>
        </Action>
      )}
      {isService && job.before && (
        <Action
          name="rollback"
          label="Roll back"
          title={`Roll back ${name}?`}
          run={() => request("rollback", "Rolling back")}
        >
          <p>A rollout replaces the replicas with the previous version.</p>
        </Action>
      )}
      <Action
        name="stop"
        label="Stop"
        title={`Stop ${name}?`}
        destructive
        run={() => request("stop", "Stopping")}
      >
        <p>All tasks of the job are stopped. Its logs and volumes are kept.</p>
      </Action>
    </>
  );
}
