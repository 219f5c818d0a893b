// The cluster's health in one line, and what this node cannot see.

import type { Status } from "../../api/types";
import { Warning } from "../../components/feedback";
import * as format from "../../format";

const NAMED_NODES_MAX = 10;

export function HealthLine({ status, isStale }: { status: Status; isStale: boolean }) {
  const { heard, known, silent } = status.view;
  const lost = new Set(silent.map(([name]) => name));
  const suspects = Object.keys(status.doubted ?? {}).filter((name) => !lost.has(name)).length;
  const isDegraded = heard < known || suspects > 0 || status.jobs_pending > 0 || !!status.removed;
  const [state, tone] = isStale
    ? ["unknown", "neutral"]
    : isDegraded
      ? ["degraded", "warn"]
      : ["healthy", "good"];
  const facts = [
    `${format.number(heard)} of ${format.count(known, "node")} reachable`,
    suspects > 0 && `${suspects} suspect`,
    format.count(status.jobs_live, "active job"),
    status.jobs_pending > 0 && `${format.number(status.jobs_pending)} pending`,
    `${format.count(status.tasks_running, "task")} running`,
  ];
  return (
    <p class={`health notice ${tone}`} data-testid="health" data-state={state}>
      <strong>{state}</strong>
      <span>{facts.filter(Boolean).join(" · ")}</span>
    </p>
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
