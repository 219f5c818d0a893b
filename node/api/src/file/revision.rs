//! The history of a Compose project: its revisions, and the rollouts that apply them.
//!
//! The project's record has the [`History`]. What a revision runs is its [`Definition`], which is
//! stored apart and encrypted, because it has the values of secrets.
//!
//! Invariant: a revision's definition never changes.

mod changes;
mod cutover;
mod definition;
mod deployed;
mod guard;
mod rollout;
mod source;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use gossip_core::id::ContentHash;
use gossip_core::moment::WallTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::cutover::{
    AWAITED_FOR, Cutover, Guard, GuardChange, SavedData, Stage, bypass, unsaved_data,
};
pub use self::definition::{Definition, Digest, Model, Section, Service, fingerprint};
pub use self::deployed::DeployedConfig;
pub use self::guard::Submitter;
pub use self::rollout::{ConversionPlan, Rollout, Step};
pub use self::source::{ProjectFile, RevisionQuery, SourceFile};
use super::project::Condition;
use crate::types::Complaint;

const REVISIONS_MAX: usize = 10;
/// Above this size of all definitions, only two revisions stay.
const STORED_BYTES_MAX: u64 = 32 << 20;
/// How many of the newest revisions keep their images and shipped files in use.
const REVISIONS_WITH_IMAGES: u64 = 4;

/// What made a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum Source {
    Checkout {
        directory: PathBuf,
        commit: Option<String>,
    },
    /// The dashboard, or another client that sent the file as text.
    Api,
    Rollback {
        to: u64,
    },
    /// A rollback after a failed trial.
    Guard {
        to: u64,
    },
    /// A branch that the project follows.
    Git {
        url: String,
        commit: String,
    },
    /// New digests of the project's tags.
    Images,
    /// Commands for single jobs, containers, secrets or configs.
    Commands,
    DockerCompose,
    /// The project ran before it had a history.
    Existing,
}

impl Source {
    /// The earlier revision that it has returned to.
    pub fn target(&self) -> Option<u64> {
        match self {
            Self::Rollback { to } | Self::Guard { to } => Some(*to),
            _ => None,
        }
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Checkout { directory, commit: None } => directory.display().fmt(f),
            Self::Checkout { directory, commit: Some(commit) } => {
                write!(f, "{} at {commit:.8}", directory.display())
            }
            Self::Api => f.write_str("the dashboard or API"),
            Self::Rollback { to } => write!(f, "a rollback to {to}"),
            Self::Guard { to } => write!(f, "an automatic rollback to {to}"),
            Self::Git { url, commit } => write!(f, "{url} at {commit:.8}"),
            Self::Images => f.write_str("new images"),
            Self::Commands => f.write_str("job commands"),
            Self::DockerCompose => f.write_str("Docker Compose"),
            Self::Existing => f.write_str("the existing jobs"),
        }
    }
}

/// Who made a revision, and how.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Author {
    #[schemars(with = "u64")]
    pub time: WallTime,
    /// The caller and the node that it used. Null if only the effect was seen.
    pub actor: Option<String>,
    pub source: Source,
}

