// What a deployment would do, or did, with one job.

import type { Job, JobReport } from "../../api/types";
import { Badge, type Tone } from "../../components/badge";
import { ErrorBox, Warning } from "../../components/feedback";
import { Table } from "../../components/table";
import { warningsOf } from "../../components/toast";
import * as format from "../../format";
import { href } from "../../router";
import { JobBadges } from "../job/summary";

const OUTCOMES: Record<JobReport["done"] & string, { diff: string; apply: string; tone: Tone }> = {
  started: { diff: "will start", apply: "submitted", tone: "neutral" },
  updated: { diff: "will update", apply: "updated", tone: "neutral" },
  unchanged: { diff: "unchanged", apply: "unchanged", tone: "neutral" },
  failed: { diff: "failed", apply: "failed", tone: "bad" },
};

function Forecast({ forecast }: { forecast: NonNullable<JobReport["forecast"]> }) {
  const places = Object.entries(forecast.places).map(([node, tasks]) => `${tasks} on ${node}`);
  return (
    <>
      {places.length > 0 && <p>New tasks: {places.join(", ")}.</p>}
      {forecast.open > 0 && (
        <Warning>
          <strong>{format.count(forecast.open, "task")} would stay pending</strong>
          {forecast.declines.map(([node, reason]) => (
            <p key={node}>
              {node}: {reason}
            </p>
          ))}
        </Warning>
      )}
    </>
  );
}

interface ReportProps {
  report: JobReport;
  step: "diff" | "apply";
  /** The job as it is now. */
  job?: Job;
}

export function ReportCard({ report, step, job }: ReportProps) {
  const outcome = report.done && OUTCOMES[report.done];
  const setting = (value: unknown) =>
    value === null ? (
      <span class="muted">not set</span>
    ) : (
      <code class="wrap">{format.value(value)}</code>
    );
  return (
    <article class="card" aria-label={report.name} data-outcome={report.done ?? "refused"}>
      <header>
        <h3>{report.job ? <a href={href(["jobs", report.job])}>{report.name}</a> : report.name}</h3>
        <Badge state={outcome?.[step] ?? "refused"} tone={outcome?.tone ?? "bad"} />
        {job && <JobBadges job={job} />}
      </header>
      {report.error && <ErrorBox failure={report.error} />}
      {report.blocked_by && <p>It depends on {report.blocked_by}, which was refused.</p>}
      {report.done === "failed" && (
        <p>This job already ran and failed. Open it to start it again.</p>
      )}
      {report.done === "unchanged" && step === "diff" && (
        <p class="muted">The plan does not check for a newer image.</p>
      )}
      <Table
        label={`Changes to ${report.name}`}
        rows={report.changes}
        columns={{
          Field: (it) => it.field,
          From: (it) => setting(it.from),
          To: (it) => setting(it.to),
        }}
      />
      {report.forecast && <Forecast forecast={report.forecast} />}
      {report.accepted && warningsOf(report.accepted).map((it) => <Warning key={it}>{it}</Warning>)}
    </article>
  );
}
