// The state of the cluster's backups and, for admins, the contents of the repository.

import { usePoll } from "../api/poll";
import { useHasRole } from "../api/session";
import type { Backup, BackupStatus, Page } from "../api/types";
import { Badge } from "../components/badge";
import { Empty, Loaded } from "../components/feedback";
import { Facts, PageHeader } from "../components/layout";
import { Sliced } from "../components/paged";
import { RelatedProblems } from "../components/problems";
import { Table } from "../components/table";
import * as format from "../format";

/** Listing runs restic against a repository that may be remote. */
const LIST_POLL_MS = 300_000;
const LIST_REQUEST = { method: "POST", body: {}, timeoutMs: 120_000 } as const;

const when = (time: number) => `${format.dateTime(time)} (${format.ago(time)})`;

function BackupList() {
  const list = usePoll<Page<Backup>>("/backups/list", LIST_POLL_MS, LIST_REQUEST);
  return (
    <>
      <h2>Repository</h2>
      <Loaded resource={list}>
        {({ items }) => (
          <Sliced items={items.toReversed()}>
            {(rows) => (
              <Table
                label="Backups"
                rows={rows}
                empty="The repository has no backups."
                columns={{
                  ID: ({ id }) => <code>{id.slice(0, 12)}</code>,
                  Time: ({ time }) => when(time),
                  State: ({ state }) => <Badge state={state} />,
                  Cluster: ({ cluster }) => <code>{cluster.slice(0, 12)}</code>,
                }}
              />
            )}
          </Sliced>
        )}
      </Loaded>
    </>
  );
}

function BackupFacts({ status }: { status: BackupStatus }) {
  const { schedule, running, last_complete, next } = status;
  return (
    <div class="card" data-testid="backup-status">
      <Facts
        facts={{
          "Last complete backup": last_complete ? when(last_complete) : "none",
          "Schedule (UTC)": schedule ? <code>{schedule}</code> : "off",
          "Next backup": next && format.dateTime(next),
          "Running on": running,
        }}
      />
    </div>
  );
}

export function BackupsPage() {
  const isAdmin = useHasRole("admin");
  const resource = usePoll<BackupStatus>("/backups/status");
  return (
    <>
      <PageHeader title="Backups" />
      <Loaded resource={resource}>
        {(status) =>
          status.configured ? (
            <>
              <RelatedProblems matches={({ code }) => code.startsWith("backup_")} />
              <BackupFacts status={status} />
              {/* The key reloads the list when a backup starts or ends. */}
              {isAdmin && <BackupList key={`${status.last_complete} ${status.running}`} />}
            </>
          ) : (
            <Empty>
              Backups are not configured. An admin sets them up with{" "}
              <code>starling backup configure</code>.
            </Empty>
          )
        }
      </Loaded>
    </>
  );
}
