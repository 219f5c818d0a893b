// The parts of the replies about Compose projects that the dashboard reads.

import type { Failure, JobReport, Verdict } from "./types";

export interface ProjectName {
  namespace: string;
  name: string;
}

export type Source =
  | { kind: "checkout"; directory: string; commit: string | null }
  | { kind: "git"; url: string; commit: string }
  | { kind: "rollback" | "guard"; to: number }
  | { kind: "api" | "images" | "commands" | "docker-compose" | "existing" };

export interface Revision {
  number: number;
  time: number;
  actor: string | null;
  source: Source;
  is_current: boolean;
  state: "applying" | "applied" | "failed" | "rolled-back";
  changes: string[];
  rejection: string | null;
  failure: string | null;
  /** When the data was saved that a rollback to it can restore. */
  checkpoint: number | null;
}

export interface RevisionList {
  items: Revision[];
  warnings: string[];
}

export type ProjectHealth =
  "healthy" | "deploying" | "starting" | "degraded" | "down" | "partly-stopped" | "stopped";

export interface ServiceStatus {
  name: string;
  job: string | null;
  image: string | null;
  state: string;
  detail: string;
  ready: number;
  wanted: number;
  nodes: string[];
}

export interface ProjectData {
  /** A path starts with a slash. */
  name: string;
  backup: number | null;
}

export interface GitSource {
  url: string;
  branch: string | null;
  path: string;
  files: string[];
  profiles: string[];
  every_s: number;
}

export interface ProjectStatus {
  health: ProjectHealth;
  reason: string | null;
  current: Revision | null;
  links: string[];
  git: GitSource | null;
  has_data: boolean;
  backup: number | null;
  /** These two are not in lists. */
  services?: ServiceStatus[];
  data?: ProjectData[];
}

export interface Guard {
  trial_s: number;
  start_s: number;
}

export interface Project extends ProjectName {
  home_name: string | null;
  revision: number;
  copies: number | null;
  guard: Guard | null;
  verdict: Verdict | null;
  status: ProjectStatus;
}

export interface Followed<T> {
  source: T;
  is_checked: boolean;
  failure: string | null;
}

export interface Follow {
  git: Followed<GitSource> | null;
  commit: string | null;
  images: Followed<string> | null;
}

export interface ProjectFile {
  revision: number;
  file: { text: string; env_file: string } | null;
  copies: number;
  guard: Guard | null;
  owner: Source | null;
  warnings: string[];
}

export interface ProjectReport extends ProjectName {
  parent: number;
  copies: number;
  removed: string[];
  owner: Source | null;
  changes: string[];
  refusal: Failure | null;
}

export interface ApplyReport {
  items: JobReport[];
  warnings?: string[];
  verdict?: Verdict;
  /** Only for a Compose file. */
  project?: ProjectReport;
}

export interface RollbackPlan {
  unsaved: string[];
  changes: string[];
}

/** A line of the reply to a rollback. */
export type RolloutEvent =
  | { event: "warning"; message: string }
  | { event: "planned"; plan: RollbackPlan }
  | { event: "failed"; error: Failure }
  | { event: "committed" | "done" | "applied" | "reached" | "removed" | "step" };
