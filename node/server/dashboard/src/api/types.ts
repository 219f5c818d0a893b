// The parts of the /v1 replies that the dashboard reads. Times are milliseconds since 1970.

export type Role = "viewer" | "deployer" | "admin";

export interface Identity {
  name: string;
  role: Role;
  namespace: string | null;
}

/** The `error` of a failed request. */
export interface Failure {
  code: string;
  message: string;
  why?: string[];
  hint?: string | null;
}

export interface Problem {
  code: string;
  severity: "critical" | "warning";
  subject: string;
  /** The job's id. */
  job?: string;
  namespace?: string;
  project?: string;
  /** The node's name. */
  node?: string;
  since: number;
  cause: string;
  hint: string;
  /** The name of the failed node of which this is an effect. */
  caused_by?: string;
  /** Set on a node's failure. It may be truncated, and may name problems that are not listed yet. */
  effects?: { code: string; subject: string }[];
}

export interface Page<T> {
  items: T[];
  next_offset?: number;
}

export interface Resources {
  cpu_milli: number;
  memory_bytes: number;
  gpus?: number;
}

/** A node name and an explanation. */
export type NodeReason = [node: string, reason: string];

export interface Status {
  name: string;
  version: string;
  view: { peer: string; heard: number; known: number; silent: [node: string, seconds: number][] };
  cluster_capacity: Resources;
  cluster_free: Resources;
  jobs_live: number;
  tasks_running: number;
  warnings: string[];
  /** Critical ones come first. */
  problems: Problem[];
  removed?: { by: { name: string } };
}

export interface ClusterNode {
  id: string;
  name: string;
  me: boolean;
  state: string;
  cordoned?: boolean;
  draining?: boolean;
  labels?: Record<string, string>;
  capacity: Resources;
  free: Resources | null;
  tasks: number;
  heard_ms: number | null;
  addresses: string[];
  version: string;
  old_daemons?: string[];
  over?: string;
  round_trip_us?: number;
  details?: { conditions?: string[] };
}

export interface HostUsage {
  /** The node's id. */
  node: string;
  cpu_milli: number;
  cpu_used_milli: number;
  memory_bytes: number;
  memory_used_bytes: number;
  disk_bytes: number;
  disk_used_bytes: number;
}

export interface Job {
  id: string;
  name: string;
  namespace: string;
  owner: string;
  kind: "service" | "batch" | null;
  state: "pending" | "running" | "succeeded" | "failed" | "stopped" | "scheduled";
  wanted: number;
  running: number;
  ready?: number;
  unhealthy: number;
  restarting: number;
  succeeded: number;
  failed: number;
  priority: number;
  submitted: number;
  labels?: Record<string, string>;
  schedule?: { cron: string };
  next_run?: number;
  updating?: { updated: number; waits_for?: string; stuck?: boolean; held?: boolean };
  /** Only in lists, and not from older agents. */
  outline?: PublishedPorts & { images: string[]; nodes: string[] };
}

export interface PublishedPorts {
  ports?: Port[];
  ingress?: { published: number; target: number; udp: boolean }[];
  routes?: Omit<HttpRoute, "tls">[];
}

export interface ImageSpec {
  name: string;
  id?: string;
  pull?: string;
  platform?: string;
}

interface Bind {
  source: string;
  read_only?: boolean;
}

export interface ContainerSpec {
  root: { image?: ImageSpec; path?: string };
  ports?: Port[];
  mounts?: { volume?: { name: string; target: string; read_only?: boolean }; bind?: Bind }[];
  networking?: Omit<PublishedPorts, "ports">;
}

export interface TaskSpec {
  run: { container?: ContainerSpec };
  env?: Record<string, string>;
  has_image_volumes?: boolean;
}

export interface JobSpec {
  global?: boolean;
  groups: { tasks: TaskSpec[] }[];
}

export interface JobVersion {
  version: number;
  current: boolean;
  node?: string;
  /** Its image or command. */
  runs: string;
  replicas: number;
  changes: string[];
}

export interface JobDetail extends Job {
  spec?: JobSpec;
  generation?: object;
  /** The previous specification, which a rollback restores. */
  before?: object;
}

export interface Slot {
  job: string;
  group: string;
  index: number;
}

export interface Port {
  host: number;
  container: number;
  udp: boolean;
}

export interface Task {
  task: string;
  slot: Slot;
  node: string | null;
  node_name: string;
  state: string;
  detail: string;
  since: number;
  restarts: number;
  epoch: number;
  health?: { state: string };
  older?: boolean;
  ports?: Port[];
  /** Why it last restarted. */
  last_end?: { exit_code: number; cause: { kind: string }; detail: string; at: number };
}

export interface Usage {
  cpu_ns: number | null;
  memory_bytes: number | null;
}

export interface Why {
  asks: Resources;
  tasks: Task[];
  opinions: { name: string; would_bid: boolean; reason: string }[];
  unknown: NodeReason[];
  placed?: {
    by: string;
    names: Record<string, string>;
    round: {
      at: number;
      asked: number;
      bids: { node: string; price: number; offered: number; won: number }[];
      declines: NodeReason[];
    };
  };
}

export type LogItem =
  | { type: "output"; task: string; at_ns: number; stream: number; data: string }
  | { type: "notice"; message: string }
  | { type: "placed" | "starting" | "ended" | "done" };

