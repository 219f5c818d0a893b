// Volumes with the node, state and size of each copy.

import type { ComponentChildren } from "preact";
import { usePoll } from "../api/poll";
import { useNamespace } from "../api/session";
import type { BackupStatus, Page, Volume, VolumeCopy } from "../api/types";
import { Badge } from "../components/badge";
import { Loaded } from "../components/feedback";
import { JobLinks } from "../components/job-links";
import { PageHeader } from "../components/layout";
import { Sliced } from "../components/paged";
import { RelatedProblems } from "../components/problems";
import { Table } from "../components/table";
import * as format from "../format";
import { href } from "../router";

/** Measuring sizes reads every volume's directory tree, so the states are polled separately. */
export const SIZES_POLL_MS = 30_000;

const copyKey = (copy: VolumeCopy) => `${copy.node}/${copy.id}`;

const sizeKey = (copy: VolumeCopy, volume: Volume) => `${volume.name}/${copyKey(copy)}`;

const perCopy =
  (render: (copy: VolumeCopy, volume: Volume) => ComponentChildren) => (volume: Volume) =>
    volume.copies.map((copy) => (
      <div class="copy" key={copyKey(copy)}>
        {render(copy, volume)}
      </div>
    ));

export function CopyState({ copy: { reachable, mirror, state } }: { copy: VolumeCopy }) {
  return (
    <span class="inline">
      <Badge state={reachable ? (mirror?.state ?? state) : "unreachable"} />
      {mirror?.percent != null && `${mirror.percent}%`}
    </span>
  );
}

function Details({ volume: { replication, copies, replaced_by } }: { volume: Volume }) {
  return (
    <div class="wrap">
      {replaced_by && <p>Part of {replaced_by}</p>}
      {replication && !replaced_by && (
        <p>
          {replication.copies} copies of {format.bytes(replication.size)};{" "}
          {replication.automatic_failover ? "can fail over" : "cannot fail over"}
        </p>
      )}
      {copies.map(
        (copy) =>
          copy.error && (
            <p key={copyKey(copy)}>
              {copy.node}: {copy.error}
            </p>
          ),
      )}
    </div>
  );
}

export function VolumesPage() {
  const volumes = usePoll<Page<Volume>>("/volumes");
  const measured = usePoll<Page<Volume>>("/volumes?sizes=true", SIZES_POLL_MS).data?.items ?? [];
  // The agent refuses the backup status to a namespaced token.
  const backups = usePoll<BackupStatus>(useNamespace() ? undefined : "/backups/status").data;
  const lastBackup = (volume: Volume) => {
    const name = format.qualifiedName({ ...volume, name: volume.replaced_by ?? volume.name });
    const time = backups?.volumes?.[name]?.time;
    return time ? <a href={href(["backups"])}>{format.ago(time)}</a> : "none";
  };
  const sizes = new Map(
    measured.flatMap((volume) => volume.copies.map((copy) => [sizeKey(copy, volume), copy.bytes])),
  );
  return (
    <>
      <PageHeader title="Volumes" />
      <RelatedProblems matches={({ code }) => code.startsWith("volume_")} />
      <Loaded resource={volumes}>
        {({ items }) => (
          <Sliced items={items}>
            {(rows) => (
              <Table
                label="Volumes"
                rows={rows}
                empty="No volumes."
                columns={{
                  Name: (volume) => (
                    <span class="inline wrap">
                      {format.qualifiedName(volume)}
                      {volume.cache && <Badge state="cache" />}
                      {volume.anonymous && <Badge state="anonymous" />}
                      {volume.conflict && <Badge state="conflict" />}
                    </span>
                  ),
                  Copies: perCopy(({ node, moving_to }) => (
                    <span class="inline">
                      <a href={href(["nodes", node])}>{node}</a>
                      {moving_to && <Badge state={`moving to ${moving_to}`} tone="warn" />}
                    </span>
                  )),
                  State: perCopy((copy, { replaced_by }) =>
                    replaced_by && copy.state === "diverged" ? (
                      <Badge state="outdated" />
                    ) : (
                      <CopyState copy={copy} />
                    ),
                  ),
                  Size: perCopy((copy, volume) => {
                    const bytes = sizes.get(sizeKey(copy, volume));
                    return bytes == null ? "–" : format.bytes(bytes);
                  }),
                  "Used by": (volume) => <JobLinks names={volume.used_by} />,
                  ...(backups?.configured && { "Last good backup": lastBackup }),
                  Details: (volume) => <Details volume={volume} />,
                }}
              />
            )}
          </Sliced>
        )}
      </Loaded>
    </>
  );
}
