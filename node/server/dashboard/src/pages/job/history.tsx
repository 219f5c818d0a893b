// The versions of a job, and the rollback to one of them.

import { post } from "../../api/client";
import { usePoll } from "../../api/poll";
import { useHasRole } from "../../api/session";
import type { Accepted, JobDetail, JobVersion, Page } from "../../api/types";
import { Action } from "../../components/action";
import { Badge } from "../../components/badge";
import { Loaded, Warning } from "../../components/feedback";
import { Table } from "../../components/table";
import { notify, warningsOf } from "../../components/toast";
import * as format from "../../format";
import { url } from "../../router";
import { isEditable } from "./edit";

interface UndoProps {
  job: JobDetail;
  target: JobVersion;
  name?: string;
  /** Whether the job has returned from the target to what it runs now. */
  wasUndone?: boolean;
}

function useHistory(job: JobDetail) {
  return usePoll<Page<JobVersion>>(url(["jobs", job.id, "history"]));
}

function UndoAction({ job, target, name, wasUndone }: UndoProps) {
  const goal = `${format.qualifiedName(job)} to version ${target.version}`;
  async function run(): Promise<undefined> {
    const reply = await post<Accepted>(
      url(["jobs", job.id, "rollback"], { to: String(target.version) }),
    );
    notify(`Rolling back ${goal}`, warningsOf(reply));
  }
  return (
    <Action
      name={name ?? `undo-${target.version}`}
      label="Roll back"
      title={`Roll back ${goal}?`}
      run={run}
    >
      {wasUndone && (
        <Warning>
          The job has just returned from that version. The History tab has the earlier ones.
        </Warning>
      )}
      <p>
        The job gets the settings of that version, which runs <code>{target.runs}</code>. Data in
        volumes is not rolled back. A version before the previous one gets the current values of its
        secrets.
      </p>
    </Action>
  );
}

export function PreviousVersionAction({ job }: { job: JobDetail }) {
  const [current, previous, earlier] = useHistory(job).data?.items.toReversed() ?? [];
  if (!current || !previous) return null;
  const wasUndone = earlier?.runs === current.runs && previous.runs !== current.runs;
  return <UndoAction name="rollback" job={job} target={previous} wasUndone={wasUndone} />;
}

export function HistoryTab({ job }: { job: JobDetail }) {
  const history = useHistory(job);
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
