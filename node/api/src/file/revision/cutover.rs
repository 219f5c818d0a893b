//! A rollout that stops the whole project while its clients wait: a guarded update, or a rollback of data.
//!
//! ```text
//! Stop ─▶ Restore ─▶ Start ─▶ Open
//!   └────────┴─────────┴─▶ Revert ─▶ a cutover back to the revision that it left
//! ```
//!
//! Each stage can be repeated. It is stored on a majority before the next one begins.
//!
//! Invariant: no client is let in before `Open`, and nothing leads from there to `Revert`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::container::NetworkSpec;
use gossip_core::moment::WallTime;
use gossip_core::spec::JobSpec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{History, Revision, Rollout, Source};
use crate::file::storage::{Layout, volume_name};

/// How long a command or a backup waits for a cutover.
pub const AWAITED_FOR: Duration = Duration::from_secs(600);
/// How many of the newest revisions keep their checkpoints when another is made.
const CHECKPOINTS_KEPT: usize = 2;

/// How a project's updates are tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Guard {
    /// For how many seconds all services must run without a fault.
    pub trial_s: u32,
    /// How long a service without a health check may take to start and open its ports.
    pub start_s: u32,
}

impl Guard {
    pub const SECONDS_MAX: u32 = 3600;
}

impl Default for Guard {
    fn default() -> Self {
        Self { trial_s: 15, start_s: 120 }
    }
}

/// What a request does with its project's guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum GuardChange {
    On(Guard),
    Off,
}

/// The project's data at the end of a revision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedData {
    /// A checkpoint of the project volume.
    pub id: u64,
    pub time: WallTime,
    pub layout: Layout,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The services are stopped, and their data is saved.
    #[default]
    Stop,
    Restore,
    Start,
    Open,
    Revert {
        restores_data: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cutover {
    pub stage: Stage,
    /// The revision that ran before.
    pub leaves: u64,
    /// Set if the new revision is on trial.
    pub trial: Option<Guard>,
    pub restores: Option<SavedData>,
    /// Whether it undoes another cutover.
    pub is_revert: bool,
    /// The services that ran before, each with whether it worked.
    pub running: BTreeMap<String, bool>,
    /// The published ports and the routes that answered before.
    pub entrances: BTreeSet<String>,
    /// How a client can reach the project although it is held.
    pub bypass: Option<String>,
    /// How often its services have failed to start.
    pub attempts: u8,
}

impl Cutover {
    /// What its stage does, for a user who follows it.
    pub fn describe(&self) -> Option<String> {
        Some(match self.stage {
            Stage::Stop => "holding clients, and stopping the services".to_owned(),
            Stage::Restore => "restoring the data".to_owned(),
            Stage::Start => format!("trial: all services must work for {} s", self.trial?.trial_s),
            Stage::Open => return None,
            Stage::Revert { .. } => format!("returning to revision {}", self.leaves),
        })
    }

    /// Whether only the project's own tasks can reach it. Requests in flight still reach the
    /// revision that it leaves, and the checkpoint has their writes.
    pub fn is_sealed(&self) -> bool {
        let is_safe = self.stage == Stage::Open || (self.stage == Stage::Stop && !self.is_revert);
        self.bypass.is_none() && !is_safe
    }
}

/// Why clients of this job cannot be held.
pub fn bypass(spec: &JobSpec) -> Option<String> {
    let tasks = || spec.groups.iter().flat_map(|group| &group.tasks);
    let name = spec.reference();
    if tasks().any(|task| task.run.container().is_none_or(|own| own.network == NetworkSpec::Host)) {
        return Some(format!("{name} uses its host's network"));
    }
    let port = tasks().flat_map(|task| task.ports()).next()?;
    Some(format!("{name} publishes its port {} on one node or address only", port.container))
}

/// The data that a job can change, and that no checkpoint of its project has.
pub fn unsaved_data(spec: &JobSpec) -> BTreeSet<String> {
    let own = spec.project().map(volume_name);
    let volumes = spec.groups.iter().flat_map(|group| group.volumes());
    let named = volumes.filter(|(name, is_written)| *is_written && own.as_deref() != Some(*name));
    let anonymous = spec.has_anonymous_volumes();
    (named.map(|(name, _)| format!("the volume {name}")))
        .chain(spec.written_paths().map(str::to_owned))
        .chain(anonymous.then(|| format!("the anonymous volumes of {}", spec.reference())))
        .collect()
}

impl History {
    /// A project has at most one at a time.
    pub fn cutover(&self) -> Option<(&Rollout, &Cutover)> {
        self.rollouts.iter().find_map(|rollout| Some((rollout, rollout.cutover.as_ref()?)))
    }

    pub fn cutover_mut(&mut self) -> Option<&mut Cutover> {
        self.rollouts.iter_mut().find_map(|rollout| rollout.cutover.as_mut())
    }

    pub fn get_mut(&mut self, number: u64) -> Option<&mut Revision> {
        self.revisions.iter_mut().find(|revision| revision.number == number)
    }

    /// The checkpoints that stay when another is made.
    pub fn kept_checkpoints(&self) -> BTreeSet<u64> {
        let all = self.revisions.iter().rev().filter_map(|revision| revision.data.as_ref());
        // After a series of failures, the newest ones have only the data of failed releases.
        let good = self.revisions.iter().rev().filter(|revision| !revision.has_failed);
        let restored = self.cutover().and_then(|(_, cutover)| cutover.restores.as_ref());
        let way_back = restored.or(good.filter_map(|revision| revision.data.as_ref()).next());
        all.take(CHECKPOINTS_KEPT).chain(way_back).map(|data| data.id).collect()
    }

    /// Forgets the checkpoints that a new one has replaced.
    pub fn save_data(&mut self, number: u64, data: SavedData) {
        let kept = self.kept_checkpoints();
        for revision in &mut self.revisions {
            revision.data.take_if(|own| !kept.contains(&own.id));
        }
        self.get_mut(number).into_iter().for_each(|revision| revision.data = Some(data.clone()));
    }

    /// The first reason is kept.
    pub fn reject(&mut self, number: u64, why: &str) {
        if let Some(own) = self.get_mut(number) {
            own.has_failed = true;
            own.rejection.get_or_insert_with(|| format!("{why:.400}"));
        }
    }

    /// The revision that has failed its trial, unless a command has made another since.
    pub fn rejected(&self) -> Option<&Revision> {
        for revision in self.revisions.iter().rev() {
            if revision.rejection.is_some() {
                return Some(revision);
            } else if !matches!(revision.author.source, Source::Guard { .. }) {
                break;
            }
        }
        None
    }
}
