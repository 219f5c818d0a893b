// Edit a file, review its plan, deploy it. The draft stays until the cluster has stored it.

import { useState } from "preact/hooks";
import { ApiError, post } from "../../api/client";
import { refreshAll } from "../../api/poll";
import type { ApplyReport } from "../../api/project-types";
import { projectHref } from "../../api/projects";
import type { Failure } from "../../api/types";
import { ErrorBox, Warning } from "../../components/feedback";
import { notify } from "../../components/toast";
import { useDraft } from "../../drafts";
import * as format from "../../format";
import { type Draft, requestOf } from "./draft";
import { Fields } from "./fields";
import { OtherDrafts } from "./other-drafts";
import { Plan, Result } from "./plan";

type Step = "diff" | "apply";

const BUSY: Record<Step, string> = {
  diff: "Checking the file, and pulling any missing images…",
  apply: "Pulling images, preparing volumes and storing the change…",
};
const UNCERTAIN = "the cluster may have stored the deployment; look at the overview, or plan again";

/** The reply for one draft. It is hidden as soon as a field is edited. */
interface Outcome {
  /** The draft, as JSON. */
  of: string;
  step: Step;
  report?: ApplyReport;
  failure?: Failure;
}

function isDeployable({ step, report }: Outcome): boolean {
  return step === "diff" && !report?.project?.refusal && !!report?.items.some((job) => job.done);
}

function Overtaken({ revision, onKeep }: { revision?: number; onKeep: () => void }) {
  return (
    <div class="notice warn stack" data-testid="overtaken">
      <strong>
        {revision ? `Revision ${revision} was deployed` : "The project may have changed"} after you
        began this draft.
      </strong>
      <p>Your draft lacks those changes. Discard the draft, or go on and review what it undoes.</p>
      <div>
        <button type="button" name="keep" onClick={onKeep}>
          Go on with my draft
        </button>
      </div>
    </div>
  );
}

/** `name` identifies the draft. */
export function DeployForm({ name, initial }: { name: string; initial: Draft }) {
  const { draft: edited, isSaved, setDraft } = useDraft<Draft>(name);
  const draft = edited ?? initial;
  const [busy, setBusy] = useState<Step>();
  const [latest, setLatest] = useState<Outcome>();
  const outcome = latest?.of === JSON.stringify(draft) ? latest : undefined;
  const canApply = !busy && !!outcome && isDeployable(outcome);

  async function run(step: Step) {
    if (busy) return;
    setBusy(step);
    const of = JSON.stringify(draft);
    try {
      const planned = step === "apply" ? outcome?.report?.project : undefined;
      const report = await post<ApplyReport>(`/${step}`, requestOf(draft, planned));
      setLatest({ of, step, report });
      if (planned) {
        setDraft();
        const unread = report.warnings?.filter((own) => !outcome?.report?.warnings?.includes(own));
        notify(`Deploying ${format.qualifiedName(planned)}`, unread);
        location.hash = projectHref(planned);
        refreshAll();
      }
    } catch (cause) {
      const { failure, isOffline } = ApiError.from(cause);
      const hint = isOffline && step === "apply" ? UNCERTAIN : failure.hint;
      setLatest({ of, step, failure: { ...failure, hint } });
    } finally {
      setBusy(undefined);
    }
  }

  function discard() {
    if (confirm("Discard your draft?")) setDraft();
  }

  return (
    <>
      {draft.parent !== initial.parent && (
        <Overtaken
          revision={initial.parent}
          onKeep={() => setDraft({ ...draft, parent: initial.parent })}
        />
      )}
      <OtherDrafts shown={name} project={initial.project} />
      {!isSaved && <Warning>The browser cannot store this draft. Keep this page open.</Warning>}
      <form
        class="card"
        onSubmit={(event) => {
          event.preventDefault();
          void run("diff");
        }}
      >
        <fieldset class="stack" disabled={busy === "apply"}>
          <Fields draft={draft} onChange={setDraft} />
        </fieldset>
        <div class="toolbar">
          <button type="submit" name="plan" aria-disabled={!!busy}>
            Show plan
          </button>
          <button
            type="button"
            name="apply"
            class="primary"
            aria-disabled={!canApply}
            onClick={() => canApply && run("apply")}
          >
            Deploy
          </button>
          {edited && (
            <button type="button" name="discard" onClick={discard}>
              Discard draft
            </button>
          )}
          <span class="muted" role="status">
            {busy ? BUSY[busy] : !outcome && "Review the plan before you deploy."}
          </span>
        </div>
      </form>
      {outcome?.failure && <ErrorBox failure={outcome.failure} />}
      {outcome?.report && outcome.step === "diff" && (
        <Plan report={outcome.report} namesOwner={draft.parent !== undefined} />
      )}
      {outcome?.report && outcome.step === "apply" && <Result report={outcome.report} />}
    </>
  );
}
