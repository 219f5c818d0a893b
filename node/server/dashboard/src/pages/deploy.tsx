// Paste a job file or a Compose file, review the plan, deploy.

import { useState } from "preact/hooks";
import { ApiError, post } from "../api/client";
import { useHasRole } from "../api/session";
import type { JobReport, Page, Problem } from "../api/types";
import { Empty, ErrorBox } from "../components/feedback";
import { PageHeader } from "../components/layout";
import { Sliced } from "../components/paged";
import { ReportCard } from "./deploy-report";

const EXAMPLE = `[web]
image = "nginx:1.27"
replicas = 2
publish = ["80"]`;

type Step = "diff" | "apply";

/** The reply for one version of the file. It is hidden as soon as the file is edited. */
interface Outcome {
  file: string;
  step: Step;
  items?: JobReport[];
  problem?: Problem;
}

function DeployForm() {
  const [file, setFile] = useState("");
  const [isBusy, setBusy] = useState(false);
  const [latest, setLatest] = useState<Outcome>();
  const outcome = latest?.file === file ? latest : undefined;
  const canApply = !isBusy && outcome?.step === "diff" && !!outcome.items?.some((it) => it.done);

  async function run(step: Step) {
    if (isBusy) return;
    setBusy(true);
    try {
      const { items } = await post<Page<JobReport>>(`/${step}`, { file });
      setLatest({ file, step, items });
    } catch (error) {
      setLatest({ file, step, problem: ApiError.from(error).problem });
    } finally {
      setBusy(false);
    }
  }

  return (
    <>
      <form
        class="card"
        onSubmit={(event) => {
          event.preventDefault();
          void run("diff");
        }}
      >
        <label>
          Job file (TOML or JSON), Compose file or Marathon app
          <textarea
            name="file"
            rows={14}
            required
            spellcheck={false}
            placeholder={EXAMPLE}
            value={file}
            onInput={(event) => setFile(event.currentTarget.value)}
          />
        </label>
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
      {outcome?.problem && <ErrorBox problem={outcome.problem} />}
      {outcome?.items && (
        <section class="stack" aria-live="polite" data-testid={outcome.step}>
          <h2>{outcome.step === "diff" ? "Plan" : "Result"}</h2>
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
  return (
    <>
      <PageHeader title="Deploy" />
      {useHasRole("deployer") ? <DeployForm /> : <Empty>Your role cannot deploy jobs.</Empty>}
    </>
  );
}
