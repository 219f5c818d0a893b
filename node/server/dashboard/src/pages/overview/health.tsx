// The cluster's health and problems, and what this node cannot see.

import { type Resource, usePoll } from "../../api/poll";
import { useNamespace } from "../../api/session";
import type { Page, Problem, Status } from "../../api/types";
import { Loaded, Warning } from "../../components/feedback";
import { groupProblems, ProblemList, SEVERITY_TONES } from "../../components/problems";
import * as format from "../../format";

const NAMED_NODES_MAX = 10;

const TONES = { ...SEVERITY_TONES, healthy: "good", unknown: "neutral" } as const;

function stateOf({ data, error }: Resource<Page<Problem>>): keyof typeof TONES {
  if (!data || error) return "unknown";
  // The agent lists critical problems first.
  return data.items[0]?.severity ?? "healthy";
}

export function Health({ status }: { status?: Status }) {
  const problems = usePoll<Page<Problem>>("/problems");
  const namespace = useNamespace();
  const state = stateOf(problems);
  const total = groupProblems(problems.data?.items ?? []).length;
  const found = total ? format.count(total, "problem") : "no problems";
  const facts = [
    state !== "unknown" && (namespace ? `${found} in ${namespace}` : found),
    status &&
      `${format.number(status.view.heard)} of ${format.count(status.view.known, "node")} reachable`,
    status && format.count(status.jobs_live, "active job"),
    status && `${format.count(status.tasks_running, "task")} running`,
  ];
  return (
    <>
      {(problems.data || problems.error) && (
        <p class={`health notice ${TONES[state]}`} data-testid="health" data-state={state}>
          <strong>{state}</strong>
          <span>{facts.filter(Boolean).join(" · ")}</span>
        </p>
      )}
      <Loaded resource={problems}>{({ items }) => <ProblemList problems={items} />}</Loaded>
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
