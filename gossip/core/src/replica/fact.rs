//! Facts: what a node did, said by that node alone.
//!
//! A claim is a register, (node, slot), and the newest wins. An outcome is
//! final and never replaced. Claims of dead nodes are never edited by others:
//! a higher epoch outranks them.

mod task_end;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

pub use self::task_end::{HINT, LastRestart, Relapses, Shortage, TaskEnd};
use crate::codec::{self, CodecError, blob};
use crate::id::{ContentHash, JobId, NodeId};
use crate::job::health::{Concern, Health, HealthState};
use crate::job::labels::Labels;
use crate::job::pool::{self, Items, Pools};
use crate::job::resource_set::ResourceSet;
use crate::job::resources::Resources;
use crate::job::slot::{ClaimRank, Epoch, Generation, SlotId};
use crate::membership::description::Notes;
use crate::membership::grant::Chain;
use crate::membership::invite::Invitation;
use crate::membership::removal::Removal;
use crate::moment::WallTime;
use crate::protocol::witnesses::Votes;
use crate::replica::bid_round::Round;
use crate::replica::log::Coverage;
use crate::replica::object::{ObjectChange, ObjectId, ObjectKeys, ObjectUpdate};
use crate::spec::UnmetNeed;
use crate::volume::Copies;

/// The feature level: which of the rules that all members must follow alike this build knows.
///
/// A feature that must wait for all members gets a constant `NAME_LEVEL` in this file.
pub const LEVEL: u32 = 7;

/// From this level on, a Compose project has one record, and one node orders its changes.
pub const PROJECT_LEVEL: u32 = 7;

/// From this level on, project volumes are elastic, and one node admits new replicated volumes.
pub const ELASTIC_LEVEL: u32 = 7;

/// From this level on, a cluster can have a tie-breaker.
pub const TIEBREAKER_LEVEL: u32 = 7;

/// The level of the previous release. A running agent below it is disconnected.
pub const LEVEL_MIN: u32 = 6;

/// The release that has [`LEVEL_MIN`].
pub const PREVIOUS_RELEASE: &str = "0.2.0 (6799d1ba)";

/// The longest that a claim says of its sidecars, in bytes.
pub const AILING_BYTES_MAX: usize = 120;

/// What a node says of itself, restated whenever it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCard {
    /// For people; not unique by any rule, so ids decide where two share it.
    pub name: String,
    /// Where it listens, as multiaddrs.
    pub addresses: Vec<String>,
    /// All it offers.
    pub capacity: Resources,
    /// Why it may speak.
    pub chain: Chain,
    /// Its program's version.
    pub version: String,
    /// The commit that its program was built from. Version 0.1.0 does not state it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Whether it holds tasks to what they asked for.
    pub enforces_limits: bool,
    /// Whether it trusts jobs with itself: its own ids, its system's files.
    #[serde(default)]
    pub trusts_jobs: bool,
    /// What people say of it; jobs ask for it by that.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// What it is said to have beside that.
    #[serde(default, skip_serializing_if = "Pools::is_empty")]
    pub pools: Pools,
    /// Whether it was told to take no new work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cordoned: bool,
    /// How it is being emptied, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub emptied: Option<Emptied>,
    /// What was said to it of nodes that were away, and to others while it was.
    #[serde(default, skip_serializing_if = "Notes::is_empty")]
    pub notes: Box<Notes>,
    /// What it offers of the disk under its data directory, in bytes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub disk_bytes: u64,
    /// Its program's [`LEVEL`], or that of the previous one until an upgrade is finalized.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub level: u32,
    /// Whom it wants as witnesses, of jobs where it was one.
    #[serde(default, skip_serializing_if = "Votes::is_empty")]
    pub votes: Votes,
    /// The volume copies on its disk.
    #[serde(default, skip_serializing_if = "Copies::is_empty")]
    pub volumes: Copies,
    /// Whether `volumes` comes from a backup, and may lack the volumes created since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restoring: bool,
    /// What frameworks have reserved on it.
    #[serde(default, skip_serializing_if = "ResourceSet::is_empty")]
    pub reservations: ResourceSet,
    /// Its TCP listeners, by protocol.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub listeners: BTreeMap<String, SocketAddr>,
    /// What the cluster uses and this host lacks.
    #[serde(default, skip_serializing_if = "<[Lack]>::is_empty")]
    pub lacks: Box<[Lack]>,
    /// What the cluster's jobs would need here and cannot get.
    #[serde(default, skip_serializing_if = "<[UnmetNeed]>::is_empty")]
    pub unmet: Box<[UnmetNeed]>,
    /// Its end of the cluster network, if it can have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlay: Option<Box<crate::overlay::OverlayCard>>,
    /// The TCP port of its mirror daemon, if it can keep replicated volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror_port: Option<u16>,
    /// Whether it votes for replicated volumes, but keeps no copies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
    /// `None` if it cannot upgrade itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub software: Option<Box<crate::upgrade::Software>>,
}

