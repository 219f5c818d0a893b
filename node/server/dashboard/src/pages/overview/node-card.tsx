// One node with its usage, its reservations and its tasks.

import type { ClusterNode, HostUsage, Task } from "../../api/types";
import { Badge, toneOf } from "../../components/badge";
import { NodeResources } from "../../components/host-usage";
import { isUnreachable } from "../../components/node-links";
import { taskHref, taskKey, taskState } from "../../components/task-table";
import * as format from "../../format";
import { href } from "../../router";

const TILES_MAX = 18;

export function NodeBadges({ node }: { node: ClusterNode }) {
  return (
    <span class="inline node-badges">
      <Badge state={node.state === "silent" ? "unreachable" : node.state} />
      {node.cordoned && <Badge state={node.draining ? "draining" : "cordoned"} />}
      {node.details?.conditions?.map((condition) => (
        <Badge key={condition} state={condition} tone="warn" />
      ))}
      {node.old_daemons?.map((daemon) => (
        <Badge key={daemon} state={`old ${daemon} daemon`} tone="warn" />
      ))}
    </span>
  );
}

interface NodeCardProps {
  node: ClusterNode;
  usage?: HostUsage;
  tasks: Task[];
}

export function NodeCard({ node, usage, tasks }: NodeCardProps) {
  const tiles = tasks.slice(0, TILES_MAX);
  const hidden = node.tasks - tiles.length;
  const link = href(["nodes", node.id]);
  return (
    <article
      class={`card node ${isUnreachable(node) ? "bad" : toneOf(node.state)}`}
      aria-label={node.name}
    >
      <header>
        <h3>
          <a href={link}>{node.name}</a> {node.me && <span class="muted">this node</span>}
        </h3>
        <NodeBadges node={node} />
      </header>
      <NodeResources node={node} usage={usage} />
      <ul class="tiles" aria-label={`Tasks on ${node.name}`}>
        {tiles.map((task) => {
          const state = taskState(task);
          return (
            <li key={taskKey(task)}>
              <a class={toneOf(state)} href={taskHref(task, "logs")} data-state={state}>
                {task.task}
                {state !== "running" && ` (${state})`}
              </a>
            </li>
          );
        })}
        {hidden > 0 && (
          <li>
            <a class="neutral" href={link}>
              {format.count(hidden, tiles.length > 0 ? "more task" : "task")}
            </a>
          </li>
        )}
        {hidden <= 0 && tiles.length === 0 && <li class="muted">No tasks</li>}
      </ul>
    </article>
  );
}
