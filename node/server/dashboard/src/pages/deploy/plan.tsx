// What a deployment would do, and what has become of the jobs of one that is no project.

import { usePoll } from "../../api/poll";
import type { ApplyReport, ProjectReport, Source } from "../../api/project-types";
import type { Job, Page } from "../../api/types";
import { ErrorBox, Warnings } from "../../components/feedback";
import { Sliced } from "../../components/paged";
import { ChangeList, ProjectLink, sourceText } from "../../components/project-facts";
import { PlanVerdict } from "../../components/verdict";
import { ReportCard } from "./job-report";

const NEXT_DEPLOYMENT: Partial<Record<Source["kind"], string>> = {
  git: "Its next commit replaces your changes. Commit them there, or stop following it first.",
  checkout:
    "Its files do not get your changes, and its next release replaces them. Builds, shipped files and the values of secrets stay as they are.",
};

export function OwnerNotice({ owner }: { owner: Source | null }) {
  if (!owner) return null;
  return (
    <div class="notice warn" data-testid="owner" data-kind={owner.kind}>
      <strong>This project is deployed from {sourceText(owner)}.</strong>
      <p>{NEXT_DEPLOYMENT[owner.kind] ?? "Its next deployment replaces your changes."}</p>
    </div>
  );
}

function ProjectPlan({ project }: { project: ProjectReport }) {
  const { parent, removed, changes, refusal } = project;
  if (refusal) return <ErrorBox failure={refusal} />;
  return (
    <div class="card" data-testid="project-plan">
      {parent === 0 ? (
        <p>Creates the project {project.name}.</p>
      ) : (
        <p>
          Replaces revision {parent} of <ProjectLink project={project} />.
        </p>
      )}
      {changes.length > 0 && <ChangeList changes={changes} />}
      {removed.length > 0 && (
        <p class="notice warn" data-testid="removed">
          <strong>Stops and removes {removed.join(", ")}.</strong>
        </p>
      )}
    </div>
  );
}

interface PlanProps {
  report: ApplyReport;
  /** Whether the page already says who owns the project. */
  namesOwner: boolean;
}

export function Plan({ report: { items, warnings, verdict, project }, namesOwner }: PlanProps) {
  const isRefused = !!project?.refusal || items.some((job) => job.error);
  return (
    <section class="stack" aria-live="polite" data-testid="diff">
      <h2>Plan</h2>
      {project && !namesOwner && <OwnerNotice owner={project.owner} />}
      {project && <ProjectPlan project={project} />}
      <Warnings warnings={warnings} />
      {!isRefused && <PlanVerdict verdict={verdict} copies={project?.copies} />}
      {!project?.refusal && (
        <Sliced items={items}>
          {(shown) => shown.map((job) => <ReportCard key={job.name} report={job} step="diff" />)}
        </Sliced>
      )}
    </section>
  );
}

export function Result({ report: { items, warnings } }: { report: ApplyReport }) {
  const jobs = usePoll<Page<Job>>("/jobs").data?.items;
  return (
    <section class="stack" aria-live="polite" data-testid="apply">
      <h2>Result</h2>
      <Warnings warnings={warnings} />
      <Sliced items={items}>
        {(shown) =>
          shown.map((report) => (
            <ReportCard
              key={report.name}
              report={report}
              step="apply"
              job={jobs?.find(({ id }) => id === report.job)}
            />
          ))
        }
      </Sliced>
    </section>
  );
}
