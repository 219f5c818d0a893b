// One job, with a tab for each view of it.

import type { ComponentType } from "preact";
import { usePoll } from "../../api/poll";
import { useHasRole } from "../../api/session";
import type { JobDetail, Task } from "../../api/types";
import { Empty, Loaded } from "../../components/feedback";
import { PageHeader, Tabs } from "../../components/layout";
import { Paged } from "../../components/paged";
import { RelatedProblems } from "../../components/problems";
import { TaskTable } from "../../components/task-table";
import * as format from "../../format";
import { href, updateQuery, url, useRoute } from "../../router";
import { JobActions } from "./actions";
import { EditSpecificationAction, isEditable } from "./edit";
import { HistoryTab } from "./history";
import { LogsTab } from "./logs";
import { PlacementTab } from "./placement";
import { RemoveAction } from "./remove";
import { isActive, JobBadges, JobSummary } from "./summary";
import { TerminalTab } from "./terminal";
import { UsageTab } from "./usage";

function TasksTab({ job }: { job: JobDetail }) {
  const all = useRoute().query.has("all") || !isActive(job);
  return (
    <>
      {isActive(job) && (
        <label class="check">
          <input
            type="checkbox"
            checked={all}
            onChange={(event) => updateQuery({ all: event.currentTarget.checked, offset: 0 })}
          />
          Include finished tasks
        </label>
      )}
      <Paged<Task> path={["tasks"]} query={{ job: job.id, all }}>
        {(tasks) => <TaskTable tasks={tasks} />}
      </Paged>
    </>
  );
}

function SpecificationTab({ job }: { job: JobDetail }) {
  const canEdit = useHasRole("deployer") && isEditable(job);
  if (!job.spec) return <Empty>The specification is not available.</Empty>;
  return (
    <>
      {canEdit && (
        <div class="toolbar">
          <EditSpecificationAction job={job} />
        </div>
      )}
      <pre class="card preserve">{JSON.stringify(job.spec, null, 2)}</pre>
    </>
  );
}

const TABS: [label: string, content: ComponentType<{ job: JobDetail }>][] = [
  ["Tasks", TasksTab],
  ["Logs", LogsTab],
  ["Usage", UsageTab],
  ["Placement", PlacementTab],
  ["History", HistoryTab],
  ["Terminal", TerminalTab],
  ["Specification", SpecificationTab],
];

export function JobPage({ id, tab = "tasks" }: { id: string; tab?: string }) {
  const canChange = useHasRole("deployer");
  const task = useRoute().query.get("task") ?? undefined;
  const resource = usePoll<JobDetail>(url(["jobs", id]));
  const job = resource.data;

  const available = TABS.filter(([label]) => canChange || label !== "Terminal");
  const Content = available.find(([label]) => label.toLowerCase() === tab)?.[1] ?? TasksTab;
  const tabs = available.map(([label, content]) => ({
    label,
    href: href(["jobs", id, label.toLowerCase()], { task }),
    current: content === Content,
  }));
  return (
    <>
      <PageHeader
        title={job ? format.qualifiedName(job) : "Job"}
        badges={job && <JobBadges job={job} />}
      >
        {job && canChange && <JobActions job={job} />}
        {job && canChange && <RemoveAction job={job} />}
      </PageHeader>
      <Loaded resource={resource}>
        {(job) => (
          <>
            <RelatedProblems matches={(problem) => problem.job === job.id} />
            <JobSummary job={job} />
            <Tabs tabs={tabs} />
            <Content job={job} />
          </>
        )}
      </Loaded>
    </>
  );
}
