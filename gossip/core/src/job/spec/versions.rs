//! The versions of the job format.

/// The newest version of the spec format that this code reads and writes. A job is written in
/// the oldest that has all it asks for, so that older nodes run what they can, and decline
/// what they would run without half of it.
pub const SPEC_VERSION: u32 = HOOK_VERSION;

/// The first version, which every node reads.
pub(super) const FIRST_VERSION: u32 = 1;

/// The version that came with GPUs.
pub(super) const GPU_VERSION: u32 = 2;

/// The version that came with constraints.
pub(super) const CONSTRAINT_VERSION: u32 = 3;

/// The version that came with copies that are waited for: others would replace them.
pub(super) const LOSS_VERSION: u32 = 4;

/// The version that came with schedules: others would run such a job at once, and once.
pub(super) const SCHEDULE_VERSION: u32 = 5;

/// The version that came with jobs that start after others: older nodes would not wait.
pub(super) const ORDER_VERSION: u32 = 6;

/// The version that came with copies on each node: older ones would run one in all.
pub(super) const GLOBAL_VERSION: u32 = 7;

/// The version that came with copies that need leave to run, and with how many of them one node may
/// have: older ones would not ask for the one, and not heed the other.
pub(super) const LEASE_VERSION: u32 = 8;

/// The version that came with updates that stop after some copies: older ones would replace all.
pub(super) const CANARY_VERSION: u32 = 9;

/// The version that came with jobs that run when they are dispatched: older ones know no such time.
pub(super) const NEVER_VERSION: u32 = 10;

/// The version that came with tasks that start together: older ones would start some.
pub(super) const GANG_VERSION: u32 = 11;

/// The version that came with quotas: older ones know no job that runs nothing.
pub(super) const QUOTA_VERSION: u32 = 12;

/// The version that came with copies in the network of another job's.
pub(super) const JOIN_VERSION: u32 = 13;

/// The version that came with time limits, checks at ports, pools, neighbours, and updates that
/// start first or go back by themselves.
pub(super) const LIFE_VERSION: u32 = 14;

/// The version that came with time namespaces, and with memory above which a task is slowed down.
pub(super) const CLOCKS_VERSION: u32 = 15;

/// The version that came with limits to reruns and to tasks at a time, with the choice of which of
/// two copies stays, and with copies that move to emptier nodes.
pub(super) const RERUN_VERSION: u32 = 16;

/// The version that came with groups of several tasks.
pub(super) const SIDECAR_VERSION: u32 = 17;

/// The version that came with checks of readiness, with failures that are tried elsewhere, and with
/// updates in which some copies start first and others stop first.
pub(super) const READY_VERSION: u32 = 18;

/// The version that came with the layers of images, and with replacements that are said to stay: an
/// older heir would call for another spec, without these words.
pub(super) const LAYERS_VERSION: u32 = 19;

/// The version that came with ports that the node chooses.
pub(super) const PORTS_VERSION: u32 = 20;

/// The version that added mount options, anonymous volumes, host namespaces, supplementary groups,
/// log limits, resumed jobs, secrets and configs.
pub(super) const DOCKER_VERSION: u32 = 21;

/// The version that allowed more than eight ports which the node chooses.
pub(super) const MANY_PORTS_VERSION: u32 = 22;

/// The version that added NFS and SMB shares.
pub(super) const SHARE_VERSION: u32 = 23;

/// The version that added the containers of Kubernetes pods.
pub(super) const POD_VERSION: u32 = 24;

/// The version that added fetched URIs, the order of replicas, patterns in constraints, and
/// Marathon's ports, checks and backoff.
pub(super) const MESOS_VERSION: u32 = 25;

/// The version that added project volumes.
pub(super) const PROJECT_VOLUME_VERSION: u32 = 26;

/// The version that added Compose's lifecycle hooks and the log driver `none`.
pub(super) const HOOK_VERSION: u32 = 27;
