// The cluster's health and problems, and what this node cannot see.

import type { Resource } from "../../api/poll";
import type { Project } from "../../api/project-types";
import { useNamespace } from "../../api/session";
import type { Page, Status } from "../../api/types";
import { Loaded, Warning } from "../../components/feedback";
import { isStale } from "../../components/freshness";
import { groupProblems, ProblemList, SEVERITY_TONES } from "../../components/problems";
import * as format from "../../format";
import { useStore } from "../../store";

const NAMED_NODES_MAX = 10;

const TONES = { ...SEVERITY_TONES, healthy: "good", changing: "neutral", unknown: "neutral" };

/** A problem is listed only after a delay. Nodes and projects tell at once. */
function stateOf({ problems, view }: Status, projects: Project[]): keyof typeof TONES {
  const has = (health: string) => projects.some(({ status }) => status.health === health);
  if (problems[0]?.severity === "critical" || has("down")) return "critical";
  if (problems.length > 0 || view.silent.length > 0 || has("degraded")) return "warning";
  return has("deploying") || has("starting") ? "changing" : "healthy";
}

function findingsOf({ problems }: Status, projects: Project[]): string[] {
  const total = groupProblems(problems).length;
  const ofProjects = ["down", "degraded", "deploying", "starting"].flatMap((health) => {
    const count = projects.filter(({ status }) => status.health === health).length;
    return count > 0 ? `${format.count(count, "project")} ${health}` : [];
  });
  return total > 0 ? [format.count(total, "problem"), ...ofProjects] : ofProjects;
}

interface HealthProps {
  status: Resource<Status>;
  projects: Resource<Page<Project>>;
}

export function Health({ status, projects }: HealthProps) {
  const namespace = useNamespace();
  const isKnown = !useStore(isStale) && !status.error && !projects.error;
  const [{ data }, all] = [status, projects.data?.items];
  const state = isKnown && data && all ? stateOf(data, all) : "unknown";
  const facts = [
    ...(state === "healthy" ? ["no problems"] : []),
    ...(state !== "unknown" && data && all ? findingsOf(data, all) : []),
    data &&
      `${format.number(data.view.heard)} of ${format.count(data.view.known, "node")} reachable`,
    data && format.count(data.jobs_live, "active job"),
    data &&
      `${format.count(data.tasks_running, "task")} running${namespace ? ` in ${namespace}` : ""}`,
  ];
  return (
    <>
      <p class={`health notice ${TONES[state]}`} data-testid="health" data-state={state}>
        <strong>{state}</strong>
        <span>{facts.filter(Boolean).join(" · ")}</span>
      </p>
      <Loaded resource={status}>{({ problems }) => <ProblemList problems={problems} />}</Loaded>
    </>
  );
}

export function PartitionNotice({ status: { view, removed } }: { status: Status }) {
  if (removed) {
    return (
      <Warning>
        <strong>
          {removed.by.name} removed {view.peer} from the cluster.
        </strong>
        <p>This node no longer receives updates.</p>
      </Warning>
    );
  }
  if (view.silent.length === 0) return null;
  const names = view.silent
    .slice(0, NAMED_NODES_MAX)
    .map(([name, seconds]) => `${name} (last heard ${format.duration(seconds * 1000)} ago)`);
  const more = view.silent.length - names.length;
  return (
    <div class="notice warn" data-testid="partition">
      <strong>
        {view.peer} cannot reach {names.join(", ")}
        {more > 0 && ` and ${format.count(more, "other node")}`}.
      </strong>
      <p>
        An unreachable node is down or behind a network partition. Changes made there since then are
        not shown.
      </p>
    </div>
  );
}
