// The revisions of a project, newest first.

import { usePoll, useRefreshOn } from "../../api/poll";
import type { Project, Revision, RevisionList } from "../../api/project-types";
import { projectHref, projectPath } from "../../api/projects";
import { useHasRole } from "../../api/session";
import { Badge } from "../../components/badge";
import { Empty, Loaded, Warnings, withCode } from "../../components/feedback";
import { ChangeList, sourceText } from "../../components/project-facts";
import * as format from "../../format";
import { RollbackAction } from "./rollback";

/** Each request decrypts all revisions. A new revision reloads the list at once. */
const HISTORY_POLL_MS = 10_000;

function RevisionCard({ project, revision }: { project: Project; revision: Revision }) {
  const { number, state, is_current, time, actor, source, changes, checkpoint } = revision;
  const failure = revision.rejection ?? revision.failure;
  return (
    <article class="card" aria-label={`Revision ${number}`}>
      <header>
        <h2>Revision {number}</h2>
        {is_current && <Badge state="current" tone="neutral" />}
        {state !== "applied" && <Badge state={state.replace("-", " ")} />}
        {useHasRole("deployer") && (
          <div class="actions">
            <a href={projectHref(project, "edit", { revision: !is_current && number })}>
              Open in the editor
            </a>
            {!is_current && <RollbackAction project={project} target={revision} />}
          </div>
        )}
      </header>
      <p class="muted">
        {format.dateAndAge(time)}, from {sourceText(source)}
        {actor && `, by ${actor}`}.{checkpoint && " Its data has a checkpoint."}
      </p>
      {failure && <p class="notice bad">{withCode(failure)}</p>}
      {changes.length > 0 ? <ChangeList changes={changes} /> : <p>No service changed.</p>}
    </article>
  );
}

export function HistoryTab({ project }: { project: Project }) {
  const history = usePoll<RevisionList>(projectPath(project, "revisions"), HISTORY_POLL_MS);
  useRefreshOn(`${project.revision} ${project.status.current?.state}`);
  return (
    <Loaded resource={history}>
      {({ items, warnings }) => (
        <>
          <Warnings warnings={warnings} />
          {items.length === 0 && <Empty>No revisions are stored.</Empty>}
          {items.toReversed().map((revision) => (
            <RevisionCard key={revision.number} project={project} revision={revision} />
          ))}
          {items.length < project.revision && <p class="muted">Older revisions are not kept.</p>}
        </>
      )}
    </Loaded>
  );
}
