// What the loss of one node would do.

import type { JobImpact, NodeImpact } from "../api/types";
import * as format from "../format";
import { href } from "../router";
import { Badge } from "./badge";
import { withCode } from "./feedback";

/** Each request asks every member, and evaluates the loss of each. */
export const IMPACT_POLL_MS = 10_000;
const EXPANDED_MAX = 5;

function JobLine({ job }: { job: JobImpact }) {
  const name = format.qualifiedName(job);
  return (
    <li data-outcome={job.outcome}>
      <a href={href(["jobs", name])}>{name}</a> {job.outcome}
      {job.to && ` to ${job.to}`}
      {job.reason && <>: {withCode(job.reason)}</>}
      {job.fix && <div class="muted">Fix: {withCode(job.fix)}</div>}
    </li>
  );
}

function JobLines({ jobs }: { jobs: JobImpact[] }) {
  return (
    <ul class="impacts">
      {jobs.map((job) => (
        <JobLine key={format.qualifiedName(job)} job={job} />
      ))}
    </ul>
  );
}

export function ImpactCard({ impact: { node, jobs, data } }: { impact: NodeImpact }) {
  const stopped = jobs.filter((job) => job.outcome === "stops");
  const lacking = jobs.filter((job) => job.outcome === "moves" && job.reason);
  const shown = [...stopped, ...lacking].slice(0, EXPANDED_MAX);
  const others = [...new Set([...stopped, ...jobs])].filter((job) => !shown.includes(job));
  const isHarmless = stopped.length + lacking.length + data.length === 0;
  return (
    <article class="card" aria-label={`Loss of ${node}`}>
      <header>
        <h3>
          <a href={href(["nodes", node])}>{node}</a>
        </h3>
        {isHarmless && <Badge state="nothing stops" tone="good" />}
        {stopped.length > 0 && (
          <Badge state={`stops ${format.count(stopped.length, "job")}`} tone="warn" />
        )}
        {data.length > 0 && <Badge state="has the only copy of data" tone="warn" />}
      </header>
      {shown.length > 0 && <JobLines jobs={shown} />}
      {others.length > 0 && (
        <details>
          <summary>{format.count(others.length, shown.length > 0 ? "other job" : "job")}</summary>
          <JobLines jobs={others} />
        </details>
      )}
      {data.length > 0 && (
        <details open={data.length <= EXPANDED_MAX}>
          <summary>Data that only this node has ({format.number(data.length)})</summary>
          <ul class="impacts">
            {data.map((item) => (
              <li key={`${item.namespace}/${item.name}`}>
                <code>{item.kind === "path" ? item.name : format.qualifiedName(item)}</code>:{" "}
                {item.backup ? `last backup ${format.ago(item.backup)}` : "no backup"}
              </li>
            ))}
          </ul>
        </details>
      )}
    </article>
  );
}
