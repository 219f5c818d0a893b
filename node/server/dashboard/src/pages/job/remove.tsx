// Removes a job. That deletes its anonymous volumes, so they need a confirmation of their own.

import { remove } from "../../api/client";
import type { Accepted, JobDetail } from "../../api/types";
import { Action } from "../../components/action";
import { notify, warningsOf } from "../../components/toast";
import * as format from "../../format";
import { href, url } from "../../router";
import { anonymousVolumesOf, namedVolumesOf } from "./spec";

export function RemoveAction({ job }: { job: JobDetail }) {
  const name = format.qualifiedName(job);
  const named = namedVolumesOf(job.spec);
  const anonymous = job.spec ? anonymousVolumesOf(job.spec) : ["any that it has"];

  async function run(): Promise<undefined> {
    const reply = await remove<Accepted>(url(["jobs", job.id]));
    notify(`Removed ${name}`, warningsOf(reply));
    location.hash = href(["jobs"]);
  }

  return (
    <Action name="remove" label="Remove" title={`Remove ${name}?`} destructive run={run}>
      <p>
        The job is stopped and deleted with its earlier runs, logs and any files that it wrote
        outside named volumes and host directories. This cannot be undone.
      </p>
      {named.length > 0 && <p>These named volumes are kept: {named.join(", ")}.</p>}
      {anonymous.length > 0 && (
        <label class="check notice bad">
          <input type="checkbox" name="volumes" required />I understand that this also deletes its
          anonymous volumes and their data: {anonymous.join(", ")}
        </label>
      )}
    </Action>
  );
}
