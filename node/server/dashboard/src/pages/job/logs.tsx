// The output of a job's tasks.

import type { Job } from "../../api/types";
import { Empty } from "../../components/feedback";
import { LogView } from "../../components/log-view";
import { slotName } from "../../components/task-table";
import { isActive } from "./summary";
import { TaskPicker, useSelectedTask, useTaskChoices } from "./task-picker";

/** The agent follows at most this many remote tasks at once. Larger jobs show one task. */
const MERGED_TASKS_MAX = 48;

export function LogsTab({ job }: { job: Job }) {
  const tasks = useTaskChoices(job, "all").data?.items ?? [];
  const canMerge = job.wanted <= MERGED_TASKS_MAX;
  const selected = useSelectedTask() || (!canMerge && tasks[0] ? slotName(tasks[0]) : "");
  if (!canMerge && !selected) return <Empty>No task is selected.</Empty>;
  const shown = tasks.filter((task) => !selected || slotName(task) === selected);
  return (
    <LogView
      path={["jobs", selected ? `${job.id}.${selected}` : job.id, "logs"]}
      tasks={selected ? 1 : job.wanted}
      lifetime={job.kind === "service" && isActive(job) ? "endless" : "finite"}
      nodes={shown.map((task) => task.node_name)}
      version={String(isActive(job))}
    >
      <TaskPicker tasks={tasks} selected={selected} none={canMerge ? "All tasks" : undefined} />
    </LogView>
  );
}
