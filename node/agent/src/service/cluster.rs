//! This node and its cluster in short, and going down.

use gossip_core::resources::Resources;
use starling_api::access::Role;
use starling_api::types::{Complaint, Copied, DownRequest, Replica, Status};
use starling_core::view::JobState;

use super::Service;
use super::nodes::removed_by;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::store::How;

impl Service {
    /// `GET /v1/status`.
    pub async fn status(&self, principal: &Principal) -> Result<Status, ServiceError> {
        principal.authorize(Role::Viewer, "status")?;
        let facts = self.parts.agent.facts.clone();
        let caller = principal.clone();
        let paths = super::nodes::paths(&self.parts.agent.gossip.peers());
        let observed = self.parts.problems.observe().await?;
        let mut warnings = facts.warnings.clone();
        warnings.extend(self.parts.agent.runtime.resolver_warning());
        warnings.extend(observed.warnings_for(principal));
        let listeners = self.parts.agent.listeners();
        let problems = Some(observed.problems_for(principal));
        let status = self
            .parts
            .agent
            .store
            .look(move |core, now| {
                let nodes = core.node_views(now.moment);
                let ready = || nodes.iter().filter(|node| node.state == "ready");
                let mut jobs = core.job_views();
                jobs.retain(|job| caller.sees(&job.namespace));
                let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
                let removed = core.own_removal().map(|removal| removed_by(core, removal));
                warnings.extend(crate::volumes::problems::retired_notices(core, &caller));
                let doubted =
                    nodes.iter().filter_map(|it| Some((it.name.clone(), it.judged.clone()?)));
                Status {
                    node: facts.node,
                    name: facts.name.clone(),
                    cluster: facts.cluster,
                    version: env!("CARGO_PKG_VERSION").to_owned(),
                    api_revision: starling_api::types::API_REVISION,
                    pid: std::process::id(),
                    started: facts.started,
                    addresses: facts.addresses.clone(),
                    operator_addresses: facts.operator_addresses.clone(),
                    listeners,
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
                    problems,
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

fn sum(parts: impl Iterator<Item = Resources>) -> Resources {
    parts.fold(Resources::default(), |sum, part| sum.checked_add(&part).unwrap_or(sum))
}