/// A program, device or port that a host lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lack {
    /// It follows the node's name, as in "h2 has no restic, which backups need".
    pub what: String,
    pub fix: String,
}

impl NodeCard {
    /// A card that says no more than who it is.
    pub fn of(name: String, chain: Chain) -> Self {
        Self {
            name,
            addresses: Vec::new(),
            capacity: Resources::default(),
            chain,
            version: String::new(),
            commit: None,
            enforces_limits: false,
            trusts_jobs: false,
            labels: Labels::new(),
            pools: Pools::new(),
            cordoned: false,
            emptied: None,
            notes: Box::default(),
            disk_bytes: 0,
            level: LEVEL,
            votes: Votes::new(),
            volumes: Copies::new(),
            restoring: false,
            reservations: ResourceSet::default(),
            listeners: BTreeMap::new(),
            lacks: Box::default(),
            unmet: Box::default(),
            overlay: None,
            mirror_port: None,
            witness: false,
            software: None,
        }
    }

    /// Its pools, with its disk and its ports where nobody said what there is of those.
    pub fn offered(&self) -> Pools {
        let disk = (self.disk_bytes > 0).then(|| pool::disk(self.disk_bytes));
        disk.into_iter().chain([pool::ports()]).chain(self.pools.clone()).collect()
    }

    /// Whether an agent older than the previous release wrote it. That agent may have stopped since.
    pub fn is_outdated(&self) -> bool {
        self.level < LEVEL_MIN
    }

    /// Whether `volumes` can be relied on. A stored card from before level 4 lists none.
    pub fn lists_volumes(&self) -> bool {
        self.level >= 4
    }
}

/// How a node is emptied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Emptied {
    /// Until when tasks of batches may go on, by the node's own clock.
    pub until: WallTime,
    /// Whether copies go that keep files there.
    #[serde(default)]
    pub leaves_files: bool,
    /// Whether its volumes are moved to other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moves_volumes: bool,
}

/// "I run slot S at epoch E."
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// What is claimed.
    pub slot: SlotId,
    /// Of which spec.
    pub generation: Generation,
    /// By which tender.
    pub epoch: Epoch,
    /// How far it is.
    pub state: ClaimState,
    /// Since when, by the claimant's clock.
    pub since: WallTime,
    /// How often the task was started again here.
    pub restarts: u32,
    /// Whether the task, which runs, is held still.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// What its checks came to, while it runs and has some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// Whether the task came with an update, and has not run for long enough to be called
    /// good; or goes for one. An older version never says so: its copies count as soon as they run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub on_trial: bool,
    /// The GPUs of its node that are the task's alone, as long as it is claimed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<String>,
    /// The same of its node's ranges and sets.
    #[serde(default, skip_serializing_if = "Items::is_empty")]
    pub items: Items,
    /// Why not all its tasks run: a sidecar does not, or they alone are left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ailing: Option<Box<str>>,
    /// What its checks of readiness came to, while it runs and has some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Box<Health>>,
    /// The number of its address in its node's block of the cluster network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<u16>,
    /// Why its task was last restarted. Released agents do not state it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_restart: Option<Box<LastRestart>>,
    /// Of a pod with a sandbox: its tasks, in the order of the spec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub containers: Vec<crate::pod::ContainerState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_times: Option<Box<PodTimes>>,
}

/// The life cycle of a Kubernetes pod, by its node's clock. Released agents do not state it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodTimes {
    pub created: WallTime,
    /// When it was told to stop.
    pub terminating: Option<WallTime>,
}

/// How far a claimed slot is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClaimState {
    /// Set aside and being started.
    Starting,
    /// The task runs.
    Running,
    /// The task ended and will be started again.
    Waiting {
        /// How it ended last.
        last: TaskEnd,
    },
    /// The task is being stopped for one that matters more: it is wanted elsewhere.
    Stopping,
}

