// Live logs with search.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { usePoll } from "../../api/poll";
import { useStream } from "../../api/stream";
import type { ClusterNode, Job, Page, Task } from "../../api/types";
import { Empty, Loaded } from "../../components/feedback";
import { slotName } from "../../components/task-table";
import * as format from "../../format";
import { href, url } from "../../router";
import { isUnreachable } from "../overview/node-card";
import { LINES_MAX, LogBuffer, type LogLine } from "./log-buffer";
import { isActive } from "./summary";
import { TaskPicker, useSelectedTask, useTaskChoices } from "./task-picker";

/** The agent follows at most this many remote tasks at once. Larger jobs show one task. */
const MERGED_TASKS_MAX = 48;

const createBuffer = () => new LogBuffer();

function Highlighted({ text, pattern }: { text: string; pattern?: RegExp }) {
  if (!pattern) return <>{text}</>;
  // The pattern has one group, so the matches are at the odd positions.
  const parts = text.split(pattern);
  return <>{parts.map((part, index) => (index % 2 ? <mark key={index}>{part}</mark> : part))}</>;
}

interface LogViewProps {
  search: string;
  /** Shown if there is no output. */
  empty: string;
}

function LogView({ lines, search, empty }: LogViewProps & { lines: LogLine[] }) {
  const view = useRef<HTMLDivElement>(null);
  const isAtEnd = useRef(true);
  useLayoutEffect(() => {
    if (view.current && isAtEnd.current) view.current.scrollTop = view.current.scrollHeight;
  });

  const escaped = search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const pattern = search ? new RegExp(`(${escaped})`, "i") : undefined;
  const shown = pattern ? lines.filter((line) => pattern.test(line.text)) : lines;
  return (
    <div
      ref={view}
      class="logs"
      role="log"
      aria-label="Output"
      aria-live="off"
      // biome-ignore lint/a11y/noNoninteractiveTabindex: a scrolling region needs keyboard focus
      tabIndex={0}
      onScroll={({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
        isAtEnd.current = scrollHeight - scrollTop - clientHeight < 24;
      }}
    >
      {shown.map((line) => (
        <div key={line.id} data-kind={line.kind}>
          <span class="origin">
            {format.clock(line.time)} {line.task}
          </span>
          <samp>
            <Highlighted text={line.text} pattern={pattern} />
          </samp>
        </div>
      ))}
      {shown.length === 0 && <p class="origin">{search ? "No lines match." : empty}</p>}
    </div>
  );
}

function LogStream(props: LogViewProps & { path: string; lifetime: "finite" | "endless" }) {
  const logs = useStream(props.path, createBuffer, props.lifetime);
  return (
    <Loaded resource={logs}>
      {(lines) => <LogView lines={lines} search={props.search} empty={props.empty} />}
    </Loaded>
  );
}

/** The unreachable nodes that hold output of these tasks. */
function useUnreachableNodes(tasks: Task[]): ClusterNode[] {
  const nodes = usePoll<Page<ClusterNode>>("/nodes").data?.items ?? [];
  return nodes.filter((node) => isUnreachable(node) && tasks.some((task) => task.node === node.id));
}

function UnreachableNotice({ node }: { node: ClusterNode }) {
  return (
    <p class="notice warn" data-testid="logs-unreachable">
      <strong>
        Node <a href={href(["nodes", node.id])}>{node.name}</a> is unreachable.
      </strong>{" "}
      The output of its tasks is stored there, and cannot be read until it returns.
    </p>
  );
}

export function LogsTab({ job }: { job: Job }) {
  const [search, setSearch] = useState("");
  const tasks = useTaskChoices(job, "all").data?.items ?? [];
  const canMerge = job.wanted <= MERGED_TASKS_MAX;
  const selected = useSelectedTask() || (!canMerge && tasks[0] ? slotName(tasks[0]) : "");
  const tail = selected ? LINES_MAX : Math.ceil(LINES_MAX / Math.max(job.wanted, 1));
  const path = url(["jobs", selected ? `${job.id}.${selected}` : job.id, "logs"], {
    follow: true,
    tail,
  });
  const lifetime = job.kind === "service" && isActive(job) ? "endless" : "finite";
  const unreachable = useUnreachableNodes(
    tasks.filter((task) => !selected || slotName(task) === selected),
  );
  const empty = unreachable.length > 0 ? "No output from reachable nodes." : "No output yet.";
  return (
    <>
      {unreachable.map((node) => (
        <UnreachableNotice key={node.id} node={node} />
      ))}
      <div class="toolbar">
        <TaskPicker tasks={tasks} selected={selected} none={canMerge ? "All tasks" : undefined} />
        <input
          type="search"
          aria-label="Search the logs"
          placeholder="Search the logs"
          value={search}
          onInput={(event) => setSearch(event.currentTarget.value)}
        />
      </div>
      {canMerge || selected ? (
        <LogStream key={path} path={path} search={search} empty={empty} lifetime={lifetime} />
      ) : (
        <Empty>No task is selected.</Empty>
      )}
    </>
  );
}
