// The facts of a project that both its row and its page show.

import { useContext } from "preact/hooks";
import type { Project, ProjectName, ProjectStatus, Source } from "../api/project-types";
import { concerns, projectHref } from "../api/projects";
import { StatusContext } from "../api/session";
import * as format from "../format";
import { Badge } from "./badge";
import { SEVERITY_TONES } from "./problems";

export function ProjectLink({ project }: { project: ProjectName }) {
  return <a href={projectHref(project)}>{format.qualifiedName(project)}</a>;
}

/** Services that work are not shown in green while the project has a problem. */
export function HealthBadges({ project }: { project: Project }) {
  const all = useContext(StatusContext).data?.problems ?? [];
  const problems = all.filter((problem) => concerns(problem, project));
  const [worst] = problems;
  const { health } = project.status;
  return (
    <span class="inline" data-testid="project-health" data-health={health}>
      <Badge
        state={health.replace("-", " ")}
        tone={worst && health === "healthy" ? "neutral" : undefined}
      />
      {worst && (
        <Badge
          state={format.count(problems.length, "problem")}
          tone={SEVERITY_TONES[worst.severity]}
        />
      )}
    </span>
  );
}

export function ApplicationLinks({ links }: { links: string[] }) {
  return links.map((link) => (
    <div key={link}>
      <a href={link} target="_blank" rel="noreferrer">
        {link.replace(/^http:\/\/|\/$/g, "")}
      </a>
    </div>
  ));
}

export function backupText({ has_data, backup }: ProjectStatus): string {
  if (!has_data) return "no data";
  return backup ? format.ago(backup) : "none";
}

export function sourceText(source: Source): string {
  switch (source.kind) {
    case "checkout":
      return source.directory + (source.commit ? ` at ${source.commit.slice(0, 8)}` : "");
    case "git":
      return source.url + (source.commit && ` at ${source.commit.slice(0, 8)}`);
    case "rollback":
      return `a rollback to ${source.to}`;
    case "guard":
      return `an automatic rollback to ${source.to}`;
    case "api":
      return "the dashboard or API";
    case "images":
      return "new images";
    case "commands":
      return "job commands";
    case "docker-compose":
      return "Docker Compose";
    case "existing":
      return "the existing jobs";
  }
}

export function ChangeList({ changes }: { changes: string[] }) {
  return (
    <ul class="changes" aria-label="Changes">
      {changes.map((change, index) => (
        <li key={index}>{change.replace(" -> ", " → ")}</li>
      ))}
    </ul>
  );
}
