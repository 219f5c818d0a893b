// The state of the cluster's backups and, for admins, the settings and the contents of the repository.

import { usePoll } from "../api/poll";
import { useHasRole } from "../api/session";
import type { Backup, BackupSettings, BackupStatus, Page } from "../api/types";
import { Badge } from "../components/badge";
import { Empty, Loaded } from "../components/feedback";
import { Facts, PageHeader } from "../components/layout";
import { Sliced } from "../components/paged";
import { isBackupCode, RelatedProblems } from "../components/problems";
import { Table } from "../components/table";
import * as format from "../format";
import { RestoreAction, RunAction, VerifyAction } from "./backup-actions";

/** Listing runs restic against a repository that may be remote. */
const LIST_POLL_MS = 300_000;
const LIST_REQUEST = { method: "POST", body: {}, timeoutMs: 120_000 } as const;
const SETTINGS_POLL_MS = 30_000;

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
                  Time: ({ time }) => format.dateAndAge(time),
                  State: ({ state, damaged }) => <Badge state={damaged ? "damaged" : state} />,
                  Cluster: ({ cluster }) => <code>{cluster.slice(0, 12)}</code>,
                  "Last good copy of": ({ last_copy_of }) => (
                    <div class="wrap">{last_copy_of?.join(", ")}</div>
                  ),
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
  const { schedule, running, last_complete, next, verified, damage } = status;
  return (
    <div class="card" data-testid="backup-status">
      <Facts
        facts={{
          "Last complete backup": last_complete ? format.dateAndAge(last_complete) : "none",
          "Schedule (UTC)": schedule ? <code>{schedule}</code> : "off",
          "Next backup": next && format.dateTime(next),
          "Running on": running,
          "Last verified": verified ? format.dateAndAge(verified) : "never",
          Repository: damage && <Badge state="damaged" />,
        }}
      />
    </div>
  );
}

function LastBackups({ status: { volumes = {} } }: { status: BackupStatus }) {
  return (
    <>
      <h2>Last good backups</h2>
      <Sliced items={Object.entries(volumes)}>
        {(rows) => (
          <Table
            label="Last good backups"
            rows={rows}
            empty="No volume has a good backup."
            columns={{
              "Volume or directory": ([name]) => <div class="wrap">{name}</div>,
              Backup: ([, { id }]) => <code>{id.slice(0, 12)}</code>,
              Time: ([, { time }]) => format.dateAndAge(time),
            }}
          />
        )}
      </Sliced>
    </>
  );
}

function Settings() {
  const settings = usePoll<BackupSettings>("/backups/settings", SETTINGS_POLL_MS);
  return (
    <>
      <h2>Settings</h2>
      <Loaded resource={settings}>
        {({ repository, node, verify_schedule, keep, max_pause_ms, exclude }) => (
          <div class="card" data-testid="backup-settings">
            <Facts
              facts={{
                Repository: <code>{repository}</code>,
                Node: node,
                Retention: `last ${keep.last}, ${keep.daily} daily, ${keep.weekly} weekly, ${keep.monthly} monthly`,
                "Verification schedule (UTC)": verify_schedule ? (
                  <code>{verify_schedule}</code>
                ) : (
                  "off"
                ),
                "Maximum pause": `${format.number(max_pause_ms / 1000, 3)} s`,
                Excluded: exclude.join(", "),
              }}
            />
          </div>
        )}
      </Loaded>
    </>
  );
}

export function BackupsPage() {
  const isAdmin = useHasRole("admin");
  const resource = usePoll<BackupStatus>("/backups/status");
  const { data } = resource;
  return (
    <>
      <PageHeader title="Backups" badges={data?.drill && <Badge state="drill" />}>
        {isAdmin && data?.configured && (
          <>
            {!data.drill && <RunAction />}
            <VerifyAction />
            <RestoreAction />
          </>
        )}
      </PageHeader>
      <RelatedProblems matches={({ code }) => isBackupCode(code)} />
      <Loaded resource={resource}>
        {(status) => (
          <>
            {status.restored_from && (
              <p>
                This cluster was restored from backup{" "}
                <code>{status.restored_from.id.slice(0, 12)}</code> of{" "}
                {format.dateAndAge(status.restored_from.time)}.
              </p>
            )}
            {status.configured ? (
              <>
                <BackupFacts status={status} />
                <LastBackups status={status} />
                {isAdmin && <Settings />}
                {/* The key reloads the list when a backup starts or ends, or the damage changes. */}
                {isAdmin && (
                  <BackupList key={`${status.last_complete} ${status.running} ${status.damage}`} />
                )}
              </>
            ) : (
              <Empty>
                Backups are not configured. An admin sets them up with{" "}
                <code>starling backup configure</code>.
              </Empty>
            )}
          </>
        )}
      </Loaded>
    </>
  );
}
