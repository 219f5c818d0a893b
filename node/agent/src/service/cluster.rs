//! This node and its cluster in short, and going down.

use std::path::Path;
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::resources::Resources;
use gossip_core::room::Room;
use gossip_core::twin::Twin;
use starling_api::access::Role;
use starling_api::member_types::RemovedBy;
use starling_api::types::{Complaint, Copied, DownRequest, Replica, Status};
use starling_core::Core;
use starling_core::view::JobState;

use super::Service;
use super::nodes::removed_by;
use crate::access::Principal;
use crate::agent::flaws::Flaw;
use crate::error::{ErrorKind, ServiceError};
use crate::jobs::conflicts;
use crate::store::{How, Reader};

impl Service {
    /// `GET /v1/status`.
    pub async fn status(&self, principal: &Principal) -> Result<Status, ServiceError> {
        principal.authorize(Role::Viewer, "status")?;
        let (facts, flaws) = (self.parts.agent.facts.clone(), self.parts.flaws.all());
        let caller = principal.clone();
        let paths = super::nodes::paths(&self.parts.agent.gossip.peers());
        let network =
            [self.parts.agent.runtime.network_warnings(), self.parts.network.warnings()].concat();
        let status = self
            .parts
            .agent
            .store
            .read(move |reader @ Reader { core, now, .. }| {
                let nodes = core.node_views(now.moment);
                let ready = || nodes.iter().filter(|node| node.state == "ready");
                let jobs = core.job_views();
                let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
                let removed = core.own_removal().map(|removal| removed_by(core, removal));
                let mut warnings = facts.warnings.clone();
                warnings.extend(network);
                let last_word = removed.as_ref().map(|removed| farewell(removed, facts.node));
                warnings.extend(last_word);
                warnings.extend(short(core.room(), &facts.data));
                warnings.extend(core.clock_is_off().map(odd_clock));
                warnings.extend(core.twin().map(|twin| doubled(core, twin, &facts.data)));
                let unsettled = Some(conflicts::unsettled(core).count()).filter(|count| *count > 0);
                warnings.extend(unsettled.map(|count| {
                    format!("{count} jobs have conflicting changes; see `starling conflicts`")
                }));
                warnings.extend(conflicts::conflict_warning(reader));
                warnings.extend(crate::volumes::problems::warnings(core, &caller));
                warnings.extend(crate::objects::commands::missing_warnings(core, &caller));
                if caller.namespace.is_none() {
                    warnings.extend(crate::backups::status::warnings(core, now.wall));
                }
                let is_member = |author: &NodeId| core.state().node(author).is_some();
                let flaws = flaws.into_iter().filter(|(author, _)| is_member(author));
                warnings
                    .extend(flaws.map(|(author, flaw)| refused(&core.node_name(&author), &flaw)));
                let doubted =
                    nodes.iter().filter_map(|it| Some((it.name.clone(), it.judged.clone()?)));
                Status {
                    node: facts.node,
                    name: facts.name.clone(),
                    cluster: facts.cluster,
                    version: env!("CARGO_PKG_VERSION").to_owned(),
                    pid: std::process::id(),
                    started: facts.started,
                    addresses: facts.addresses.clone(),
                    operator_addresses: facts.operator_addresses.clone(),
                    listeners: facts.listeners.clone(),
                    capacity: core.ledger().capacity(),
                    free: core.ledger().free(),
                    view: core.freshness(now.moment),
                    cluster_capacity: sum(ready().map(|node| node.capacity)),
                    cluster_free: sum(ready().filter_map(|node| node.free)),
                    jobs_live: count(jobs.iter().filter(|job| job.state.is_live()).count()),
                    jobs_pending: count(
                        jobs.iter().filter(|job| job.state == JobState::Pending).count(),
                    ),
                    tasks_running: jobs.iter().map(|job| job.running).sum(),
                    warnings,
                    removed,
                    doubted: doubted.collect(),
                    paths,
                }
            })
            .await?;
        Ok(status)
    }

