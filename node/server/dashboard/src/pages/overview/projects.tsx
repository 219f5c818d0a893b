// Every project in one row. Those that do not work come first.

import type { Resource } from "../../api/poll";
import type { Project } from "../../api/project-types";
import { projectHref } from "../../api/projects";
import type { Page } from "../../api/types";
import { Badge } from "../../components/badge";
import { Loaded } from "../../components/feedback";
import {
  ApplicationLinks,
  backupText,
  HealthBadges,
  ProjectLink,
} from "../../components/project-facts";
import { Table } from "../../components/table";
import { VerdictBadge } from "../../components/verdict";
import * as format from "../../format";

/** The project's page has the others. */
const LINKS_MAX = 2;

function urgency({ status: { health } }: Project): number {
  return ["degraded", "down"].indexOf(health);
}

function HealthCell({ project }: { project: Project }) {
  const { reason } = project.status;
  return (
    <>
      <HealthBadges project={project} />
      {reason && <p class="wrap muted">{reason}</p>}
    </>
  );
}

function RevisionCell({ project }: { project: Project }) {
  const { current } = project.status;
  if (!current) return "none";
  return (
    <span class="inline">
      <a href={projectHref(project, "history")} aria-label={`Revision ${current.number}`}>
        {current.number}
      </a>
      <span class="muted">{format.ago(current.time)}</span>
      {current.state === "failed" && <Badge state="failed" />}
    </span>
  );
}

function LinksCell({ project }: { project: Project }) {
  const { links } = project.status;
  const hidden = links.length - LINKS_MAX;
  return (
    <>
      <ApplicationLinks links={links.slice(0, LINKS_MAX)} />
      {hidden > 0 && <a href={projectHref(project)}>{format.number(hidden)} more</a>}
    </>
  );
}

export function Projects({ projects }: { projects: Resource<Page<Project>> }) {
  return (
    <>
      <h2>Projects</h2>
      <Loaded resource={projects}>
        {({ items }) => (
          <Table
            label="Projects"
            rows={items.toSorted((one, other) => urgency(other) - urgency(one))}
            rowKey={format.qualifiedName}
            empty="No Compose projects."
            columns={{
              Project: (project) => <ProjectLink project={project} />,
              Health: (project) => <HealthCell project={project} />,
              "Loss of a node": (project) => <VerdictBadge project={project} />,
              Revision: (project) => <RevisionCell project={project} />,
              "Last backup": ({ status }) => backupText(status),
              Application: (project) => <LinksCell project={project} />,
            }}
          />
        )}
      </Loaded>
    </>
  );
}
