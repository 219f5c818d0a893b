// Leads to the drafts that the page does not show. Their revision or project may be gone.

import { useDrafts } from "../../drafts";
import { href } from "../../router";
import type { Draft } from "./draft";

/** With a `project`, as NAMESPACE/NAME, it lists only that one's. */
export function OtherDrafts({ shown, project }: { shown?: string; project?: string }) {
  const isListed = ([name, draft]: [string, Draft]) =>
    name !== shown && (!project || draft.project === project);
  const drafts = useDrafts<Draft>().filter(isListed);
  if (drafts.length === 0) return null;
  return (
    <nav class="notice neutral" aria-label="Other drafts">
      {drafts.map(([name, draft]) => (
        <p key={name}>
          You have{" "}
          <a href={href(["deploy"], { draft: name })}>
            a draft of {draft.project || "a new project"}
          </a>{" "}
          that is not deployed.
        </p>
      ))}
    </nav>
  );
}
