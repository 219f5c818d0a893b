// Entries of the agent's problem list. The dashboard derives no problems of its own.

import { useContext } from "preact/hooks";
import { projectHref } from "../api/projects";
import { StatusContext } from "../api/session";
import type { Problem } from "../api/types";
import * as format from "../format";
import { href } from "../router";
import { Badge } from "./badge";
import { ErrorBox, withCode } from "./feedback";

/** A mass failure must not push the rest of the page out of sight. */
const EXPANDED_MAX = 5;

export const SEVERITY_TONES = { critical: "bad", warning: "warn" } as const;

export const isBackupCode = (code: string) => code.startsWith("backup_") || code === "drill";

function subjectHref(problem: Problem): string | undefined {
  const { code, subject, job, node, namespace, project } = problem;
  if (job) return href(["jobs", job]);
  if (namespace && project) return projectHref({ namespace, name: project });
  if (code === "reboot_halted" || code === "tiebreaker_failing") return href(["maintenance"]);
  if (node === subject) return href(["nodes", node]);
  if (code.startsWith("volume_")) return href(["volumes"]);
  if (isBackupCode(code)) return href(["backups"]);
  return code === "conflict" ? href(["conflicts"]) : undefined;
}

interface Entry {
  problem: Problem;
  effects: Entry[];
}

/** Nests effects under their node's failure. They stand alone if that is not in the list. */
export function groupProblems(problems: Problem[]): Entry[] {
  const entries = problems.map((problem): Entry => ({ problem, effects: [] }));
  const failures = entries.filter(({ problem }) => problem.effects && !problem.caused_by);
  const roots: Entry[] = [];
  for (const entry of entries) {
    const failure = failures.find(({ problem }) => problem.subject === entry.problem.caused_by);
    (failure?.effects ?? roots).push(entry);
  }
  return roots;
}

function ProblemItem({ problem, effects }: Entry) {
  const { code, severity, subject, node, since, cause, hint } = problem;
  const [link, tone] = [subjectHref(problem), SEVERITY_TONES[severity]];
  return (
    <li class={`problem ${tone}`} data-problem={code}>
      <div class="inline">
        <Badge state={severity} tone={tone} />
        <strong>{link ? <a href={link}>{subject}</a> : subject}</strong>
        {node && node !== subject && (
          <span>
            on <a href={href(["nodes", node])}>{node}</a>
          </span>
        )}
        <code>{code}</code>
        <time class="muted" dateTime={new Date(since).toISOString()}>
          since {format.dateTime(since)} ({format.ago(since)})
        </time>
      </div>
      <p class="preserve">{withCode(cause)}</p>
      {hint && (
        <p>
          <span class="muted">Next step:</span> {withCode(hint)}
        </p>
      )}
      {effects.length > 0 && (
        <>
          <p class="muted">Effects:</p>
          <Entries entries={effects} noun="effect" />
        </>
      )}
    </li>
  );
}

function Entries({ entries, noun }: { entries: Entry[]; noun: string }) {
  const items = entries.map(({ problem, effects }) => (
    <ProblemItem
      key={`${problem.code} ${problem.subject} ${problem.node}`}
      problem={problem}
      effects={effects}
    />
  ));
  const rest = items.slice(EXPANDED_MAX);
  return (
    <>
      <ul>{items.slice(0, EXPANDED_MAX)}</ul>
      {rest.length > 0 && (
        <details>
          <summary>{format.count(rest.length, `more ${noun}`)}</summary>
          <ul>{rest}</ul>
        </details>
      )}
    </>
  );
}

export function ProblemList({ problems }: { problems: Problem[] }) {
  if (problems.length === 0) return null;
  return (
    <section class="problems" aria-label="Problems">
      <Entries entries={groupProblems(problems)} noun="problem" />
    </section>
  );
}

/** The current problems that concern one page. */
export function RelatedProblems({ matches }: { matches: (problem: Problem) => boolean }) {
  const { data, error } = useContext(StatusContext);
  return (
    <>
      {error && !error.isOffline && <ErrorBox failure={error.failure} />}
      <ProblemList problems={data?.problems.filter(matches) ?? []} />
    </>
  );
}
