// Volumes with their home nodes and sizes.

import type { ComponentChildren } from "preact";
import { usePoll } from "../api/poll";
import type { Page, Volume, VolumeCopy } from "../api/types";
import { Badge } from "../components/badge";
import { Loaded } from "../components/feedback";
import { JobLinks } from "../components/job-links";
import { PageHeader } from "../components/layout";
import { Sliced } from "../components/paged";
import { Table } from "../components/table";
import * as format from "../format";

/** Measuring sizes reads every volume's directory tree. */
const VOLUMES_POLL_MS = 30_000;

const perCopy = (render: (copy: VolumeCopy) => ComponentChildren) => (volume: Volume) =>
  volume.copies.map((copy) => (
    <div class="copy" key={`${copy.node}/${copy.id}`}>
      {render(copy)}
    </div>
  ));

export function VolumesPage() {
  const volumes = usePoll<Page<Volume>>("/volumes?sizes=true", VOLUMES_POLL_MS);
  return (
    <>
      <PageHeader title="Volumes" />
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
                    <span class="inline">
                      {format.qualifiedName(volume)}
                      {volume.cache && <Badge state="cache" />}
                      {volume.anonymous && <Badge state="anonymous" />}
                      {volume.conflict && <Badge state="conflict" />}
                    </span>
                  ),
                  Home: perCopy(({ node, moving_to }) =>
                    moving_to ? `${node} → ${moving_to}` : node,
                  ),
                  State: perCopy(({ reachable, mirror, state }) => (
                    <Badge state={reachable ? (mirror?.state ?? state) : "unreachable"} />
                  )),
                  Size: perCopy(({ bytes }) => (bytes === null ? "unknown" : format.bytes(bytes))),
                  "Used by": (volume) => <JobLinks names={volume.used_by} />,
                }}
              />
            )}
          </Sliced>
        )}
      </Loaded>
    </>
  );
}
