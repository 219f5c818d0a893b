//! Decides whether a node allows a new version of a job its host paths, and marks the job for the
//! scheduler. A local user gets a new grant. Anyone else keeps one only for the same program.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use axum::Json;
use axum::extract::State;
use gossip_core::container::{HostGrant, is_guarded};
use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::spec::{GroupSpec, JobSpec, Program};
use starling_api::types::Complaint;
use starling_core::Core;

use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::grants::{Grant, Grants, fingerprint, paths};
use crate::peer::{self, http::decode_reply};

pub(crate) const PATH: &str = "/v1/local/host-grant";
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// What the state says of one group.
struct Facts {
    /// Its versions that have a grant, oldest first.
    granted: Vec<GroupSpec>,
    /// The nodes with `--trust-jobs` that may run it.
    trusting: BTreeSet<NodeId>,
    may_run_here: bool,
}

impl Facts {
    fn of(core: &Core, job: Option<JobId>, group: &GroupSpec) -> Self {
        let state = core.state();
        let lineage =
            job.iter().flat_map(|job| state.lineage(job)).filter_map(|job| state.job(&job));
        let versions = lineage
            .flat_map(|intent| &intent.generations)
            .filter_map(|version| state.spec(&version.spec)?.group(&group.name));
        let eligible = || state.nodes().filter(|(node, card)| group.may_be_on(node, card));
        Self {
            granted: versions.filter(|old| old.host_grant.is_some()).cloned().collect(),
            trusting: eligible()
                .filter(|(_, card)| card.trusts_jobs)
                .map(|(node, _)| *node)
                .collect(),
            may_run_here: eligible().any(|(node, _)| *node == core.me()),
        }
    }
}

fn live_node(group: &GroupSpec) -> Option<NodeId> {
    group.tasks.iter().find_map(|task| Some(task.run.container()?.live_paths.as_ref()?.node))
}

fn has_guarded_path(node: &NodeId, group: &GroupSpec) -> bool {
    paths(node, group).iter().any(|(path, how)| is_guarded(path, *how))
}

/// Sets the grants of a spec whose images are pinned, and returns notices. `job` is the one that it
/// updates or continues.
pub(crate) async fn settle(
    agent: &Agent,
    principal: &Principal,
    job: Option<JobId>,
    spec: &mut JobSpec,
) -> Result<Vec<String>, ServiceError> {
    let (me, name, mut notices) = (agent.facts.node, spec.reference(), Vec::new());
    let (is_kept, is_held) = (spec.project_service().is_some(), spec.is_held());
    let is_project = spec.project().is_some();
    for group in &mut spec.groups {
        group.host_grant = None;
        if paths(&me, group).is_empty() && live_node(group).is_none() {
            continue;
        }
        let copy = group.clone();
        let facts = agent.store.look(move |core, _| Facts::of(core, job, &copy)).await?;
        let last = facts.granted.last().and_then(|old| Some((old.host_grant?.node, old)));
        let chosen = group.pinned_node().or(live_node(group)).or(last.map(|(node, _)| node));
        let node = chosen.unwrap_or(me);
        if facts.trusting.contains(&node) {
            continue;
        }
        let wanted = HostGrant { node, fingerprint: fingerprint(&node, &name, group) };
        // A job that a trusting node can run was probably written for that node's files.
        let is_meant = chosen.is_some()
            || facts.trusting.is_empty()
            || (job.is_none()
                && paths(&me, group).iter().all(|(path, _)| std::path::Path::new(path).exists()));
        let mut refused = None;
        let mut why = "only root or the path's owner can allow that, on that node".to_owned();
        if let Some(uid) =
            principal.host_user.filter(|_| node == me && facts.may_run_here && is_meant)
        {
            let grant = Grant { job: name.clone(), uid, is_kept, ..Grant::default() };
            match record(agent, grant, wanted.fingerprint, group).await? {
                Ok(is_needed) => {
                    group.host_grant = is_needed.then_some(wanted);
                    continue;
                }
                Err(path) => {
                    why = format!("{} does not belong to the caller", path.display());
                    refused = Some(path);
                }
            }
        }
        // A held job runs nothing, and only opens the files of the one that it continues.
        let image = |group: &GroupSpec| group.tasks.first()?.run.image()?.id;
        let same = facts
            .granted
            .iter()
            .rfind(|old| old.host_grant == Some(wanted) || (is_held && image(old) == image(group)));
        group.host_grant = same.and_then(|old| old.host_grant);
        if same.is_none() && is_kept && is_recorded(agent, wanted).await {
            group.host_grant = Some(wanted);
        }
        // A link may lead elsewhere than when the path was granted.
        if let Some(path) = &refused {
            group.host_grant.take_if(|old| {
                Grants::of(&agent.facts.data)
                    .get(&old.fingerprint)
                    .is_none_or(|record| !record.paths.contains_key(path))
            });
        }
        // A path that looks open may lead to a guarded one, which only its node knows.
        let has_link = last.is_some_and(|(_, old)| !has_guarded_path(&node, old));
        if group.host_grant.is_some() || !(has_link || has_guarded_path(&node, group)) {
            continue;
        }
        let node_name = agent.store.look(move |core, _| core.node_name(&node)).await?;
        for task in &mut group.tasks {
            if let Program::Container(container) = &mut task.run
                && container.live_paths.take().is_some()
            {
                notices.push(format!(
                    "{name} uses shipped copies instead of the paths of {node_name}: {why}"
                ));
            }
        }
        let denied =
            paths(&node, group).into_iter().find(|(path, how)| has_link || is_guarded(path, *how));
        // A new job may wait for a node with `--trust-jobs`. Nothing that works is given up for that.
        if let Some((path, _)) =
            denied.filter(|_| facts.trusting.is_empty() && (last.is_some() || is_project))
        {
            let path = refused.map_or(path, |path| path.display().to_string());
            return Err(denial(&name, &path, &node_name).because(why));
        }
    }
    Ok(notices)
}

