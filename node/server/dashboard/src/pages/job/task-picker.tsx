// Selects one task of a job. The selection is part of the address.

import { type Resource, usePoll } from "../../api/poll";
import type { Job, Page, Task } from "../../api/types";
import { slotName } from "../../components/task-table";
import { updateQuery, url, useRoute } from "../../router";

/** The task list links to the tasks beyond these. */
const CHOICES_MAX = 50;

export function useTaskChoices(job: Job, scope: "active" | "all"): Resource<Page<Task>> {
  return usePoll(url(["tasks"], { job: job.id, all: scope === "all", limit: CHOICES_MAX }));
}

/** Returns `GROUP.INDEX`, or the empty string if no task is selected. */
export function useSelectedTask(): string {
  return useRoute().query.get("task") ?? "";
}

interface TaskPickerProps {
  tasks: Task[];
  selected: string;
  /** The label of the option that selects no task. */
  none?: string;
}

export function TaskPicker({ tasks, selected, none }: TaskPickerProps) {
  const options = new Map(tasks.map((task) => [slotName(task), task.task]));
  if (selected && !options.has(selected)) options.set(selected, selected);
  return (
    <select
      name="task"
      aria-label="Task"
      value={selected}
      onChange={(event) => updateQuery({ task: event.currentTarget.value })}
    >
      {none && <option value="">{none}</option>}
      {[...options].map(([value, label]) => (
        <option key={value} value={value}>
          {label}
        </option>
      ))}
    </select>
  );
}
