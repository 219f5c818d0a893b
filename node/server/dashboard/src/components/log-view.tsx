// Live output. The agent searches the whole log, and the view keeps the newest lines.

import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { usePoll } from "../api/poll";
import { useStream } from "../api/stream";
import type { ClusterNode, Page } from "../api/types";
import * as format from "../format";
import { href, url } from "../router";
import { Loaded } from "./feedback";
import { LINES_MAX, LogBuffer, type LogLine } from "./log-buffer";
import { isUnreachable } from "./node-links";

const TYPING_PAUSE_MS = 250;
const SEARCH_LENGTH_MAX = 500;

const createBuffer = () => new LogBuffer();

function Highlighted({ text, pattern }: { text: string; pattern?: RegExp }) {
  if (!pattern) return <>{text}</>;
  // The pattern has one group, so the matches are at the odd positions.
  const parts = text.split(pattern);
  return <>{parts.map((part, index) => (index % 2 ? <mark key={index}>{part}</mark> : part))}</>;
}

function Lines({ lines, search, empty }: { lines: LogLine[]; search: string; empty: string }) {
  const view = useRef<HTMLDivElement>(null);
  const isAtEnd = useRef(true);
  useLayoutEffect(() => {
    if (view.current && isAtEnd.current) view.current.scrollTop = view.current.scrollHeight;
  });

  const escaped = search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const pattern = search ? new RegExp(`(${escaped})`, "i") : undefined;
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
      {lines.map((line) => (
        <div key={line.id} data-kind={line.kind}>
          <span class="origin">
            {format.clock(line.time)} {line.task}
          </span>
          <samp>
            <Highlighted text={line.text} pattern={pattern} />
          </samp>
        </div>
      ))}
      {lines.length === 0 && <p class="origin">{empty}</p>}
    </div>
  );
}

interface LogSource {
  /** The route below /v1. */
  path: string[];
  /** How many tasks write to it. */
  tasks: number;
  lifetime: "finite" | "endless";
}

function LogStream({ path, tasks, lifetime, search }: LogSource & { search: string }) {
  const tail = Math.ceil(LINES_MAX / Math.max(tasks, 1));
  const query = search ? { follow: true, search } : { follow: true, tail, earlier: true };
  const logs = useStream(url(path, query), createBuffer, lifetime);
  const noMatch = logs.isComplete ? "No lines match." : "No lines match so far.";
  const scope = (lines: LogLine[]) => {
    if (!search) {
      return `Starts with the last ${format.count(tail, "line")} of each task, and keeps ${format.number(LINES_MAX)}. Search covers the whole log.`;
    }
    return lines.length < LINES_MAX
      ? `${format.count(lines.length, "matching line")}.`
      : `Only the last ${format.number(LINES_MAX)} matching lines are shown.`;
  };
  return (
    <Loaded resource={logs}>
      {(lines) => (
        <>
          <Lines lines={lines} search={search} empty={search ? noMatch : "No output yet."} />
          <p class="muted" data-testid="log-scope">
            {scope(lines)}
          </p>
        </>
      )}
    </Loaded>
  );
}

function UnreachableNotices({ names }: { names: string[] }) {
  const nodes = usePoll<Page<ClusterNode>>("/nodes").data?.items ?? [];
  return nodes
    .filter((node) => isUnreachable(node) && names.includes(node.name))
    .map((node) => (
      <p key={node.id} class="notice warn" data-testid="logs-unreachable">
        <strong>
          Node <a href={href(["nodes", node.id])}>{node.name}</a> is unreachable.
        </strong>{" "}
        The output of its tasks is stored there, and cannot be read until it returns.
      </p>
    ));
}

interface LogViewProps extends LogSource {
  /** The names of the nodes that have the output. */
  nodes: string[];
  /** A change opens the log again. */
  version?: string;
  /** The control that selects a part of the log. */
  children: ComponentChildren;
}

export function LogView({ nodes, version, children, ...source }: LogViewProps) {
  const [typed, setTyped] = useState("");
  const [search, setSearch] = useState("");
  useEffect(() => {
    const timer = setTimeout(() => setSearch(typed), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  return (
    <>
      <UnreachableNotices names={nodes} />
      <div class="toolbar">
        {children}
        <input
          type="search"
          aria-label="Search the logs"
          placeholder="Search the logs"
          maxLength={SEARCH_LENGTH_MAX}
          value={typed}
          onInput={(event) => setTyped(event.currentTarget.value)}
        />
      </div>
      <LogStream key={[...source.path, version, search].join()} {...source} search={search} />
    </>
  );
}
