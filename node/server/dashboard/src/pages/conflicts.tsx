// Jobs and other objects that were changed concurrently, for example on both sides of a partition.

import type { Conflict } from "../api/types";
import { Badge } from "../components/badge";
import { PageHeader } from "../components/layout";
import { Paged } from "../components/paged";
import { Table } from "../components/table";
import * as format from "../format";
import { href } from "../router";

/** Other objects are named with their kind, as in `secret db-password`. */
function isJob(side: Conflict): boolean {
  return !side.job_name.includes(" ");
}

export function ConflictsPage() {
  return (
    <>
      <PageHeader title="Conflicts" />
      <p class="muted">
        When a job, secret or config is changed on both sides of a partition, all nodes choose the
        same version. The next change to it resolves the conflict.
      </p>
      <Paged<Conflict> path={["conflicts"]}>
        {(rows) => (
          <Table
            label="Conflicts"
            rows={rows}
            empty="No conflicts."
            columns={{
              Name: (side) =>
                isJob(side) ? (
                  <a href={href(["jobs", side.job])}>{side.job_name}</a>
                ) : (
                  side.job_name
                ),
              Version: (side) =>
                side.counts ? (
                  <Badge state="in effect" tone="good" />
                ) : (
                  <Badge state="overridden" tone="warn" />
                ),
              "Accepted by": (side) => side.by ?? "unknown",
              Differences: (side) =>
                Object.entries(side.says).map(([field, value]) => (
                  <div key={field} class="wrap">
                    <code>
                      {field} = {format.value(value)}
                    </code>
                  </div>
                )),
            }}
          />
        )}
      </Paged>
    </>
  );
}
