//! What the sequencer of a project does, and what the voters of its volume do for it.

use std::time::Duration;

use axum::extract::{DefaultBodyLimit, State};
use axum::routing::post;
use axum::{Json, Router};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::Generation;
use gossip_core::spec::reference;
use serde::{Deserialize, Serialize};
use starling_api::Ack;
use starling_api::file::project::ProjectRecord;
use starling_api::file::revision::Digest;
use starling_api::objects::Base64;
use starling_core::project_order::{Authority, Position, Round, Stamp, Verdict};
use tokio::time::{sleep, timeout};

use super::contents;
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::peer::{lasting, majority};
use crate::store::layouts::ProjectName;
use crate::store::projects::is_ordered;
use crate::store::{Commit, Reader};

pub(super) const PATH: &str = "/v1/local/projects/record";
const VOTER_PATH: &str = "/v1/local/projects/position";
/// How long a node waits for records that another one has.
const ARRIVES_WITHIN: Duration = Duration::from_secs(5);
const ROUND_WITHIN: Duration = Duration::from_secs(12);
const RETRY_AFTER: Duration = Duration::from_millis(200);

pub(crate) fn routes() -> Router<Agent> {
    // The chunks are in base64, and the record comes with them.
    let limit = DefaultBodyLimit::max(2 * contents::BYTES_MAX);
    Router::new().route(PATH, post(called).layer(limit)).route(VOTER_PATH, post(polled))
}

/// The node that orders a project's changes, as this node sees it.
#[derive(Debug)]
pub(crate) struct Sequencer {
    pub(crate) node: NodeId,
    pub(super) name: String,
    pub(crate) is_lost: bool,
    /// With its term. `None` while each node writes for itself, as the previous release does.
    pub(super) authority: Option<(Authority, u64)>,
    /// Whether the project runs without its home or belongs to Docker Compose, and half of the members can therefore change it.
    pub(crate) is_optional: bool,
}

impl Sequencer {
    pub(crate) fn of(reader: Reader<'_>, project: &ProjectName) -> Self {
        let (core, record) = (reader.core, project.record(reader));
        let is_member = |node: &NodeId| !core.state().is_out(node);
        let primary = majority::newest_report(core, &project.volume()).and_then(|(id, report)| {
            Some((report.primary.filter(is_member)?, Some((Authority::Volume(id), report.term))))
        });
        let home =
            record.home.as_ref().map(|home| home.node).filter(is_member).unwrap_or(core.me());
        let (node, authority) = match is_ordered(core.state()) {
            true => primary.unwrap_or((home, Some((Authority::Home(home), 0)))),
            false => (core.me(), None),
        };
        // A removal in the minority would win over a later release of the others.
        let (lost, reached): (Vec<_>, Vec<_>) =
            core.state().nodes().partition(|(node, _)| core.is_lost(node));
        let is_optional = primary.is_none()
            && reached.len() >= lost.len()
            && record.history.current().is_none_or(|own| own.has_containers || !own.needs_home);
        Self {
            node,
            name: core.node_name(&node),
            is_lost: core.is_lost(&node),
            authority,
            is_optional,
        }
    }
}

/// How a node writes that cannot reach the project's home.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fallback {
    /// Its record outranks all that the home writes meanwhile.
    NewHome,
    /// Its record merges with those of the home.
    Unordered,
}

/// How much a node knows of a project: its record, and its jobs with whether they are stopped.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    stamp: Stamp,
    jobs: Vec<(JobId, Option<Generation>, bool)>,
    /// The jobs of the caller's progress that have been removed.
    removed: Vec<JobId>,
}

impl Progress {
    pub(super) fn of(reader: Reader<'_>, project: &ProjectName) -> Self {
        let state = reader.core.state();
        let own = state.relevant_jobs().filter(|(job, intent)| {
            !intent.removed
                && state.spec_of(job).is_some_and(|(_, spec)| {
                    spec.namespace == project.namespace
                        && spec.project_service().is_some_and(|(name, _)| name == project.name)
                })
                && state.job(&gossip_core::state::State::successor(job)).is_none()
        });
        let jobs = own.map(|(job, intent)| (*job, intent.generation(), intent.stopped)).collect();
        Self { stamp: project.record(reader).order.stamp, jobs, removed: Vec::new() }
    }

