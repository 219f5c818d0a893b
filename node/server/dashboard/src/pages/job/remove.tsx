// Removes a job. Its anonymous volumes stay unless the user selects them.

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

  async function run(form: FormData): Promise<undefined> {
    const reply = await remove<Accepted>(url(["jobs", job.id], { volumes: form.has("volumes") }));
    notify(`Removed ${name}`, warningsOf(reply));
    location.hash = href(["jobs"]);
  }

  return (
    <Action name="remove" label="Remove" title={`Remove ${name}?`} destructive run={run}>
      <p>
        The job is stopped and deleted with its earlier runs, logs and any files that it wrote
        outside volumes and host directories. This cannot be undone.
      </p>
      {named.length > 0 && <p>These named volumes are kept: {named.join(", ")}.</p>}
      {anonymous.length > 0 && (
        <label class="check notice bad">
          <input type="checkbox" name="volumes" />
          Also delete its anonymous volumes and their data: {anonymous.join(", ")}
        </label>
      )}
    </Action>
  );
}
