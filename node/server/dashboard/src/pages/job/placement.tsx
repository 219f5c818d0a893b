// Who bid what for a job, and why its tasks are pending.

import { usePoll } from "../../api/poll";
import type { Job, Why } from "../../api/types";
import { Badge } from "../../components/badge";
import { Empty, Loaded, Warning } from "../../components/feedback";
import { Sliced } from "../../components/paged";
import { Table } from "../../components/table";
import * as format from "../../format";
import { url } from "../../router";

/** Each request asks every member. */
const WHY_POLL_MS = 10_000;

function Pending({ why }: { why: Why }) {
  const pending = why.tasks.filter((task) => task.state === "pending");
  if (pending.length === 0) return null;
  const reasons = new Set(pending.map((task) => task.detail).filter(Boolean));
  return (
    <Warning>
      <strong>{format.count(pending.length, "task")} pending</strong>
      {[...reasons].map((reason) => (
        <p key={reason}>{reason}</p>
      ))}
    </Warning>
  );
}

function Auction({ placed: { by, names, round } }: { placed: NonNullable<Why["placed"]> }) {
  const rows: (Partial<(typeof round.bids)[number]> & { node: string; reason?: string })[] = [
    ...round.bids.toSorted((a, b) => a.price - b.price),
    ...round.declines.map(([node, reason]) => ({ node, reason })),
  ];
  const nameOf = (id: string) => names[id] ?? id.slice(0, 12);
  return (
    <>
      <p class="muted">
        {nameOf(by)} asked {format.count(round.asked, "node")} {format.ago(round.at)}. Lower prices
        win.
      </p>
      <Table
        label="Bids"
        rows={rows}
        columns={{
          Node: (row) => nameOf(row.node),
          Result: ({ won, reason }) =>
            won ? (
              <Badge state="won" tone="good" />
            ) : (
              <Badge state={reason ? "declined" : "outbid"} />
            ),
          Price: (row) => row.price,
          "Tasks offered": (row) => row.offered,
          "Tasks won": (row) => row.won,
          Reason: (row) => <div class="wrap">{row.reason}</div>,
        }}
      />
    </>
  );
}

function Candidates({ why }: { why: Why }) {
  const rows = [
    ...why.opinions.map((it) => ({ ...it, answer: it.would_bid ? "would bid" : "declines" })),
    ...why.unknown.map(([name, reason]) => ({
      name,
      reason,
      would_bid: false,
      answer: "no answer",
    })),
  ].sort((a, b) => a.name.localeCompare(b.name));
  return (
    <Sliced items={rows}>
      {(shown) => (
        <Table
          label="Candidates"
          rows={shown}
          empty="No node answered."
          columns={{
            Node: (row) => row.name,
            Answer: (row) => <Badge state={row.answer} tone={row.would_bid ? "good" : "warn"} />,
            Reason: (row) => <div class="wrap">{row.reason}</div>,
          }}
        />
      )}
    </Sliced>
  );
}

export function PlacementTab({ job }: { job: Job }) {
  const why = usePoll<Why>(url(["jobs", job.id, "why"]), WHY_POLL_MS);
  return (
    <Loaded resource={why}>
      {(why) => (
        <>
          <Pending why={why} />
          <h2>
            Capacity for another task <span class="muted">needs {format.resources(why.asks)}</span>
          </h2>
          <Candidates why={why} />
          <h2>Last auction</h2>
          {why.placed ? (
            <Auction placed={why.placed} />
          ) : (
            <Empty>No auction has placed a task.</Empty>
          )}
        </>
      )}
    </Loaded>
  );
}
