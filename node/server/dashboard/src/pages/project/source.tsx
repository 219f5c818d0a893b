// What a project updates itself from.

import { post, remove } from "../../api/client";
import { usePoll } from "../../api/poll";
import type { Follow, Followed, Project } from "../../api/project-types";
import { projectPath } from "../../api/projects";
import { useHasRole } from "../../api/session";
import { Action, field } from "../../components/action";
import { Empty, Loaded, withCode } from "../../components/feedback";
import { Facts } from "../../components/layout";
import { notify } from "../../components/toast";
import * as format from "../../format";
import { FollowAction } from "../deploy/follow";

function LastCheck({ followed: { is_checked, failure } }: { followed: Followed<unknown> }) {
  if (failure) return <p class="notice bad">The last check has failed: {withCode(failure)}</p>;
  return is_checked ? null : <p class="notice neutral">The first check is under way.</p>;
}

function Sources({ follow: { git, commit, images } }: { follow: Follow }) {
  if (!git && !images) return <Empty>The project follows no repository and no images.</Empty>;
  return (
    <div class="card" data-testid="sources">
      <Facts
        facts={{
          Repository: git?.source.url,
          Branch: git && (git.source.branch ?? "the default branch"),
          Directory: git?.source.path,
          Checked: git && `every ${format.duration(git.source.every_s * 1000)}`,
          "Last commit": commit && <code>{commit.slice(0, 8)}</code>,
          "New images (UTC)": images && <code>{images.source}</code>,
        }}
      />
      {git && <LastCheck followed={git} />}
      {images && <LastCheck followed={images} />}
    </div>
  );
}

function ImagesAction({ project, schedule }: { project: Project; schedule?: string }) {
  async function run(form: FormData): Promise<undefined> {
    await post(projectPath(project, "follow"), { images: field(form, "schedule") });
    notify(`${project.name} follows its images`);
  }
  return (
    <Action name="follow-images" label="Follow images" title="Deploy new images" run={run}>
      <p>New images of the project's tags are deployed under the guard: now, and at these times.</p>
      <label>
        Cron expression, in UTC
        <input name="schedule" required defaultValue={schedule ?? "0 4 * * *"} />
      </label>
    </Action>
  );
}

function UnfollowAction({ project }: { project: Project }) {
  async function run(): Promise<undefined> {
    await remove(projectPath(project, "follow"));
    notify(`${project.name} follows nothing`);
  }
  return (
    <Action name="unfollow" label="Stop following" title="Stop following?" destructive run={run}>
      <p>The services go on running. The repository's stored login and variables are deleted.</p>
    </Action>
  );
}

export function SourceTab({ project }: { project: Project }) {
  const [canChange, isAdmin] = [useHasRole("deployer"), useHasRole("admin")];
  return (
    <Loaded resource={usePoll<{ follow: Follow }>(projectPath(project))}>
      {({ follow }) => (
        <>
          <Sources follow={follow} />
          <div class="toolbar">
            {isAdmin && <FollowAction project={project} />}
            {canChange && <ImagesAction project={project} schedule={follow.images?.source} />}
            {canChange && (follow.git || follow.images) && <UnfollowAction project={project} />}
            {canChange && !isAdmin && <span class="muted">A repository needs an admin.</span>}
          </div>
        </>
      )}
    </Loaded>
  );
}
