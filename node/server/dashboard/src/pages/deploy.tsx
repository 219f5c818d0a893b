// Paste a job file or a Compose file, review the plan, deploy.

import { useState } from "preact/hooks";
import { ApiError, post } from "../api/client";
import { useHasRole } from "../api/session";
import type { ApplyReport, Failure } from "../api/types";
import { Empty, ErrorBox, withCode } from "../components/feedback";
import { PageHeader } from "../components/layout";
import { Sliced } from "../components/paged";
import { VerdictLine } from "../components/verdict";
import * as format from "../format";
import { useRoute } from "../router";
import { parseVariables } from "../variables";
import { ReportCard } from "./deploy-report";

const EXAMPLE = `[web]
image = "nginx:1.27"
replicas = 2
publish = ["80"]`;

type Step = "diff" | "apply";

interface Draft {
  file: string;
  project: string;
  variables: string;
}

/** The reply for one draft. It is hidden as soon as a field is edited. */
interface Outcome extends Partial<ApplyReport> {
  draft: Draft;
  step: Step;
  failure?: Failure;
}

function requestOf({ file, project, variables }: Draft): object {
  return {
    file,
    project: project.trim() || undefined,
    variables: variables.trim() ? parseVariables(variables) : undefined,
  };
}

function Warnings({ warnings = [] }: { warnings?: string[] }) {
  if (warnings.length === 0) return null;
  return (
    <div class="notice warn" data-testid="warnings">
      <strong>{format.count(warnings.length, "warning")}</strong>
      {warnings.map((warning, index) => (
        <p key={index}>{withCode(warning)}</p>
      ))}
    </div>
  );
}

function DeployForm({ project }: { project: string }) {
  const [draft, setDraft] = useState<Draft>({ file: "", project, variables: "" });
  const [isBusy, setBusy] = useState(false);
  const [latest, setLatest] = useState<Outcome>();
  const outcome = latest?.draft === draft ? latest : undefined;
  const canApply = !isBusy && outcome?.step === "diff" && !!outcome.items?.some((it) => it.done);
  const field = (name: keyof Draft) => ({
    name,
    value: draft[name],
    spellcheck: false,
    onInput: ({ currentTarget: { value } }: { currentTarget: { value: string } }) =>
      setDraft((old) => ({ ...old, [name]: value })),
  });

  async function run(step: Step) {
    if (isBusy) return;
    setBusy(true);
    try {
      setLatest({ draft, step, ...(await post<ApplyReport>(`/${step}`, requestOf(draft))) });
    } catch (error) {
      setLatest({ draft, step, failure: ApiError.from(error).failure });
    } finally {
      setBusy(false);
    }
  }

  return (
    <>
      {project && (
        <p class="muted">
          The cluster does not store Compose files. Paste the edited file of {project} and its
          variables; only changed services are replaced.
        </p>
      )}
      <form
        class="card"
        onSubmit={(event) => {
          event.preventDefault();
          void run("diff");
        }}
      >
        <label>
          Job file (TOML or JSON), Compose file or Marathon app
          <textarea {...field("file")} rows={12} required placeholder={EXAMPLE} />
        </label>
        <div class="compose-options">
          <label>
            Compose project name (default: the file's name field)
            <input {...field("project")} autocomplete="off" />
          </label>
          <label>
            Compose variables, one NAME=value per line
            <textarea {...field("variables")} rows={3} autocomplete="off" />
          </label>
        </div>
        <div class="toolbar">
          <button type="submit" name="plan" aria-disabled={isBusy}>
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
          <span class="muted" role="status">
            {isBusy ? "Working…" : !outcome && "Review the plan before you deploy."}
          </span>
        </div>
      </form>
      {outcome?.failure && <ErrorBox failure={outcome.failure} />}
      {outcome?.items && (
        <section class="stack" aria-live="polite" data-testid={outcome.step}>
          <h2>{outcome.step === "diff" ? "Plan" : "Result"}</h2>
          <VerdictLine subject="This deployment" verdict={outcome.verdict} />
          <Warnings warnings={outcome.warnings} />
          <Sliced items={outcome.items}>
            {(items) =>
              items.map((it) => <ReportCard key={it.name} report={it} step={outcome.step} />)
            }
          </Sliced>
        </section>
      )}
    </>
  );
}

export function DeployPage() {
  const project = useRoute().query.get("project") ?? "";
  return (
    <>
      <PageHeader title="Deploy" />
      {useHasRole("deployer") ? (
        <DeployForm key={project} project={project} />
      ) : (
        <Empty>Your role cannot deploy jobs.</Empty>
      )}
    </>
  );
}
