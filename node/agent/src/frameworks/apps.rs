//! What Marathon's API needs beyond the operations on jobs: app histories and groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::health::{Concern, HealthState};
use gossip_core::id::JobId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::reference;
use starling_api::Ack;
use starling_api::frameworks::marathon::groups::Groups;
use starling_api::frameworks::marathon::{self, App, Deletion};
use starling_core::Core;
use starling_core::effect::JobEdit;
use starling_core::view::{EndCause, Ended};

use super::Frameworks;
use crate::access::Principal;
use crate::error::{Gone, ServiceError};
use crate::objects::values;
use crate::store::{Addresses, Commit, Interest, Reader};

impl Frameworks {
    /// The live services of the caller's namespace that were made from app definitions: all, or
    /// `only` those among these jobs.
    pub(crate) async fn list_apps(
        &self,
        principal: &Principal,
        only: Option<BTreeSet<JobId>>,
    ) -> Result<Vec<App>, ServiceError> {
        let namespace = principal.default_namespace().to_owned();
        let look = move |Reader { core, counters, .. }: Reader<'_>| {
            let (state, addresses) = (core.state(), Addresses::of(core));
            let jobs = only.unwrap_or_else(|| {
                counters.listings.inc();
                state.services().map(|(job, _)| *job).collect()
            });
            let apps = jobs.iter().filter_map(|job| Some((job, state.spec_of(job)?.1))).filter(
                |(_, it)| it.namespace == namespace && it.labels.contains_key(marathon::ID_LABEL),
            );
            let app = |(job, spec): (&_, &gossip_core::spec::JobSpec)| {
                counters.jobs_read.inc();
                let intent = state.job(job).filter(|it| it.is_live())?;
                let versions = intent
                    .generations
                    .iter()
                    .filter_map(|it| Some((*it, state.spec(&it.spec)?.clone())));
                let is_ready = |slot| {
                    state
                        .claims(&slot)
                        .any(|(node, it)| it.is_ready() && !core.is_claim_lost(node, it))
                };
                let mut tasks = core.task_views(job, Ended::Hidden);
                // Marathon expunges an unreachable task once it is replaced or no longer wanted.
                tasks.retain(|task| {
                    let is_replaced = || {
                        state
                            .claims(&task.slot)
                            .any(|(node, claim)| !core.is_claim_lost(node, claim))
                    };
                    task.node.is_none_or(|node| !core.is_lost(&node))
                        || (spec.slots(job).any(|slot| slot == task.slot) && !is_replaced())
                });
                let mut given_back = core.task_views(job, Ended::Shown);
                given_back.retain(|task| task.ended && task.cause == Some(EndCause::GivenBack));
                let claims = tasks.iter().flat_map(|task| state.claims(&task.slot));
                let launches = claims.filter_map(|(node, claim)| {
                    let spec = state.spec(&claim.generation.spec)?;
                    let task = spec.group(&claim.slot.group)?.tasks.first()?;
                    let launched = marathon::Launched {
                        version: marathon::version_name(intent.submitted, claim.generation, spec),
                        host_ports: task
                            .app_ports_with(&claim.items)
                            .into_iter()
                            .filter_map(|port| port.on_host())
                            .collect(),
                        address: addresses.of_task(node, claim),
                        is_ready: claim
                            .checked(Concern::Readiness)
                            .map(|state| state == HealthState::Healthy),
                    };
                    Some(((claim.epoch.tender, claim.slot.index), launched))
                });
                let is_settled = spec.slots(job).all(is_ready)
                    && tasks.len() == spec.slots(job).count()
                    && !tasks.iter().any(|it| it.older);
                Some(App {
                    job: *job,
                    submitted: intent.submitted,
                    versions: versions.collect(),
                    launches: launches.collect(),
                    given_back,
                    tasks,
                    is_settled,
                })
            };
            apps.filter_map(app).collect()
        };
        Ok(self.agent.store.read(look).await?)
    }

    pub(crate) async fn list_deletions(
        &self,
        principal: &Principal,
    ) -> Result<Vec<Deletion>, ServiceError> {
        let namespace = principal.default_namespace().to_owned();
        let look = move |core: &Core, _| {
            let state = core.state();
            let reachable =
                state.all_claims().filter(|(node, claim)| !core.is_claim_lost(node, claim));
            let mut jobs: BTreeMap<JobId, bool> =
                reachable.map(|(_, claim)| (claim.slot.job, false)).collect();
            jobs.extend(core.unreachable_claims().map(|(_, claim)| (claim.slot.job, true)));
            let deletion = |(job, is_unreachable): (JobId, bool)| {
                let intent = state.job(&job).filter(|intent| !intent.is_live())?;
                let (mut generation, spec) =
                    state.spec_of(&job).filter(|(_, spec)| spec.namespace == namespace)?;
                let app = spec.labels.get(marathon::ID_LABEL)?.clone();
                generation.counter = generation.counter.saturating_add(1);
                let version = marathon::version_name(intent.submitted, generation, spec);
                Some(Deletion { job, app, generation, version, is_unreachable })
            };
            jobs.into_iter().filter_map(deletion).collect::<Vec<_>>()
        };
        Ok(self.agent.store.look(look).await?)
    }

    pub(crate) async fn list_groups(&self, principal: &Principal) -> Result<Groups, ServiceError> {
        let namespace = principal.default_namespace().to_owned();
        let look = move |core: &Core, _| {
            let own = core.state().values(Kind::Group).filter(|(it, _)| it.namespace == namespace);
            own.map(|(it, dependencies)| (it.name.clone(), dependencies)).collect()
        };
        Ok(self.agent.store.look(look).await?)
    }

    /// Stores a group's dependencies, or deletes the group. Its apps are jobs of their own.
    pub(crate) async fn set_group(
        &self,
        principal: &Principal,
        id: &str,
        dependencies: Option<Vec<String>>,
    ) -> Result<(), ServiceError> {
        let name = ObjectName::new(Kind::Group, principal.default_namespace(), id);
        values::put(&self.agent, principal, name, Ack::Replicated, dependencies).await?;
        self.agent.audit(principal, "set_group", id);
        Ok(())
    }
}

/// The least time between two searches for duplicates.
const INTERVAL: Duration = Duration::from_secs(1);

/// Of two apps with one id, which were created concurrently, stops the older. Marathon's API can
/// show only one.
pub(super) async fn stop_duplicates(frameworks: Frameworks) -> Result<(), Gone> {
    let mut watch = frameworks.agent.store.watch(Interest::Everything);
    loop {
        tokio::time::sleep(INTERVAL).await;
        watch.take();
        let commit = frameworks.agent.store.read(duplicates).await?;
        if commit.is_empty()
            || frameworks
                .agent
                .commit(&frameworks.agent.own_principal(), commit, Ack::Local)
                .await
                .is_ok()
        {
            watch.next().await?;
        }
    }
}

fn duplicates(reader: Reader<'_>) -> Commit {
    let (state, mut commit) = (reader.core.state(), Commit::default());
    let apps = state.services().filter_map(|(job, spec)| {
        Some((
            (&spec.namespace, spec.labels.get(marathon::ID_LABEL)?, &spec.name),
            state.job(job)?.submitted,
            *job,
        ))
    });
    let mut seen = BTreeSet::new();
    for (app @ (namespace, id, name), _, job) in apps.collect::<BTreeSet<_>>().into_iter().rev() {
        if !seen.insert(app) && reader.leads(id) {
            commit.edit(JobEdit::Stop(job));
            commit.operations.push(("stop_job", reference(namespace, name)));
        }
    }
    commit
}
