// The fields of the deployment form, and the request that they make.

import type { ProjectReport } from "../../api/project-types";

export interface Draft {
  file: string;
  project: string;
  variables: string;
  /** Empty for the file's number, or else the project's. */
  copies: string;
  /** Empty keeps the project's setting. */
  guard: string;
  /** The guard's times, in seconds. */
  trial: string;
  start: string;
  removesOrphans: boolean;
  /** The revision that the file was made from, if it is a project's stored one. */
  parent?: number;
}

export const EMPTY_DRAFT: Draft = {
  file: "",
  project: "",
  variables: "",
  copies: "",
  guard: "",
  trial: "15",
  start: "120",
  removesOrphans: false,
};

/** With the `planned` project, the request deploys it, and fails if that has changed since. */
export function requestOf(draft: Draft, planned?: ProjectReport): object {
  const on = { trial_s: Number(draft.trial), start_s: Number(draft.start) };
  const compose = {
    copies: Number(draft.copies) || undefined,
    guard: draft.guard === "on" ? { on } : draft.guard || undefined,
    remove_orphans: draft.removesOrphans || undefined,
    parent: draft.parent ?? planned?.parent,
    detach: planned && true,
  };
  return {
    file: draft.file,
    project: draft.project.trim() || undefined,
    env_file: draft.variables.trim() ? draft.variables : undefined,
    // The agent refuses these for any other kind of file.
    compose: Object.values(compose).some((value) => value !== undefined) ? compose : undefined,
  };
}
