// Edits a service or a schedule: its image and environment, or its whole specification.

import { InputError, post } from "../../api/client";
import { PROJECT_LABEL } from "../../api/projects";
import type { Accepted, ImageSpec, JobDetail, JobSpec } from "../../api/types";
import { Action } from "../../components/action";
import { notify, warningsOf } from "../../components/toast";
import * as format from "../../format";
import { url } from "../../router";
import { formatVariables, parseVariables } from "../../variables";
import { tasksOf } from "./spec";
import { isActive } from "./summary";

export function isEditable(job: JobDetail): boolean {
  return isActive(job) && !!job.spec && (job.kind === "service" || !!job.schedule);
}

/** It names the version that the dialog opened with, so the agent refuses to overwrite a newer one. */
async function update(job: JobDetail, spec: unknown): Promise<undefined> {
  const over = job.generation;
  const reply = await post<Accepted>(url(["jobs", job.id, "update"]), { spec, over });
  notify(`Saved ${format.qualifiedName(job)}`, warningsOf(reply));
}

function Consequences({ job }: { job: JobDetail }) {
  const project = job.labels?.[PROJECT_LABEL];
  return (
    <p>
      {job.schedule ? "Later runs use the new version." : "A rollout replaces the replicas."}
      {project && ` The next deployment of project ${project} overwrites this change.`}
    </p>
  );
}

function SettingsFields({ job }: { job: JobDetail }) {
  const [task] = tasksOf(job.spec);
  const image = task?.run.container?.root.image;
  return (
    <>
      {image && (
        <label>
          Image
          <input name="image" defaultValue={image.name} required spellcheck={false} />
        </label>
      )}
      <label>
        Environment, one NAME=value per line
        <textarea
          name="env"
          rows={8}
          spellcheck={false}
          defaultValue={formatVariables(task?.env ?? {})}
        />
      </label>
      <Consequences job={job} />
    </>
  );
}

/** Leaves out the fields that pin the old content, so that the agent resolves the new name. */
function renamed({ pull, platform }: ImageSpec, name: string): ImageSpec {
  return { name, pull, platform };
}

function withSettings(original: JobSpec | undefined, form: FormData): JobSpec | undefined {
  const spec = structuredClone(original);
  for (const task of tasksOf(spec)) {
    task.env = parseVariables(String(form.get("env")));
    const root = task.run.container?.root;
    const name = String(form.get("image")).trim();
    if (root?.image && root.image.name !== name) root.image = renamed(root.image, name);
  }
  return spec;
}

export function EditAction({ job }: { job: JobDetail }) {
  if (tasksOf(job.spec).length !== 1) return null;
  return (
    <Action
      name="edit"
      label="Edit"
      confirmLabel="Save"
      title={`Edit ${format.qualifiedName(job)}`}
      run={(form) => update(job, withSettings(job.spec, form))}
    >
      <SettingsFields job={job} />
      <p class="muted">The Specification tab edits all other settings.</p>
    </Action>
  );
}

function SpecificationField({ job }: { job: JobDetail }) {
  return (
    <>
      <label>
        Specification (JSON)
        <textarea
          name="spec"
          rows={20}
          required
          spellcheck={false}
          defaultValue={JSON.stringify(job.spec, null, 2)}
        />
      </label>
      <Consequences job={job} />
    </>
  );
}

/** Drops the pinned content of each image whose name the user changed. */
function parseSpecification(text: string, original?: JobSpec): unknown {
  const images = tasksOf(original).flatMap((task) => task.run.container?.root.image ?? []);
  const unpin = (key: string, value: ImageSpec | null) => {
    if (key !== "image" || !value?.id) return value;
    const sameContent = images.filter((image) => image.id === value.id);
    const isRenamed =
      sameContent.length > 0 && sameContent.every(({ name }) => name !== value.name);
    return isRenamed ? renamed(value, value.name) : value;
  };
  try {
    return JSON.parse(text, unpin);
  } catch (error) {
    throw new InputError("the specification is not valid JSON", (error as Error).message);
  }
}

export function EditSpecificationAction({ job }: { job: JobDetail }) {
  return (
    <Action
      name="edit-specification"
      label="Edit specification"
      confirmLabel="Save"
      title={`Edit ${format.qualifiedName(job)}`}
      run={(form) => update(job, parseSpecification(String(form.get("spec")), job.spec))}
    >
      <SpecificationField job={job} />
    </Action>
  );
}
