//! A request that is being applied, with all that another node needs to finish it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use gossip_core::id::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use super::{Cutover, Definition, Digest, History};
use crate::access::Identity;
use crate::file::project::{Condition, Home, Replace, ServiceRequest, UpRequest};
use crate::file::storage::Parts;

/// Above this number the oldest one is cancelled.
const ROLLOUTS_MAX: usize = 32;

/// What a request does with one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub replace: Replace,
    pub until: Condition,
    /// Identifies the service's job and its generation before the request.
    pub before: Option<Digest>,
    /// The fingerprint of that job.
    pub replaces: Option<Digest>,
}

/// What a conversion has found out before it stops anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConversionPlan {
    /// The names of the running members that it stops.
    pub users: Vec<String>,
    pub former_copies: Option<u8>,
    pub author: Option<u32>,
    /// The host paths that tasks have written, and that it copies into the project volume.
    pub written: BTreeSet<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    pub id: u32,
    /// A cluster that was restored from a backup does not go on with it.
    pub cluster: ClusterId,
    /// The node that applies it.
    pub node: NodeId,
    pub caller: Identity,
    /// The caller's uid on that node.
    pub host_user: Option<u32>,
    /// The revision that the request has made.
    pub makes: Option<u64>,
    /// Its services, without those that a later command has changed or stopped.
    pub steps: BTreeMap<String, Step>,
    pub orphans: BTreeSet<String>,
    pub copies: Option<u8>,
    pub parts: Parts,
    pub is_imported: bool,
    pub wait_timeout_s: Option<u32>,
    pub stop_timeout_s: Option<u32>,
    pub conversion: ConversionPlan,
    #[serde(default)]
    pub cutover: Option<Cutover>,
    /// Whether its caller has yet to deliver edited files.
    #[serde(default)]
    pub awaits_files: bool,
}

impl Rollout {
    /// The rest of its request. A step that is left has not changed since, so any later revision has its spec.
    pub fn request(&self, home: Home, current: &Definition) -> UpRequest {
        let request = |(name, step): (&String, &Step)| {
            let own = current.request(name, |other| self.steps.contains_key(other))?;
            Some((name.clone(), ServiceRequest { replace: step.replace, until: step.until, ..own }))
        };
        UpRequest {
            services: self.steps.iter().filter_map(request).collect(),
            prerequisites: current.prerequisites.clone(),
            orphans: self.orphans.clone(),
            copies: self.copies,
            parts: self.parts.clone(),
            is_imported: self.is_imported,
            wait_timeout_s: self.wait_timeout_s,
            stop_timeout_s: self.stop_timeout_s,
            ..UpRequest::new(home)
        }
    }
}

impl History {
    pub fn rollout(&self, id: u32) -> Option<&Rollout> {
        self.rollouts.iter().find(|rollout| rollout.id == id)
    }

    /// Keeps the rollouts that are under way from starting or removing these services.
    pub fn cancel(&mut self, is_meant: impl Fn(&str) -> bool) {
        self.rollouts.retain_mut(|rollout| {
            let before = rollout.steps.len() + rollout.orphans.len();
            rollout.steps.retain(|service, _| !is_meant(service));
            rollout.orphans.retain(|service| !is_meant(service));
            let left = rollout.steps.len() + rollout.orphans.len();
            left > 0 || left == before
        });
    }

    /// Adds a rollout. It takes over from a conversion, and from a removal of its services.
    pub fn begin(&mut self, rollout: Rollout) {
        self.rollouts.retain(|other| other.conversion.users.is_empty() && other.id != rollout.id);
        for other in &mut self.rollouts {
            other.orphans.retain(|service| !rollout.steps.contains_key(service));
        }
        self.rollouts.push(rollout);
        self.rollouts.drain(..self.rollouts.len().saturating_sub(ROLLOUTS_MAX));
    }
}