/// The result of one allocation; immutable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// Which slot.
    pub slot: SlotId,
    /// Of which spec.
    pub generation: Generation,
    /// Of which tender.
    pub epoch: Epoch,
    /// How it ended.
    pub end: TaskEnd,
    /// When, by the claimant's clock.
    pub at: WallTime,
    /// How often the task was started again before.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub restarts: u32,
    /// Of a pod with a sandbox: all its tasks, in the order of the spec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub containers: Vec<crate::pod::ContainerState>,
    /// The final status update of a custom executor's task, as CBOR.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub final_update: Option<Box<crate::object::Blob>>,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl Claim {
    /// When its pod was told to stop.
    pub fn terminating_since(&self) -> Option<WallTime> {
        self.pod_times.as_ref()?.terminating
    }

    /// What its checks of one kind came to.
    pub fn checked(&self, concern: Concern) -> Option<HealthState> {
        match concern {
            Concern::Health => self.health.as_ref().map(|it| it.state),
            Concern::Readiness => self.readiness.as_ref().map(|it| it.state),
        }
    }

    /// Its place in the order of claims for its slot.
    pub fn rank(&self, node: NodeId) -> ClaimRank {
        ClaimRank { generation: self.generation, epoch: self.epoch, node }
    }

    /// Whether its task runs and, as far as can be told, does what it is for.
    pub fn is_ready(&self) -> bool {
        let mut checks = self.health.iter().chain(self.readiness.as_deref());
        let is_well = checks.all(|it| it.state == HealthState::Healthy);
        self.state == ClaimState::Running && is_well && !self.on_trial && self.ailing.is_none()
    }
}

impl Outcome {
    /// The place of the claim that it ends.
    pub fn rank(&self, node: NodeId) -> ClaimRank {
        ClaimRank { generation: self.generation, epoch: self.epoch, node }
    }
}

/// One entry of a log. The CBOR form is a map with the kind as its only key,
/// so a kind that this version does not know is kept, relayed and ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Record {
    /// The first of every log: who writes it, and all that it holds now.
    Open {
        /// Who.
        card: NodeCard,
        /// Its live claims, the first [`OPEN_CLAIMS_MAX`] of them; the others follow in the
        /// same append as claims. What is in neither is not held.
        holdings: Vec<Claim>,
    },
    /// The card changed.
    Card(NodeCard),
    /// A claim is new or moved on.
    Claim(Claim),
    /// An allocation ended; its claim with it.
    Outcome(Outcome),
    /// Its writer called for bids, and these came.
    Round(Round),
    /// A spec blob, which intent refers to by hash.
    Spec(#[serde(with = "blob")] Vec<u8>),
    /// A change of one of a job's documents.
    Intent {
        /// Which job's.
        job: JobId,
        /// Which of them: see [`Generation::chapter`].
        #[serde(default, skip_serializing_if = "is_zero")]
        chapter: u64,
        /// The Automerge change, uncompressed.
        #[serde(with = "blob")]
        change: Vec<u8>,
    },
    /// An invitation admitted somebody.
    Redeemed {
        /// Which invitation.
        invitation: NodeId,
        /// Who came in.
        subject: NodeId,
    },
    /// An invitation was made; its secret is not in it.
    Invited(Invitation),
    /// An invitation admits nobody any more, for good.
    Revoked {
        /// Which.
        invitation: NodeId,
    },
    /// A member was removed; in whoever's log it stands, its own signature counts.
    Removal(Removal),
    /// The first of a checkpoint, and of its batch: from here to its end the node says again all
    /// that still counts of what it wrote before. A log can be read from here.
    Checkpoint {
        /// Who writes it.
        card: NodeCard,
        /// All that it holds, told as in an opening.
        holdings: Vec<Claim>,
        /// Its earlier logs that need not be kept beside this.
        covers: Coverage,
    },
    /// Within a checkpoint: a change of a job's document that this log or an earlier one had first.
    FormerIntent {
        /// Which job's.
        job: JobId,
        /// Which of its documents.
        #[serde(default, skip_serializing_if = "is_zero")]
        chapter: u64,
        /// The earlier log's start.
        start: u64,
        /// The earlier log's nonce.
        nonce: u64,
        /// Start, nonce and number of the first record known to have had it; earlier versions do
        /// not say that.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        origin: Option<[u64; 3]>,
        /// The Automerge change, in that log's name.
        #[serde(with = "blob")]
        change: Vec<u8>,
    },
    /// Jobs that were removed a while ago: that is all that is left to know of them.
    Buried(Vec<JobId>),
    /// The last of a checkpoint: what it covers may be dropped.
    CheckpointEnd {
        /// The number of its first record: everything before that in this log is covered, too.
        first: u64,
        /// How many bytes of records it has, for its writer to know when another is worth it.
        bytes: u64,
    },
    /// An encoded [`Body`](crate::object::Body), which an object's document refers to by hash.
    ObjectBody(#[serde(with = "blob")] Vec<u8>),
    /// A change of an object's document.
    ObjectChange(ObjectChange),
    /// The key of an encrypted body, sealed for some members.
    ObjectKeys(ObjectKeys),
}

const KINDS: [&str; 18] = [
    "open",
    "card",
    "claim",
    "outcome",
    "round",
    "spec",
    "intent",
    "redeemed",
    "invited",
    "revoked",
    "removal",
    "checkpoint",
    "former-intent",
    "buried",
    "checkpoint-end",
    "object-body",
    "object-change",
    "object-keys",
];

/// The largest record: a spec with room for its frame.
pub const RECORD_BYTES_MAX: usize = 1024 * 1024;

/// The most claims that an opening carries: with names of every length they stay below
/// [`RECORD_BYTES_MAX`], with room for a few hundred bytes of reason each. A node that holds
/// more and put all into its opening could never open a log again.
pub const OPEN_CLAIMS_MAX: usize = 750;

impl Record {
    /// As stored, hashed and sent.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::to_cbor(self)
    }

    /// Reads a record; `None` for a kind that only newer versions know.
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, CodecError> {
        let failure = match codec::from_cbor(bytes) {
            Ok(record) => return Ok(Some(record)),
            Err(failure) => failure,
        };
        let value: ciborium::Value = codec::from_cbor(bytes)?;
        match value.as_map().map(Vec::as_slice) {
            Some([(ciborium::Value::Text(kind), _)]) if !KINDS.contains(&kind.as_str()) => Ok(None),
            _ => Err(failure),
        }
    }
}

