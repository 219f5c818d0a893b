// The list of jobs, grouped by Compose project.

import { Fragment } from "preact";
import { usePoll } from "../api/poll";
import { useHasRole, useNamespace } from "../api/session";
import type { Job, ProjectSummary } from "../api/types";
import { Empty } from "../components/feedback";
import { PageHeader } from "../components/layout";
import { NodeLinks } from "../components/node-links";
import { Paged } from "../components/paged";
import { Table } from "../components/table";
import { VerdictLine } from "../components/verdict";
import * as format from "../format";
import { href, updateQuery, useRoute } from "../router";
import { describePorts } from "./job/spec";
import { codeLines, JobBadges, progressText } from "./job/summary";
import { PROJECT_LABEL, ProjectActions, ProjectLink, projectOf } from "./project";

const SERVICE_LABEL = "com.docker.compose.service";
/** Each request makes the agent evaluate the loss of every node. */
const VERDICT_POLL_MS = 10_000;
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

function ProjectHeading({ jobs: [first], all }: { jobs: Job[]; all: boolean }) {
  const project = first && projectOf(first);
  if (!project) return null;
  return (
    <h2>
      Project <ProjectLink project={project} query={{ all }} />
    </h2>
  );
}

function ProjectVerdict({ name, projects }: { name: string; projects?: ProjectSummary[] }) {
  const summary = projects?.find((project) => format.qualifiedName(project) === name);
  const wantsFailover = (summary?.copies ?? 1) > 1;
  return <VerdictLine subject={name} verdict={summary?.verdict} wantsFailover={wantsFailover} />;
}

export function JobsPage() {
  const { query } = useRoute();
  const canDeploy = useHasRole("deployer");
  const ownNamespace = useNamespace() ?? "default";
  const [search, name] = [query.get("search") ?? "", query.get("project")];
  const project = name ? { name, namespace: query.get("namespace") ?? ownNamespace } : undefined;
  const all = query.has("all");
  const labels = project && `${PROJECT_LABEL}=${project.name}`;
  const projects = usePoll<{ items: ProjectSummary[] }>("/projects", VERDICT_POLL_MS).data?.items;
  // Projects in different namespaces can have the same name.
  const groupsOf = (jobs: Job[]) =>
    byProject(jobs.filter((job) => !project || job.namespace === project.namespace));
  return (
    <>
      <PageHeader title={project ? `Project ${format.qualifiedName(project)}` : "Jobs"}>
        {canDeploy && project && <ProjectActions project={project} />}
        {canDeploy && !project && (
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
      <Paged<Job> path={["jobs"]} query={{ all, search, labels }}>
        {(jobs) =>
          groupsOf(jobs).length === 0 ? (
            <Empty>{search || project ? "No jobs match." : "No jobs."}</Empty>
          ) : (
            groupsOf(jobs).map(([name, members]) => (
              <Fragment key={name}>
                {!project && <ProjectHeading jobs={members} all={all} />}
                <ProjectVerdict name={name} projects={projects} />
                <JobTable project={name} jobs={members} />
              </Fragment>
            ))
          )
        }
      </Paged>
    </>
  );
}
