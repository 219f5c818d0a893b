// The list of jobs, grouped by Compose project.

import { Fragment } from "preact";
import { projectOf, SERVICE_LABEL } from "../api/projects";
import { useHasRole } from "../api/session";
import type { Job } from "../api/types";
import { Empty } from "../components/feedback";
import { PageHeader } from "../components/layout";
import { NodeLinks } from "../components/node-links";
import { Paged } from "../components/paged";
import { ProjectLink } from "../components/project-facts";
import { Table } from "../components/table";
import * as format from "../format";
import { href, updateQuery, useRoute } from "../router";
import { describePorts } from "./job/spec";
import { codeLines, JobBadges, progressText } from "./job/summary";

/** The job's page lists the images and ports beyond these. */
const LINES_MAX = 3;

/** Jobs outside a project come first, under the empty name. */
function byProject(jobs: Job[]): [string, Job[]][] {
  const groups = new Map<string, Job[]>();
  for (const job of jobs) {
    const project = projectOf(job);
    const name = project ? format.qualifiedName(project) : "";
    groups.set(name, [...(groups.get(name) ?? []), job]);
  }
  return [...groups].sort(([a], [b]) => a.localeCompare(b));
}

function JobName({ job }: { job: Job }) {
  const service = job.labels?.[SERVICE_LABEL];
  return (
    <span class="inline">
      <a href={href(["jobs", job.id])}>{format.qualifiedName(job)}</a>
      {service && !job.name.endsWith(service) && <span class="muted">{service}</span>}
    </span>
  );
}

function Lines({ texts }: { texts: string[] }) {
  if (texts.length === 0) return null;
  const hidden = texts.length - LINES_MAX;
  return (
    <div>
      {codeLines(texts.slice(0, LINES_MAX))}
      {hidden > 0 && <span class="muted">{format.number(hidden)} more</span>}
    </div>
  );
}

function JobTable({ project, jobs }: { project: string; jobs: Job[] }) {
  return (
    <div class="jobs">
      <Table
        label={project ? `Project ${project}` : "Jobs"}
        rows={jobs}
        rowKey={(job) => job.id}
        columns={{
          Name: (job) => <JobName job={job} />,
          State: (job) => <JobBadges job={job} />,
          Tasks: progressText,
          Image: ({ outline }) => outline && <Lines texts={outline.images} />,
          Ports: ({ outline }) => outline && <Lines texts={describePorts(outline)} />,
          Nodes: ({ outline }) => outline && <NodeLinks names={outline.nodes} />,
          Submitted: (job) => format.ago(job.submitted),
        }}
      />
    </div>
  );
}

function ProjectHeading({ jobs: [first] }: { jobs: Job[] }) {
  const project = first && projectOf(first);
  if (!project) return null;
  return (
    <h2>
      Project <ProjectLink project={project} />
    </h2>
  );
}

export function JobsPage() {
  const { query } = useRoute();
  const canDeploy = useHasRole("deployer");
  const [search, all] = [query.get("search") ?? "", query.has("all")];
  return (
    <>
      <PageHeader title="Jobs">
        {canDeploy && (
          <a class="button primary" href={href(["deploy"])}>
            Deploy
          </a>
        )}
      </PageHeader>
      <div class="toolbar">
        <input
          type="search"
          aria-label="Filter by name"
          placeholder="Filter by name"
          value={search}
          onInput={(event) => updateQuery({ search: event.currentTarget.value, offset: 0 })}
        />
        <label class="check">
          <input
            type="checkbox"
            checked={all}
            onChange={(event) => updateQuery({ all: event.currentTarget.checked, offset: 0 })}
          />
          Include older finished jobs
        </label>
      </div>
      <Paged<Job> path={["jobs"]} query={{ all, search }}>
        {(jobs) =>
          jobs.length === 0 ? (
            <Empty>{search ? "No jobs match." : "No jobs."}</Empty>
          ) : (
            byProject(jobs).map(([name, members]) => (
              <Fragment key={name}>
                <ProjectHeading jobs={members} />
                <JobTable project={name} jobs={members} />
              </Fragment>
            ))
          )
        }
      </Paged>
    </>
  );
}