/// What a node asks its own log to take.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "nearly every entry is a fact")]
pub enum Entry {
    /// A record as it is.
    Fact(Record),
    /// A change of one job's document, which becomes a [`Record::Intent`].
    Edit {
        /// Which job's.
        job: JobId,
        /// What changes.
        edit: crate::replica::intent::Edit,
    },
    /// Becomes a [`Record::ObjectChange`]. An append may contain one.
    EditObject(ObjectId, crate::replica::intent::Edit),
    /// A removal of a member, which is signed on the way and becomes a [`Record::Removal`].
    Remove {
        /// Who.
        node: NodeId,
        /// What becomes of those that it admitted.
        grants: Grants,
        /// When, for people.
        at: WallTime,
    },
}

/// What becomes of those whom a removed member admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Grants {
    /// They stay.
    Keep,
    /// They have to be admitted anew.
    Drop,
}

/// What the rest of the program is told of a record, once it is verified and durable.
#[derive(Clone, Debug, PartialEq)]
pub enum Update {
    /// A log opened: the node's holdings are these.
    Opened {
        /// Who it is.
        card: NodeCard,
        /// What it holds.
        holdings: Vec<Claim>,
    },
    /// A card changed.
    Card(NodeCard),
    /// A claim is new or moved on.
    Claim(Claim),
    /// An allocation ended.
    Outcome(Outcome),
    /// Something of a job was placed.
    Round(Round),
    /// A spec became known.
    Spec {
        /// Its name.
        hash: ContentHash,
        /// What it says.
        spec: crate::job::spec::JobSpec,
        /// Its stored bytes, if encoding it again would give others.
        blob: Option<Vec<u8>>,
    },
    /// A job's document changed; this is all it says now.
    Intent {
        /// Which job.
        job: JobId,
        /// What is wanted.
        intent: crate::replica::intent::JobIntent,
    },
    /// A member was removed, or was said to be in vain.
    Removal(Removal),
    /// These jobs were removed a while ago, and nothing else of them counts any more.
    Buried(Vec<JobId>),
    /// Of these buried jobs no log speaks any more.
    Forgotten(Vec<JobId>),
    /// A part of an object arrived.
    Object(ObjectId, ObjectUpdate),
}

impl Update {
    /// The update for a stored spec and its decoded form.
    pub fn of_spec(blob: Vec<u8>, spec: crate::job::spec::JobSpec) -> Self {
        let hash = ContentHash::of(&blob);
        let is_reproducible = spec.to_blob().is_ok_and(|(again, _)| again == hash);
        Self::Spec { hash, spec, blob: (!is_reproducible).then_some(blob) }
    }
}

#[cfg(test)]
mod tests;
