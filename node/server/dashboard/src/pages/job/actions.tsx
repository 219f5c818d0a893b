// Edit, scale, restart, roll back, stop and start.

import { post } from "../../api/client";
import { projectHref, projectOf, serviceOf } from "../../api/projects";
import type { Accepted, JobDetail } from "../../api/types";
import { Action } from "../../components/action";
import { Warning } from "../../components/feedback";
import { notify, warningsOf } from "../../components/toast";
import * as format from "../../format";
import { href, url } from "../../router";
import { RestartServiceAction } from "../project/actions";
import { EditAction, isEditable } from "./edit";
import { PreviousVersionAction } from "./history";
import { writtenDataOf } from "./spec";
import { isActive } from "./summary";

export function JobActions({ job }: { job: JobDetail }) {
  const name = format.qualifiedName(job);
  const isService = job.kind === "service";
  const [project, service] = [projectOf(job), serviceOf(job)];
  const shared = writtenDataOf(job.spec);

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
      {!isService && project && service && (
        <>
          <a class="button" href={projectHref(project, "edit")}>
            Edit
          </a>
          <RestartServiceAction project={project} service={service} />
        </>
      )}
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
          {shared.length > 0 && (
            <Warning>
              <strong>All replicas would write to {shared.join(", ")}.</strong>
              <p>Two copies of a database on the same files corrupt them.</p>
            </Warning>
          )}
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
      {isService && job.before && <PreviousVersionAction job={job} />}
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
