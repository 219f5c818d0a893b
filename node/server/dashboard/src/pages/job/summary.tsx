// A job's state, replica counts and rollout progress.

import { projectOf, serviceOf } from "../../api/projects";
import type { Job, JobDetail } from "../../api/types";
import { Badge } from "../../components/badge";
import { Facts, Labels } from "../../components/layout";
import { Meter } from "../../components/meter";
import { ProjectLink } from "../../components/project-facts";
import * as format from "../../format";
import { imagesOf, portsOf } from "./spec";

export function isActive(job: Job): boolean {
  return job.state === "pending" || job.state === "running" || job.state === "scheduled";
}

/** A Compose service without `restart` is one only once it has ended. */
function isBatch(job: Job): boolean {
  return job.kind === "batch" && !(serviceOf(job) && isActive(job));
}

export function progressText(job: Job): string {
  if (job.schedule) return `cron ${job.schedule.cron}`;
  const [running, wanted] = [format.number(job.running), format.number(job.wanted)];
  if (!isBatch(job)) {
    const ready = job.ready ?? job.running;
    const text = `${format.number(ready)} of ${wanted} ready`;
    return ready === job.running ? text : `${text}, ${running} running`;
  }
  const parts = [
    `${format.number(job.succeeded)} of ${wanted} succeeded`,
    job.running > 0 && `${running} running`,
    job.failed > 0 && `${format.number(job.failed)} failed`,
  ];
  return parts.filter(Boolean).join(", ");
}

/** The API calls a crash loop `pending`, and a job whose replicas all fail their checks `running`. */
function displayState({ state, restarting, running, unhealthy }: Job): string {
  if (state === "pending" && restarting > 0) return "restarting";
  return state === "running" && unhealthy > 0 && unhealthy >= running ? "unhealthy" : state;
}

export function JobBadges({ job }: { job: Job }) {
  const state = displayState(job);
  return (
    <span class="inline">
      <Badge state={state} />
      {job.updating?.stuck ? (
        <Badge state="rollout stuck" tone="bad" />
      ) : (
        job.updating && <Badge state="updating" />
      )}
      {job.unhealthy > 0 && state !== "unhealthy" && (
        <Badge state={`${job.unhealthy} unhealthy`} tone="bad" />
      )}
    </span>
  );
}

export function codeLines(texts: string[]) {
  return (
    texts.length > 0 &&
    texts.map((text) => (
      <div key={text}>
        <code>{text}</code>
      </div>
    ))
  );
}

export function JobSummary({ job }: { job: JobDetail }) {
  const project = projectOf(job);
  const { updating } = job;
  return (
    <div class="card">
      <Facts
        facts={{
          Image: codeLines(imagesOf(job.spec)),
          Ports: codeLines(portsOf(job.spec)),
          Project: project && <ProjectLink project={project} />,
          Kind: serviceOf(job) && job.kind === "batch" ? "service without restart" : job.kind,
          Namespace: job.namespace,
          Owner: job.owner,
          Priority: job.priority,
          Submitted: format.ago(job.submitted),
          Schedule: job.schedule?.cron,
          "Next run": job.next_run && `in ${format.duration(job.next_run - Date.now())}`,
          ID: <code>{job.id.slice(0, 12)}</code>,
        }}
      />
      <Labels labels={job.labels} />
      {!job.schedule && (
        <Meter
          label={isBatch(job) ? "Tasks" : "Replicas"}
          value={isBatch(job) ? job.succeeded + job.failed : (job.ready ?? job.running)}
          max={job.wanted}
          text={progressText(job)}
          tone={job.failed > 0 ? "bad" : undefined}
        />
      )}
      {updating && (
        <div class="stack" data-testid="rollout">
          <Meter
            label={updating.held ? "Rollout (paused)" : "Rollout"}
            value={updating.updated}
            max={job.wanted}
            text={`${updating.updated} of ${job.wanted} updated`}
          />
          {updating.waits_for && <p class="muted">Waiting for {updating.waits_for}</p>}
        </div>
      )}
    </div>
  );
}