pub(crate) fn denial(job: &str, path: &str, node: &str) -> ServiceError {
    let complaint =
        Complaint::new("host_path_denied", format!("{job} may not use {path} of {node}"));
    let hint = format!(
        "run this on {node} as root or as the path's owner, move the files below /srv, or start {node} with --trust-jobs"
    );
    ServiceError::new(ErrorKind::Forbidden, complaint.hint(hint))
}

/// Returns whether the group needs the record, or else a path that the user may not grant.
async fn record(
    agent: &Agent,
    grant: Grant,
    name: ContentHash,
    group: &GroupSpec,
) -> Result<Result<bool, std::path::PathBuf>, ServiceError> {
    let (grants, wanted) = (Grants::of(&agent.facts.data), paths(&agent.facts.node, group));
    let store = grants.clone();
    let write = move || match store.review(grant.uid, &wanted) {
        Ok(paths) if !paths.is_empty() => {
            store.put(&name, &Grant { paths, ..grant }).map(|()| Ok(true))
        }
        other => Ok(other.map(|_| false)),
    };
    let written =
        tokio::task::spawn_blocking(write).await.map_err(|_cancelled| Gone)?.map_err(|error| {
            let complaint =
                Complaint::new("host_path_denied", "cannot record the permission for a host path");
            ServiceError::new(
                ErrorKind::Internal,
                complaint.because(error).hint("check the agent's disk"),
            )
        })?;
    if written == Ok(true)
        && let Some(used) = agent.store.look(|core, _| in_use(core)).await?
    {
        agent.tasks.spawn_blocking(move || grants.collect(&used, SystemTime::now()));
    }
    Ok(written)
}

/// `None` while a damaged journal is being recovered.
fn in_use(core: &Core) -> Option<BTreeSet<ContentHash>> {
    let versions = core
        .state()
        .jobs()
        .filter(|(_, intent)| !intent.removed)
        .flat_map(|(_, intent)| &intent.generations);
    let groups = versions
        .filter_map(|version| core.state().spec(&version.spec))
        .flat_map(|spec| &spec.groups);
    (!core.is_rescued())
        .then(|| groups.filter_map(|group| Some(group.host_grant?.fingerprint)).collect())
}

async fn is_recorded(agent: &Agent, HostGrant { node, fingerprint }: HostGrant) -> bool {
    if node == agent.facts.node {
        return local(State(agent.clone()), Json(fingerprint)).await.0;
    }
    match tokio::time::timeout(ANSWER_WITHIN, peer::tell(agent, node, PATH, &fingerprint)).await {
        Ok(Ok((status, body))) => decode_reply(status, &body).unwrap_or(false),
        _ => false,
    }
}

/// Whether this node has allowed this version of a Compose service.
pub(crate) async fn local(
    State(agent): State<Agent>,
    Json(fingerprint): Json<ContentHash>,
) -> Json<bool> {
    Json(Grants::of(&agent.facts.data).get(&fingerprint).is_some_and(|grant| grant.is_kept))
}
