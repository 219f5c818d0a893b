// Makes a new or an existing project deploy each commit of a Git branch.

import { get, InputError, post } from "../../api/client";
import type { Project } from "../../api/project-types";
import { projectHref, projectPath } from "../../api/projects";
import { Action, field } from "../../components/action";
import { Warning } from "../../components/feedback";
import { SshFields, sshSecrets } from "../../components/ssh-fields";
import { url } from "../../router";

async function unusedProject(name = ""): Promise<Project> {
  const project = await get<Project>(url(["projects", name, "status"]));
  if (project.revision === 0 && !project.status.services) return project;
  throw new InputError(
    `a project named ${name} exists already`,
    "choose another name, or use the Source tab of that project",
  );
}

export function FollowAction({ project }: { project?: Project }) {
  const git = project?.status.git;
  async function run(form: FormData): Promise<undefined> {
    const target = project ?? (await unusedProject(field(form, "project")));
    await post(projectPath(target, "follow"), {
      git: {
        // The form has no fields for the files and profiles that the CLI may have set.
        ...git,
        url: field(form, "url"),
        branch: field(form, "branch") ?? null,
        path: field(form, "path") ?? "",
        every_s: Number(form.get("every")),
        copies: Number(form.get("copies")),
      },
      secrets: { ...sshSecrets(form), env_files: [String(form.get("env"))] },
    });
    location.hash = projectHref(target, "source");
  }
  const text = { autocomplete: "off", spellcheck: false } as const;
  return (
    <Action
      name="follow"
      label="Follow a Git repository"
      confirmLabel="Follow"
      title="Deploy each commit of a branch"
      run={run}
    >
      {project && (
        <Warning>
          The repository's Compose file replaces the project's. Enter its login and variables
          {git ? " again" : ""}; no earlier ones are kept.
        </Warning>
      )}
      <label>
        Address, with USER:TOKEN@ if it needs a login
        <input name="url" required defaultValue={git?.url} {...text} />
      </label>
      {!project && (
        <label>
          Project, or NAMESPACE/PROJECT
          <input name="project" required pattern="([^\/]+\/)?[a-z0-9][a-z0-9_\-]*" {...text} />
        </label>
      )}
      <div class="compose-options">
        <label>
          Branch
          <input
            name="branch"
            placeholder="The default"
            defaultValue={git?.branch ?? ""}
            {...text}
          />
        </label>
        <label>
          Directory
          <input name="path" placeholder="The top" defaultValue={git?.path} {...text} />
        </label>
        <label>
          Seconds between checks
          <input
            name="every"
            type="number"
            min={1}
            required
            defaultValue={`${git?.every_s ?? 30}`}
          />
        </label>
        <label>
          Copies of the data
          <input
            name="copies"
            type="number"
            min={1}
            max={3}
            required
            defaultValue={`${project?.copies ?? 2}`}
          />
        </label>
      </div>
      <label>
        Variables, as in .env
        <textarea name="env" rows={2} {...text} />
      </label>
      <SshFields />
      <p class="muted">Updates are guarded, so a project with data needs at least 2 copies.</p>
    </Action>
  );
}