/// Where a definition is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunks {
    pub slot: u8,
    pub hashes: Vec<ContentHash>,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Revision {
    /// It follows the revision with the number before.
    pub number: u64,
    pub author: Author,
    /// Equal for revisions that run the same.
    pub version: Digest,
    pub chunks: Chunks,
    /// Whether it has containers of Docker Compose, which only that program can create again.
    pub has_containers: bool,
    /// Whether a service can run only on the home node.
    pub needs_home: bool,
    pub has_failed: bool,
    /// Why its rollout has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    pub is_rolled_back: bool,
    /// Why it has failed its trial.
    #[serde(default)]
    pub rejection: Option<String>,
    /// Whether that trial has outlived its node or agent, so that the release may not be at fault.
    #[serde(default)]
    pub was_interrupted: bool,
    /// The data as it has left it.
    #[serde(default)]
    pub data: Option<SavedData>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptImage {
    /// The last revision that has it.
    pub revision: u64,
    pub names: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Random, and set with the first revision. A later project of the same name has another.
    pub id: u32,
    /// Oldest first.
    pub revisions: Vec<Revision>,
    /// Those that are under way, oldest first.
    pub rollouts: Vec<Rollout>,
    pub images: BTreeMap<ContentHash, KeptImage>,
    /// What each service, secret and config was when it was last compared with the current revision.
    pub observed: BTreeMap<String, Digest>,
    /// The checkout that deployed last comes last.
    pub submitters: Vec<Submitter>,
}

impl History {
    pub fn current(&self) -> Option<&Revision> {
        self.revisions.last()
    }

    /// The number of the current revision, or 0.
    pub fn number(&self) -> u64 {
        self.current().map_or(0, |revision| revision.number)
    }

    pub fn get(&self, number: u64) -> Option<&Revision> {
        self.revisions.iter().find(|revision| revision.number == number)
    }

    /// Where the content of the next revision goes.
    pub fn free_slot(&self) -> u8 {
        let is_free =
            |slot: &u8| self.revisions.iter().all(|revision| revision.chunks.slot != *slot);
        (0..=u8::MAX).find(is_free).unwrap_or_default()
    }

    /// Records how a rollout of the revision has ended.
    pub fn set_failure(&mut self, number: u64, failure: Option<&str>) {
        if let Some(own) = self.get_mut(number) {
            own.has_failed = failure.is_some();
            own.failure = failure.map(|why| format!("{why:.400}"));
        }
    }

    /// Marks all revisions that run what the current one does.
    pub fn reject_current(&mut self) {
        let version = self.current().map(|current| current.version);
        let same = self.revisions.iter_mut().filter(|other| Some(other.version) == version);
        same.for_each(|revision| revision.is_rolled_back = true);
    }

    /// Adds the next revision, and forgets the oldest ones.
    pub fn push(&mut self, author: Author, definition: &Definition, chunks: Chunks) {
        let number = self.number() + 1;
        self.revisions.push(Revision {
            number,
            author,
            version: definition.version(),
            chunks,
            has_containers: definition.services.values().any(Service::is_container),
            needs_home: definition.needs_home(),
            has_failed: false,
            failure: None,
            is_rolled_back: false,
            rejection: None,
            was_interrupted: false,
            data: None,
        });
        // A series of failures must not push out the way back.
        let previous = self.previous().map(|revision| revision.number);
        let bytes = |all: &[Revision]| all.iter().map(|each| each.chunks.bytes).sum::<u64>();
        while self.revisions.len() > REVISIONS_MAX
            || (self.revisions.len() > 2 && bytes(&self.revisions) > STORED_BYTES_MAX)
        {
            self.revisions.remove(usize::from(Some(self.revisions[0].number) == previous));
        }
        let own = definition.services.values().filter(|service| !service.is_container());
        for image in own.flat_map(|service| service.spec.images()) {
            for id in image.ids() {
                let kept = self.images.entry(id).or_default();
                kept.revision = number;
                kept.names.insert(image.name.clone());
            }
        }
        self.images.retain(|_, kept| {
            kept.revision + REVISIONS_WITH_IMAGES > number || Some(kept.revision) == previous
        });
    }

    /// The revision that a rollback returns to: the named one, or else the last good one before the
    /// version that runs.
    pub fn target(&self, project: &str, named: Option<u64>) -> Result<&Revision, Complaint> {
        let missing = |message: String| {
            Complaint::new("no_such_revision", message)
                .hint("`starling compose history` lists the stored revisions")
        };
        let Some(number) = named else {
            return self.previous().ok_or_else(|| {
                missing(format!("the project {project} has no earlier revision to return to"))
                    .because("one that failed or was rolled back counts only if you name it")
            });
        };
        let found = self.get(number);
        let revision = found
            .ok_or_else(|| missing(format!("the project {project} has no revision {number}")))?;
        if revision.has_containers {
            let message = format!("revision {number} has containers of Docker Compose");
            return Err(Complaint::new("other_client", message)
                .hint("check that version out, and run `up`"));
        }
        Ok(revision)
    }

    fn previous(&self) -> Option<&Revision> {
        let current = self.current()?;
        let mut before = u64::MAX;
        for revision in self.revisions.iter().rev() {
            if revision.number >= before {
                continue;
            }
            let is_good =
                !(revision.has_failed || revision.is_rolled_back || revision.has_containers);
            if is_good && revision.version != current.version {
                return Some(revision);
            }
            // A rollback has also left behind the revisions that it skipped.
            if let Some(to) = revision.author.source.target() {
                before = to.saturating_add(1);
            }
        }
        None
    }

    pub fn view(&self, revision: &Revision, changes: Vec<String>) -> RevisionView {
        let is_current = revision.number == self.number();
        let state = match () {
            () if is_current
                && self.rollouts.iter().any(|each| each.makes == Some(revision.number)) =>
            {
                RevisionState::Applying
            }
            () if revision.is_rolled_back => RevisionState::RolledBack,
            () if revision.has_failed => RevisionState::Failed,
            () => RevisionState::Applied,
        };
        RevisionView {
            number: revision.number,
            author: revision.author.clone(),
            is_current,
            state,
            changes,
            rejection: revision.rejection.clone(),
            failure: revision.failure.clone(),
            checkpoint: revision.data.as_ref().map(|data| data.time.0),
        }
    }
}

/// What is stored for one revision.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Content {
    /// Keeps the hashes of its chunks from confirming a guess of a secret.
    pub salt: u128,
    /// What differs from the revision before.
    pub changes: Vec<String>,
    pub definition: Definition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RevisionState {
    Applying,
    Applied,
    Failed,
    RolledBack,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevisionView {
    pub number: u64,
    #[serde(flatten)]
    pub author: Author,
    pub is_current: bool,
    pub state: RevisionState,
    /// What differs from the revision before. It has no values of variables or secrets.
    pub changes: Vec<String>,
    /// Why it has failed its trial.
    pub rejection: Option<String>,
    /// Why its rollout has failed.
    #[serde(default)]
    pub failure: Option<String>,
    /// When the data was saved that a rollback to it can restore, in milliseconds.
    #[serde(default)]
    pub checkpoint: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevisionList {
    /// Null before the first revision.
    pub id: Option<String>,
    /// Oldest first.
    pub items: Vec<RevisionView>,
    /// Why the list may be outdated.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackRequest {
    /// Null for the last good revision before the version that runs.
    pub to: Option<u64>,
    /// What each service must reach. The default is `started`.
    pub until: Option<Condition>,
    pub wait_timeout_s: Option<u32>,
    pub stop_timeout_s: Option<u32>,
    /// Whether the project volume returns to its state at the end of that revision.
    #[serde(default)]
    pub with_data: bool,
    /// The request fails unless this is the current revision.
    pub parent: Option<u64>,
}

/// What a rollback would do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RollbackPlan {
    pub from: u64,
    pub to: u64,
    /// When the checkpoint was made, if the data returns to one.
    pub checkpoint: Option<WallTime>,
    /// The data that is not in the project volume.
    pub unsaved: BTreeSet<String>,
    /// What differs from the current revision.
    #[serde(default)]
    pub changes: Vec<String>,
}
