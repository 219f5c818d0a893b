// Edits the stored Compose file of a project.

import { usePoll, useRefreshOn } from "../../api/poll";
import type { Project, ProjectFile } from "../../api/project-types";
import { projectPath } from "../../api/projects";
import { Loaded, Warning, Warnings } from "../../components/feedback";
import { useRoute } from "../../router";
import { type Draft, EMPTY_DRAFT } from "../deploy/draft";
import { DeployForm } from "../deploy/form";
import { OwnerNotice } from "../deploy/plan";

/** A new revision reloads the file at once. */
const FILE_POLL_MS = 60_000;

function draftOf(project: Project, { revision, file, copies, guard }: ProjectFile): Draft {
  return {
    ...EMPTY_DRAFT,
    ...(guard && { trial: String(guard.trial_s), start: String(guard.start_s) }),
    file: file?.text ?? "",
    project: `${project.namespace}/${project.name}`,
    variables: file?.env_file ?? "",
    copies: String(copies),
    guard: guard ? "on" : "off",
    // The user sees all services in the stored file, and deletes one to remove it.
    removesOrphans: !!file,
    parent: revision,
  };
}

export function EditTab({ project }: { project: Project }) {
  const revision = useRoute().query.get("revision") ?? undefined;
  const path = projectPath(project, "file", { revision });
  const resource = usePoll<ProjectFile>(path, FILE_POLL_MS);
  useRefreshOn(project.revision);
  return (
    <Loaded resource={resource}>
      {(stored) => (
        <>
          <OwnerNotice owner={stored.owner} />
          <Warnings warnings={stored.warnings} />
          {!stored.file && <Warning>Paste the project's whole Compose file to change it.</Warning>}
          {revision && <p class="notice neutral">This is the file of revision {revision}.</p>}
          <DeployForm key={path} name={path} initial={draftOf(project, stored)} />
        </>
      )}
    </Loaded>
  );
}
