// The versions of a job, and the rollback to one of them.

import { post } from "../../api/client";
import { usePoll } from "../../api/poll";
import { useHasRole } from "../../api/session";
import type { Accepted, JobDetail, JobVersion, Page } from "../../api/types";
import { Action } from "../../components/action";
import { Badge } from "../../components/badge";
import { Loaded } from "../../components/feedback";
import { Table } from "../../components/table";
import { notify, warningsOf } from "../../components/toast";
import * as format from "../../format";
import { url } from "../../router";
import { isEditable } from "./edit";

function UndoAction({ job, target }: { job: JobDetail; target: JobVersion }) {
  const goal = `${format.qualifiedName(job)} to version ${target.version}`;
  async function run(): Promise<undefined> {
    const reply = await post<Accepted>(
      url(["jobs", job.id, "rollback"], { to: String(target.version) }),
    );
    notify(`Rolling back ${goal}`, warningsOf(reply));
  }
  return (
    <Action
      name={`undo-${target.version}`}
      label="Roll back"
      title={`Roll back ${goal}?`}
      run={run}
    >
      <p>
        The job gets the settings of that version, which runs <code>{target.runs}</code>. Data in
        volumes is not rolled back. A version before the previous one gets the current values of its
        secrets.
      </p>
    </Action>
  );
}

export function HistoryTab({ job }: { job: JobDetail }) {
  const history = usePoll<Page<JobVersion>>(url(["jobs", job.id, "history"]));
  const canUndo = useHasRole("deployer") && isEditable(job);
  const action = (version: JobVersion) =>
    !version.current && <UndoAction job={job} target={version} />;
  return (
    <Loaded resource={history}>
      {({ items }) => (
        <Table
          label="Versions"
          rows={items.toReversed()}
          rowKey={({ version }) => String(version)}
          empty="No versions are stored."
          columns={{
            Version: ({ version, current }) => (
              <span class="inline">
                {version} {current && <Badge state="current" />}
              </span>
            ),
            "Image or command": ({ runs }) => <code class="wrap">{runs}</code>,
            Replicas: ({ replicas }) => replicas,
            Changes: ({ changes }) => <div class="wrap">{changes.join(", ")}</div>,
            "Accepted by": ({ node }) => node,
            ...(canUndo && { Action: action }),
          }}
        />
      )}
    </Loaded>
  );
}
