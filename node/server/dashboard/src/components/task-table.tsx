// A list of tasks, with links to their logs and terminals.

import { useHasRole } from "../api/session";
import type { Task } from "../api/types";
import * as format from "../format";
import { href } from "../router";
import { Badge } from "./badge";
import { Table } from "./table";

/** Identifies a task within its job: `GROUP.INDEX`. */
export function slotName({ slot }: Task): string {
  return `${slot.group}.${slot.index}`;
}

export function taskKey(task: Task): string {
  return `${task.slot.job}.${slotName(task)}/${task.node}/${task.epoch}`;
}

export function taskHref(task: Task, tab: string): string {
  return href(["jobs", task.slot.job, tab], { task: slotName(task) });
}

export function taskState(task: Task): string {
  return task.state === "running" && task.health?.state === "unhealthy" ? "unhealthy" : task.state;
}

function details(task: Task): string {
  const ports = (task.ports ?? []).map(
    (port) => `port ${port.host} → ${port.container}${port.udp ? "/udp" : ""}`,
  );
  return [task.detail, task.older && "previous version", ...ports].filter(Boolean).join("; ");
}

function LastEnd({ task: { last_end: end, detail } }: { task: Task }) {
  // The details of a task that waits for its restart already give the reason.
  if (!end || (end.detail && end.detail === detail)) return null;
  return (
    <p data-last-end={end.cause.kind}>
      Last restart {format.ago(end.at)}: {end.detail || `exit code ${end.exit_code}`}
    </p>
  );
}

export function TaskTable({ tasks }: { tasks: Task[] }) {
  const canOpenTerminal = useHasRole("deployer");
  return (
    <Table
      label="Tasks"
      rows={tasks}
      rowKey={taskKey}
      empty="No tasks."
      columns={{
        Task: (task) => <a href={href(["jobs", task.slot.job])}>{task.task}</a>,
        State: (task) => <Badge state={taskState(task)} />,
        Node: (task) => task.node && <a href={href(["nodes", task.node])}>{task.node_name}</a>,
        Since: (task) => format.ago(task.since),
        Restarts: (task) => task.restarts,
        Details: (task) => (
          <div class="wrap">
            {details(task) || null}
            <LastEnd task={task} />
          </div>
        ),
        Open: (task) => (
          <span class="inline">
            {task.node ? (
              <a href={taskHref(task, "logs")}>Logs</a>
            ) : (
              <a href={href(["jobs", task.slot.job, "placement"])}>Placement</a>
            )}
            {canOpenTerminal && task.state === "running" && (
              <a href={taskHref(task, "terminal")}>Terminal</a>
            )}
          </span>
        ),
      }}
    />
  );
}