export interface Accepted {
  job: string;
  durable: "local" | "replicated" | "not-replicated";
  notices?: string[];
  warnings?: string[];
}

export interface JobReport {
  name: string;
  job: string | null;
  done: "started" | "updated" | "unchanged" | "failed" | null;
  error: Failure | null;
  blocked_by: string | null;
  accepted: Accepted | null;
  changes: { field: string; from: unknown; to: unknown }[];
  forecast: { places: Record<string, number>; open: number; declines: NodeReason[] } | null;
}

export interface Verdict {
  survives: boolean;
  pending: boolean;
  /** Follows the name of a project or a file, and includes the fix. */
  text: string;
}

export interface Framework {
  id: string;
  name: string;
  namespace: string;
  roles: string[];
  owner: string;
  state: "connected" | "disconnected" | "completed";
  node: string;
  tasks: number;
  used: Resources;
  share: number;
  offers: { id: string; node: string; role: string; resources: Resources }[];
}

export interface VolumeCopy {
  id: string;
  node: string;
  state: "current" | "diverged" | "moving" | "missing";
  mirror?: {
    state: "primary" | "in-sync" | "syncing" | "stale" | "diverged";
    percent: number | null;
  };
  error?: string | null;
  reachable: boolean;
  moving_to: string | null;
  bytes: number | null;
}

export interface Volume {
  namespace: string;
  name: string;
  cache: boolean;
  anonymous: boolean;
  conflict: boolean;
  used_by: string[];
  /** The project volume that has its data. */
  replaced_by?: string;
  copies: VolumeCopy[];
  replication?: { copies: number; size: number; automatic_failover: boolean };
}

export interface BackupStatus {
  configured: boolean;
  schedule?: string;
  /** The name of the node that runs a backup now. */
  running?: string;
  last_complete?: number;
  next?: number;
  damage?: string;
  /** When data in the repository was last read. */
  verified?: number;
  /** The last good backup of each volume and directory. */
  volumes?: Record<string, LastBackup>;
  restored_from?: LastBackup;
  drill?: boolean;
}

export interface LastBackup {
  id: string;
  time: number;
}

export interface BackupSettings {
  repository: string;
  node: string | null;
  verify_schedule: string | null;
  keep: { last: number; daily: number; weekly: number; monthly: number };
  max_pause_ms: number;
  exclude: string[];
}

export interface Backup {
  id: string;
  time: number;
  cluster: string;
  state: "complete" | "partial";
  damaged?: boolean;
  /** The data that keeps this backup from expiring. */
  last_copy_of?: string[];
}

export interface BackupReport extends Backup {
  volumes: string[];
  directories: string[];
  failures: string[];
  omitted: string[];
}

export interface RestoreReport {
  id: string;
  time: number | null;
  volumes: string[];
  notices: string[];
}

export interface Network {
  name: string;
  namespace: string;
  jobs: string[];
  internal: boolean;
}

export interface FloatingAddress {
  address: string;
  holders: string[];
  standby: string[];
}

export interface Endpoint {
  task: string;
  node: string;
  address: string;
  ready: boolean;
}

export interface HttpRoute {
  host: string;
  path: string;
  port: number;
  /** `acme` or `secret:NAME`. */
  tls: string | null;
}

export interface Service {
  name: string;
  namespace: string;
  address: string;
  networks: string[];
  aliases: string[];
  endpoints: Endpoint[];
  ports: { published: number; target: number; protocol: string }[];
  routes: HttpRoute[];
}

export interface Image {
  id: string;
  names: string[];
  bytes: number;
  platform: string;
  nodes: { name: string; in_use: boolean }[];
}

export interface StoredObject {
  namespace: string;
  name: string;
  version: number;
  updated: number;
  updated_by: string | null;
  conflict: boolean;
  used_by: string[];
}

export interface Conflict {
  job: string;
  job_name: string;
  counts: boolean;
  by: string | null;
  says: Record<string, unknown>;
}

/** Every kind of event has its own further fields. */
export interface ClusterEvent {
  event: string;
  number?: number;
  at?: number;
  job?: string;
  slot?: Slot;
  node?: string;
  name?: string;
  actor?: string;
  operation?: string;
  target?: string;
  [field: string]: unknown;
}

export interface Reboot {
  state: "none" | "running" | "halted" | "done";
  nodes: { node: string; step: string; note: string | null }[];
  error: string | null;
}

export interface Tiebreaker {
  repository: string | null;
  volumes: { volume: string; votes: boolean; voters: string[] }[];
  problems: string[];
}

export interface JobImpact {
  name: string;
  namespace: string;
  outcome: "moves" | "continues" | "stops";
  to: string | null;
  reason: string | null;
  fix: string | null;
}

export interface NodeImpact {
  node: string;
  jobs: JobImpact[];
  /** What no other node has. */
  data: { kind: string; namespace: string; name: string; backup: number | null }[];
}

export interface Build {
  version: string;
  commit: string;
}

export interface Upgrade {
  state: "none" | "running" | "failed" | "complete" | "finalized";
  action: "install" | "undo" | "daemons" | null;
  release: Build | null;
  nodes: {
    name: string;
    build: Build;
    reachable: boolean;
    step: string | null;
    note: string | null;
  }[];
}