    fn after(reader: Reader<'_>, project: &ProjectName, seen: &Self) -> Self {
        let is_removed = |job: &JobId| reader.core.state().job(job).is_some_and(|own| own.removed);
        let removed = seen.jobs.iter().map(|(job, ..)| *job).filter(is_removed).collect();
        Self { removed, ..Self::of(reader, project) }
    }

    /// Waits until this node knows as much. Returns whether it does.
    pub(super) async fn arrives(self, agent: &Agent, project: &ProjectName) -> Result<bool, Gone> {
        let project = project.clone();
        let is_known = move |reader: Reader<'_>| {
            let has = |(job, generation, is_stopped): &(JobId, _, bool)| {
                reader.core.state().job(job).is_some_and(|own| {
                    own.removed || (own.generation() >= *generation && (own.stopped || !is_stopped))
                })
            };
            let is_gone = |job: &JobId| reader.core.state().job(job).is_none_or(|own| own.removed);
            project.record(reader).order.stamp >= self.stamp
                && self.jobs.iter().all(has)
                && self.removed.iter().all(is_gone)
        };
        until(agent, is_known).await
    }
}

/// Returns whether the state came to this in time.
pub(super) async fn until(
    agent: &Agent,
    is_reached: impl Fn(Reader<'_>) -> bool + Clone + Send + 'static,
) -> Result<bool, Gone> {
    let mut changes = agent.store.changes();
    let wait = async move {
        while !agent.store.read(is_reached.clone()).await? {
            changes.changed().await.map_err(|_stopped| Gone)?;
        }
        Ok(true)
    };
    timeout(ARRIVES_WITHIN, wait).await.unwrap_or(Ok(false))
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Call {
    pub(super) project: ProjectName,
    /// The sequencer answers once it knows as much, so that its next caller learns it too.
    pub(super) seen: Progress,
    pub(super) write: Option<Box<Write>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Write {
    pub(super) principal: Principal,
    pub(super) parent: Digest,
    pub(super) record: ProjectRecord,
    pub(super) chunks: Vec<Base64>,
    pub(super) ack: Ack,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    /// What the caller must have before it goes on. A stale write was not stored.
    Current { progress: Progress, is_stale: bool },
    /// This node is not the sequencer, or not yet.
    Elsewhere,
}

async fn called(
    State(agent): State<Agent>,
    Json(call): Json<Call>,
) -> Result<Json<Reply>, ServiceError> {
    serve(&agent, &call, None).await.map(Json)
}

pub(super) async fn serve(
    agent: &Agent,
    Call { project, seen, write }: &Call,
    fallback: Option<Fallback>,
) -> Result<Reply, ServiceError> {
    let (key, me) = (project.clone(), agent.facts.node);
    let sequencer = agent.store.read(move |reader| Sequencer::of(reader, &key)).await?;
    let authority = match fallback {
        None if sequencer.node != me => return Ok(Reply::Elsewhere),
        None => sequencer.authority,
        Some(Fallback::NewHome) => Some((Authority::Home(me), 0)),
        Some(Fallback::Unordered) => None,
    };
    if !confirm(agent, project, authority).await? || !seen.clone().arrives(agent, project).await? {
        return Ok(Reply::Elsewhere);
    }
    let mut is_stale = false;
    if let Some(write) = write {
        match store(agent, project, write, authority).await {
            Err(error) if error.code() == "changed_before" => is_stale = true,
            Err(error) => return Err(error),
            Ok(stamp) => {
                let unknown =
                    |error: ServiceError| error.because("the change may still take effect");
                let is_confirmed = confirm(agent, project, authority).await.map_err(unknown)?;
                if !is_confirmed
                    || agent.project(project).await?.order.stamp.tenure() != stamp.tenure()
                {
                    return Ok(Reply::Elsewhere);
                }
            }
        }
    }
    let (key, seen) = (project.clone(), seen.clone());
    let progress = agent.store.read(move |reader| Progress::after(reader, &key, &seen)).await?;
    Ok(Reply::Current { progress, is_stale })
}

/// Stores the record with the content of its new revision, and deletes that of forgotten ones.
async fn store(
    agent: &Agent,
    project: &ProjectName,
    write: &Write,
    authority: Option<(Authority, u64)>,
) -> Result<Stamp, ServiceError> {
    let (old, mut commit) = (agent.project(project).await?, Commit::default());
    contents::stage(
        agent,
        project,
        (&old.history, &write.record.history),
        &write.chunks,
        &mut commit,
    )
    .await?;
    commit.operations.clear();
    let number = write.record.history.number();
    let target = format!("{} {number}", reference(&project.namespace, &project.name));
    commit.operations.extend((!write.chunks.is_empty()).then_some(("commit_revision", target)));
    let (key, parent, mut record) = (project.clone(), write.parent, write.record.clone());
    let stage = move |reader: Reader<'_>| {
        let (state, current) = (reader.core.state(), key.record(reader));
        // The volume may have got a primary, or the home may have moved, during the round.
        let is_replaced =
            authority.is_some_and(|(_, term)| position(reader, &key).term > term && term > 0);
        if current != old || Digest::of(&*current) != parent || is_replaced {
            return Err(super::changed_before(&key));
        }
        (record.order, record.is_shared) = (current.order.next(authority), !is_ordered(state));
        key.stage(reader, &record, &mut commit).map(|()| (commit, record.order.stamp))
    };
    let (commit, stamp) = agent.store.read(stage).await??;
    agent.commit(&write.principal, commit, write.ack).await.map(|_| stamp)
}

fn position(reader: Reader<'_>, project: &ProjectName) -> Position {
    let report = majority::newest_report(reader.core, &project.volume());
    Position {
        term: report.map_or(0, |(_, report)| report.term),
        stamp: project.record(reader).order.stamp,
    }
}

/// Returns whether this node still has its authority. A majority of the voters then has its record.
async fn confirm(
    agent: &Agent,
    project: &ProjectName,
    authority: Option<(Authority, u64)>,
) -> Result<bool, ServiceError> {
    let Some((Authority::Volume(_), term)) = authority else {
        return majority::confirm(agent, project.volume()).await.map(|()| true);
    };
    loop {
        let key = project.clone();
        let read = move |reader: Reader<'_>| {
            (position(reader, &key), majority::voters(reader.core, &key.volume()))
        };
        let (own, voters) = agent.store.read(read).await?;
        if own.term != term || voters.is_empty() {
            return Ok(false);
        }
        let verdict = poll(agent, project, Round::new(own, voters.len()), voters.clone()).await;
        if verdict.is_err() && majority::have_changed(agent, &project.volume(), &voters).await? {
            continue;
        }
        match verdict.map_err(|silent| majority::no_majority(agent, &project.volume(), &silent))? {
            Verdict::Confirmed => return Ok(true),
            Verdict::Replaced => return Ok(false),
            Verdict::Behind(stamp) => {
                if !(Progress { stamp, ..Progress::default() }).arrives(agent, project).await? {
                    return Ok(false);
                }
            }
        }
    }
}

/// Without a verdict, returns the names of the voters that gave no answer.
async fn poll(
    agent: &Agent,
    project: &ProjectName,
    mut round: Round,
    voters: Vec<(NodeId, String)>,
) -> Result<Verdict, Vec<String>> {
    let own = round.position();
    let ask = async |(node, name): (NodeId, String)| {
        let answer = timeout(ROUND_WITHIN, answer_of(agent, node, (project.clone(), own))).await;
        answer.ok().flatten().map(|position| (node, position)).ok_or(name)
    };
    let (mut pending, mut silent) =
        (FuturesUnordered::from_iter(voters.into_iter().map(ask)), Vec::new());
    while let Some(answer) = pending.next().await {
        match answer.map(|(node, position)| round.reply(node, position)) {
            Ok(Some(verdict)) => return Ok(verdict),
            Ok(None) => {}
            Err(name) => silent.push(name),
        }
    }
    silent.sort();
    Err(silent)
}

async fn answer_of(
    agent: &Agent,
    node: NodeId,
    question: (ProjectName, Position),
) -> Option<Position> {
    if node == agent.facts.node {
        return Some(question.1);
    }
    while !agent.store.look(move |core, _| core.is_lost(&node)).await.ok()? {
        match lasting::call::<Position>(agent, node, VOTER_PATH, &question).await {
            Ok(position) if position.can_answer(question.1) => return Some(position),
            _ => sleep(RETRY_AFTER).await,
        }
    }
    None
}

async fn polled(
    State(agent): State<Agent>,
    Json((project, primary)): Json<(ProjectName, Position)>,
) -> Result<Json<Position>, ServiceError> {
    let key = project.clone();
    until(&agent, move |reader| position(reader, &key).can_answer(primary)).await?;
    Ok(Json(agent.store.read(move |reader| position(reader, &project)).await?))
}