    /// `GET /v1/state`.
    pub async fn replica_state(&self, principal: &Principal) -> Result<Replica, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "replica_state")?;
        let heads = self.parts.agent.gossip.heads().await.into_iter();
        let heads =
            heads.map(|(log, next)| (format!("{}/{}/{:x}", log.node, log.start, log.nonce), next));
        let hash =
            self.parts.agent.store.look(|core, _| core.state().canonical_hash().ok()).await?;
        Ok(Replica { hash, heads: heads.collect() })
    }

    /// `POST /v1/backup`: makes a copy of the journal in the data directory, where only those can
    /// read it who could read the journal. With the key beside it, it is this host.
    pub async fn back_up(&self, principal: &Principal) -> Result<Copied, ServiceError> {
        principal.authorize_cluster(Role::Admin, "back_up")?;
        let path = self.parts.agent.facts.data.join("journal.copy");
        self.parts.agent.gossip.copy_journal(path.clone()).await.map_err(|error| {
            let complaint = Complaint::new("no_copy", "the journal cannot be copied")
                .because(starling_api::text::chain(&error))
                .hint("free disk space; see `starling status`");
            ServiceError::new(ErrorKind::Internal, complaint)
        })?;
        self.parts.agent.audit(principal, "back_up", &self.parts.agent.facts.name);
        Ok(Copied { path })
    }

    /// `POST /v1/down`.
    pub async fn shut_down(
        &self,
        principal: &Principal,
        request: DownRequest,
    ) -> Result<(), ServiceError> {
        principal.authorize_cluster(Role::Admin, "shut_down")?;
        let how = if request.stop_tasks { How::TasksStop } else { How::TasksStay };
        self.parts.agent.audit(principal, "shut_down", &self.parts.agent.facts.name);
        self.parts.agent.store.down(how).await?;
        Ok(())
    }
}

/// What is to be known of a member whose records do not hold.
fn refused(author: &str, flaw: &Flaw) -> String {
    let Flaw { count, last } = flaw;
    let what = if *count == 1 { "an invalid record" } else { "invalid records" };
    format!("{author} wrote {what}, which members ignore ({count}, the last: {last})")
}

/// What is to be known of a full disk.
fn short(room: Room, data: &Path) -> Option<String> {
    let what = match room {
        Room::Enough => return None,
        Room::Reserve => "this node accepts no new tasks and is using its reserve",
        Room::Nothing => "the reserve is also full, and nothing is stored until space is freed",
    };
    let data = data.display();
    Some(format!("the disk of {data} is full: {what}. Its tasks keep running; free disk space"))
}

/// What follows from a clock that most members contradict.
fn odd_clock(ahead_ms: i64) -> String {
    let by = Duration::from_secs(ahead_ms.unsigned_abs() / 1000);
    let which = if ahead_ms > 0 { "behind" } else { "ahead of" };
    format!(
        "the clock of this host is {by:?} {which} those of most members: other nodes start \
         scheduled jobs. Synchronize it with `timedatectl set-ntp true`"
    )
}

/// What is to be known of another agent with this host's key.
fn doubled(core: &Core, twin: Twin, data: &Path) -> String {
    let what = "another agent has this host's key: was its data directory or machine cloned?";
    match twin {
        Twin::Outside(by) => {
            let by = core.node_name(&by);
            format!(
                "{what} {by} rejected the other agent. This host's tasks keep running, and it \
                 accepts new ones a minute after that agent stops; see `starling status` there"
            )
        }
        Twin::Inside(by) => format!(
            "{what} {} is connected to it and rejected this agent, which accepts no new tasks; \
             its tasks keep running. If this host is the clone: starling down, move {} away, \
             then starling join TOKEN",
            core.node_name(&by),
            data.display()
        ),
    }
}

/// What the user of a removed host is told.
fn farewell(removed: &RemovedBy, me: NodeId) -> String {
    let (whom, by) = (&removed.whom, &removed.by.name);
    if whom.id == me {
        return format!(
            "{by} removed this host from its cluster: it is disconnected and accepts no tasks. \
             Run starling down, then starling up --new (a new cluster) or starling join --new \
             TOKEN; both create a new identity"
        );
    }
    format!(
        "{by} removed {}, through which this host was admitted: it is disconnected and accepts \
         no tasks. Run starling down, then starling join TOKEN with a new invitation",
        whom.name
    )
}

fn sum(parts: impl Iterator<Item = Resources>) -> Resources {
    parts.fold(Resources::default(), |sum, part| sum.checked_add(&part).unwrap_or(sum))
}
