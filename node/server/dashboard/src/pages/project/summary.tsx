// A project's settings, and what its rollout waits for or why it does not work.
//
// Progress comes from the cluster's state, so it is the same after a reload and on every node.

import type { Project } from "../../api/project-types";
import { projectHref } from "../../api/projects";
import { toneOf } from "../../components/badge";
import { withCode } from "../../components/feedback";
import { Facts } from "../../components/layout";
import { ApplicationLinks, backupText, sourceText } from "../../components/project-facts";
import * as format from "../../format";

function headline({ revision, status: { health, current, git } }: Project): string | undefined {
  if (health === "deploying") return `Deploying revision ${revision}`;
  if (current?.state === "failed") return `Revision ${revision} has failed`;
  if (current?.source.kind === "guard") {
    return `The last update was rejected, and revision ${current.source.to} was restored`;
  }
  return git && !current ? "Nothing has been deployed from the repository yet" : undefined;
}

export function Progress({ project }: { project: Project }) {
  const { health, reason, current } = project.status;
  const title = headline(project);
  const isSettled = health !== "deploying";
  const hasFailed = isSettled && current?.state === "failed";
  const tone = hasFailed ? "bad" : toneOf(health).replace("good", "warn");
  return (
    <div role="status" class="stack">
      {(title || reason) && (
        <div class={`notice ${tone}`} data-testid="progress">
          {title && <strong>{title}</strong>}
          {reason && <p>{withCode(reason)}</p>}
          {hasFailed && current.failure && <p>{withCode(current.failure)}</p>}
          {title && isSettled && current && (
            <p>
              See the <a href={projectHref(project, "logs")}>logs</a>, or choose a revision in the{" "}
              <a href={projectHref(project, "history")}>history</a>.
            </p>
          )}
        </div>
      )}
    </div>
  );
}

export function Summary({ project: { status, copies, guard, home_name } }: { project: Project }) {
  const { current, links, git } = status;
  return (
    <div class="card">
      <Facts
        facts={{
          Application: links.length > 0 && <ApplicationLinks links={links} />,
          Revision: current && `${current.number} (${format.ago(current.time)})`,
          From: current && sourceText(current.source),
          Follows: git?.url,
          Copies: copies ?? 1,
          Guard: guard ? `trial of ${guard.trial_s} s` : git ? "only for commits" : "off",
          "Last backup": backupText(status),
          "Home node": home_name,
        }}
      />
    </div>
  );
}
