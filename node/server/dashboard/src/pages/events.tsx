// The live event feed of the node that serves the dashboard, newest first.

import { usePoll } from "../api/poll";
import { type Collector, useStream } from "../api/stream";
import type { ClusterEvent, ClusterNode, Job, Page } from "../api/types";
import { Loaded } from "../components/feedback";
import { PageHeader } from "../components/layout";
import { Sliced } from "../components/paged";
import { Table } from "../components/table";
import * as format from "../format";
import { href, updateQuery, useRoute } from "../router";
import { describeEvent, type EventRow } from "./event-text";

const EVENTS_MAX = 1000;
const NAMES_POLL_MS = 15_000;
const JOB_NAMES_MAX = 500;

function createCollector(): Collector<ClusterEvent[]> {
  const events: ClusterEvent[] = [];
  return {
    add(line) {
      if (line.startsWith("data:")) events.push(JSON.parse(line.slice("data:".length)));
      if (events.length > EVENTS_MAX) events.shift();
    },
    snapshot: () => events.toReversed(),
  };
}

/** Events refer to jobs and nodes by id. */
function useNames(events: ClusterEvent[]): Map<string, string> {
  const nodes = usePoll<Page<ClusterNode>>("/nodes?all=true", NAMES_POLL_MS);
  const jobs = usePoll<Page<Job>>(`/jobs?limit=${JOB_NAMES_MAX}`, NAMES_POLL_MS);
  const names = new Map<string, string>();
  for (const { job, node, name } of events) {
    if (name) names.set(job ?? node ?? "", name);
  }
  for (const node of nodes.data?.items ?? []) names.set(node.id, node.name);
  for (const job of jobs.data?.items ?? []) names.set(job.id, format.qualifiedName(job));
  return names;
}

function matches({ kind, subject, node, actor, details }: EventRow, search: string): boolean {
  return [kind, subject, node, actor, details]
    .join(" ")
    .toLowerCase()
    .includes(search.toLowerCase());
}

export function EventsPage() {
  const search = useRoute().query.get("search") ?? "";
  const events = useStream("/events?follow=true", createCollector, "endless");
  const names = useNames(events.data ?? []);
  return (
    <>
      <PageHeader title="Events" />
      <div class="toolbar">
        <input
          type="search"
          aria-label="Filter events"
          placeholder="Filter events"
          value={search}
          onInput={(event) => updateQuery({ search: event.currentTarget.value, offset: 0 })}
        />
        <span class="muted">The actor is known for requests that this node served.</span>
      </div>
      <Loaded resource={events}>
        {(all) => (
          <Sliced
            items={all.map((it) => describeEvent(it, names)).filter((it) => matches(it, search))}
          >
            {(rows) => (
              <Table
                label="Events"
                rows={rows}
                rowKey={(row) => row.key}
                empty={search ? "No events match." : "No events."}
                columns={{
                  Time: (row) => row.time && format.clock(row.time),
                  Event: (row) => row.kind,
                  Subject: ({ job, subject }) =>
                    job ? <a href={href(["jobs", job])}>{subject}</a> : subject,
                  Node: (row) => row.node,
                  Actor: (row) => row.actor,
                  Details: (row) => <div class="wrap muted">{row.details}</div>,
                }}
              />
            )}
          </Sliced>
        )}
      </Loaded>
    </>
  );
}
