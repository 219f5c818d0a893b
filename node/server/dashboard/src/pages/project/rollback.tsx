// Returns a project to a revision that the user has chosen, with or without its data.

import { useEffect, useState } from "preact/hooks";
import { ApiError } from "../../api/client";
import type { Resource } from "../../api/poll";
import type { Project, Revision, RollbackPlan } from "../../api/project-types";
import { beginRollback, projectPath } from "../../api/projects";
import { Action } from "../../components/action";
import { Loaded, Warning } from "../../components/feedback";
import { ChangeList } from "../../components/project-facts";
import { notify } from "../../components/toast";
import * as format from "../../format";

interface RollbackProps {
  project: Project;
  target: Revision;
}

function usePlan({ project, target }: RollbackProps): Resource<RollbackPlan> {
  const [plan, setPlan] = useState<Resource<RollbackPlan>>({});
  useEffect(() => {
    const body = { to: target.number, parent: project.revision };
    beginRollback(projectPath(project, "rollback", { check: true }), body).then(
      ([first]) => first?.event === "planned" && setPlan({ data: first.plan }),
      (error) => setPlan({ error: ApiError.from(error) }),
    );
  }, [project, target]);
  return plan;
}

function DataChoice({ checkpoint, unsaved }: { checkpoint: number | null; unsaved: string[] }) {
  if (!checkpoint) {
    return <p>The data stays as it is, because this revision has no checkpoint.</p>;
  }
  return (
    <>
      <label class="check notice bad">
        <input type="checkbox" name="with_data" />
        Also return the data to {format.dateAndAge(checkpoint)}. All later writes are undone, and
        all services restart.
      </label>
      <p class="muted">
        For a day, a rollback with data to the current revision brings the replaced data back.
        {unsaved.length > 0 && ` Never rolled back: ${unsaved.join(", ")}.`}
      </p>
    </>
  );
}

function Consequences(props: RollbackProps) {
  const { state, checkpoint } = props.target;
  return (
    <>
      {state === "failed" && <Warning>This revision has failed.</Warning>}
      {state === "rolled-back" && <Warning>This revision was rolled back before.</Warning>}
      <Loaded resource={usePlan(props)}>
        {({ changes, unsaved }) => (
          <>
            {changes.length > 0 ? <ChangeList changes={changes} /> : <p>No service changes.</p>}
            <DataChoice checkpoint={checkpoint} unsaved={unsaved} />
          </>
        )}
      </Loaded>
    </>
  );
}

/** The dialog holds on to the revision that it has shown, so another attempt would fail too. */
function explain(cause: unknown): never {
  const { status, failure } = ApiError.from(cause);
  const hint = failure.code === "changed_before" ? "open this dialog again" : failure.hint;
  throw new ApiError(status, { ...failure, hint });
}

export function RollbackAction({ project, target }: RollbackProps) {
  const goal = `${format.qualifiedName(project)} to revision ${target.number}`;
  async function run(form: FormData): Promise<undefined> {
    const events = await beginRollback(projectPath(project, "rollback"), {
      to: target.number,
      parent: project.revision,
      with_data: form.has("with_data"),
      until: "healthy",
    }).catch(explain);
    const warnings = events.flatMap((event) => (event.event === "warning" ? event.message : []));
    notify(`Rolling back ${goal}`, warnings);
  }
  return (
    <Action name="rollback" label="Roll back" title={`Roll back ${goal}?`} continues run={run}>
      <Consequences project={project} target={target} />
    </Action>
  );
}
