// Whether a project or a deployment survives the loss of a node.

import type { Project } from "../api/project-types";
import type { Verdict } from "../api/types";
import { Badge, type Tone } from "./badge";
import { withCode } from "./feedback";

/** A negative verdict is a warning only if the user asked for failover. */
function toneOf({ survives, pending }: Verdict, copies: number | null = 1): Tone {
  if (survives) return "good";
  return (copies ?? 1) > 1 && !pending ? "warn" : "neutral";
}

/** What does not work cannot be shown as surviving in green. */
function projectTone(verdict: Verdict, { copies, status }: Project): Tone {
  const tone = toneOf(verdict, copies);
  return tone === "good" && status.health !== "healthy" ? "neutral" : tone;
}

/** A project that is down has nothing left to survive. */
function verdictOf({ verdict, status }: Project): Verdict | null {
  return verdict?.survives && status.health === "down" ? null : verdict;
}

function Line({ subject, verdict, tone }: { subject: string; verdict: Verdict; tone: Tone }) {
  return (
    <p class={`notice ${tone}`} data-testid="verdict" data-survives={verdict.survives}>
      {subject} {withCode(verdict.text)}
    </p>
  );
}

export function PlanVerdict({ verdict, copies }: { verdict?: Verdict; copies?: number }) {
  if (!verdict) return null;
  return <Line subject="This deployment" verdict={verdict} tone={toneOf(verdict, copies)} />;
}

export function ProjectVerdict({ project }: { project: Project }) {
  const [{ name }, verdict] = [project, verdictOf(project)];
  return verdict && <Line subject={name} verdict={verdict} tone={projectTone(verdict, project)} />;
}

export function VerdictBadge({ project }: { project: Project }) {
  const verdict = verdictOf(project);
  if (!verdict) return null;
  const negative = verdict.pending ? "not yet protected" : "does not survive";
  return (
    <span title={verdict.text}>
      <Badge
        state={verdict.survives ? "survives" : negative}
        tone={projectTone(verdict, project)}
      />
    </span>
  );
}
