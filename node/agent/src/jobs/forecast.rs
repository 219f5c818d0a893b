//! What a job would come to, asked before it is submitted: nothing is kept, held or begun.
//!
//! ```text
//! POST /v1/plan ─▶ objections of a submission ─▶ each member's estimate ─▶ who would get what
//! ```

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use futures::future::join_all;
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::{Answer, Decline};
use gossip_core::resources::Resources;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};
use hyper::StatusCode;
use starling_api::access::Role;
use starling_api::forecast::{Forecast, Proposal, Successors};
use starling_core::Core;
use starling_core::view::{NodeView, Question};

use super::{JobManager, host_paths, take};
use crate::access::Principal;
use crate::error::validation::{bad, check};
use crate::error::{Gone, ServiceError, refusal};
use crate::peer;

impl JobManager {
    /// `POST /v1/plan`.
    pub(crate) async fn plan_job(
        &self,
        principal: &Principal,
        proposal: Proposal,
    ) -> Result<Forecast, ServiceError> {
        let mut proposal = proposal;
        self.agent.check_job(principal, &mut proposal.spec).await?;
        if let Some(job) = proposal.job.filter(|_| principal.namespace.is_some()) {
            super::find::job(self, (principal, Role::Viewer), &job.to_string()).await?;
        }
        predict(self, proposal, &mut Reserved::default()).await
    }
}

/// The capacity that earlier jobs of the same file would take on each node.
#[derive(Debug, Default)]
pub(crate) struct Reserved(BTreeMap<NodeId, Resources>);

impl Reserved {
    /// Cuts a node's bid down to what fits beside the earlier jobs.
    fn limit(&self, node: &NodeView, ask: &Resources, answer: &mut Answer) {
        let Some((free, taken)) = node.free.zip(self.0.get(&node.id)) else { return };
        let fits = usize::try_from(free.saturating_sub(taken).holds(ask)).unwrap_or(usize::MAX);
        if fits < answer.prices.len() {
            answer.prices.truncate(fits);
            let lacks = "earlier jobs in this file use its capacity".to_owned();
            answer.decline = Some(Decline::Full { lacks });
        }
    }
}

/// Predicts the placement of one job, and adds what it would take to `reserved`.
pub(crate) async fn predict(
    manager: &JobManager,
    proposal: Proposal,
    reserved: &mut Reserved,
) -> Result<Forecast, ServiceError> {
    let Proposal { mut spec, job: old } = proposal;
    take(&mut spec, None);
    check(&spec)?;
    let current = move |core: &Core, _| Some(core.state().spec_of(&old?)?.1.clone());
    let current = manager.agent.store.look(current).await?;
    host_paths::settle(manager, old.zip(current.as_ref()), &mut spec).await?;
    let job = old.unwrap_or_else(|| JobId::new(rand::random()));
    let wanted = with_image_volumes(manager, spec.clone()).await;
    let (vetted, before, nodes) = manager
        .agent
        .store
        .look(move |core, now| {
            let before = core.state().spec_of(&job).map(|(_, spec)| spec.clone());
            (
                core.vetted(&job, &wanted).map(|spec| core.promise(&spec)),
                before,
                core.node_views(now.moment),
            )
        })
        .await?;
    let promise = vetted.map_err(|reply| refusal(&reply))?;
    let (declines, unknown) = (Vec::new(), Vec::new());
    let mut forecast =
        Forecast { places: BTreeMap::new(), open: 0, successors: None, declines, unknown, promise };
    for group in &spec.groups {
        let present = before.as_ref().and_then(|spec| spec.group(&group.name));
        let is_replaced = |old: &GroupSpec| old.count.min(group.count) > 0 && !old.runs_like(group);
        if spec.kind == JobKind::Service && present.is_some_and(is_replaced) {
            let (spec, group) = (spec.clone(), group.name.clone());
            let question = Question { job, spec, group, present: 0, more: NonZeroU32::MIN };
            add_successors(forecast.successors.get_or_insert_default(), manager, &nodes, &question)
                .await;
        }
        if let Some((present, more)) = missing(&spec, group, present, &nodes) {
            let (spec, group) = (spec.clone(), group.name.clone());
            add_places(
                &mut forecast,
                manager,
                &nodes,
                Question { job, spec, group, present, more },
                reserved,
            )
            .await?;
        }
    }
    Ok(forecast)
}

/// How many copies of a group there are, and how many more there are to be.
fn missing(
    spec: &JobSpec,
    group: &GroupSpec,
    before: Option<&GroupSpec>,
    nodes: &[NodeView],
) -> Option<(u32, NonZeroU32)> {
    if spec.global {
        // Each node has its own already.
        let each = u32::try_from(nodes.len()).unwrap_or(u32::MAX);
        return NonZeroU32::new(each).filter(|_| before.is_none()).map(|each| (0, each));
    }
    let present = before.map_or(0, |group| group.count);
    let more = NonZeroU32::new(group.count.saturating_sub(present))?;
    Some((present, spec.max_concurrent.map_or(more, |most| most.min(more))))
}

/// Asks all members for one copy.
async fn add_successors(
    successors: &mut Successors,
    manager: &JobManager,
    nodes: &[NodeView],
    question: &Question,
) {
    let answers = join_all(nodes.iter().map(|node| estimate(manager, node, question))).await;
    for (node, answer) in nodes.iter().zip(answers) {
        let name = node.name.clone();
        match answer.map(|it| it.decline) {
            Ok(None) => successors.now.push(name),
            Ok(Some(Decline::Full { .. } | Decline::NotBidding { .. })) if !node.cordoned => {
                successors.later.push(name);
            }
            Ok(Some(why)) => successors.never.push((name, why.to_string())),
            Err(why) => successors.never.push((name, why)),
        }
    }
}

/// Asks all members for a group.
async fn add_places(
    forecast: &mut Forecast,
    manager: &JobManager,
    nodes: &[NodeView],
    question: Question,
    reserved: &mut Reserved,
) -> Result<(), ServiceError> {
    let ask = question.spec.group(&question.group).map(GroupSpec::ask).unwrap_or_default();
    let starts_now = question.spec.schedule.is_none();
    let of = &question;
    let asked = nodes.iter().map(|node| async move { (node, estimate(manager, node, of).await) });
    let mut answers: BTreeMap<NodeId, Answer> = BTreeMap::new();
    for (node, answer) in join_all(asked).await {
        match answer {
            Ok(mut answer) => {
                reserved.limit(node, &ask, &mut answer);
                let decline = answer.decline.as_ref();
                forecast.declines.extend(decline.map(|it| (node.name.clone(), it.to_string())));
                answers.insert(node.id, answer);
            }
            Err(why) => forecast.unknown.push((node.name.clone(), why)),
        }
    }
    // Of those that never run it none is missing where each node has one.
    let is_unfit = |it: &&Answer| matches!(it.decline, Some(Decline::Unfit { .. }));
    let unfit = answers.values().filter(is_unfit).count();
    let unfit = if question.spec.global { u32::try_from(unfit).unwrap_or(0) } else { 0 };
    let more = question.more.get().saturating_sub(unfit);
    let seen = move |core: &Core, now: starling_core::effect::Now| {
        let places = core.forecast(now.moment, &question, answers);
        places.into_iter().map(|(node, count)| (node, core.node_name(&node), count)).collect()
    };
    let places: Vec<(NodeId, String, u32)> = manager.agent.store.look(seen).await?;
    let placed: u32 = places.iter().map(|(.., count)| count).sum();
    forecast.open = forecast.open.saturating_add(more.saturating_sub(placed));
    for (node, name, count) in places {
        if starts_now {
            let taken = reserved.0.entry(node).or_default();
            *taken = taken.saturating_add(&ask.times(count));
        }
        *forecast.places.entry(name).or_default() += count;
    }
    Ok(())
}

/// What a member would bid, or why that is not known.
async fn estimate(
    manager: &JobManager,
    node: &NodeView,
    question: &Question,
) -> Result<Answer, String> {
    if node.me {
        return own(manager, question.clone()).await.map_err(|gone| gone.to_string());
    }
    if node.state != "ready" {
        return Err(format!("unreachable for {}s", node.heard_ms.map_or(0, |ms| ms / 1000)));
    }
    let told = peer::tell(&manager.agent, node.id, "/v1/local/estimate", question).await;
    let (status, bytes) = told.map_err(|error| error.to_string())?;
    match serde_json::from_slice(&bytes) {
        Ok(answer) if status == StatusCode::OK => Ok(answer),
        _ if status == StatusCode::NOT_FOUND => {
            Err("its version does not support planning".to_owned())
        }
        _ => Err(format!("it answered {}", status.as_u16())),
    }
}

async fn own(manager: &JobManager, question: Question) -> Result<Answer, Gone> {
    manager.agent.store.look(move |core, now| core.estimate(now.moment, &question)).await
}

/// `POST /v1/local/estimate`.
pub(crate) async fn local(
    State(manager): State<JobManager>,
    body: Result<Json<Question>, JsonRejection>,
) -> Result<Json<Answer>, ServiceError> {
    let Json(question) = body.map_err(|e| bad(e.body_text()))?;
    check(&question.spec)?;
    Ok(Json(own(&manager, question).await?))
}

/// Marks the volumes of the images that a member already has. Asks no registry.
pub(crate) async fn with_image_volumes(manager: &JobManager, mut spec: JobSpec) -> JobSpec {
    use crate::images::manage;
    let images = spec
        .tasks_mut()
        .filter(|it| it.run.container().is_some())
        .filter_map(|it| it.run.image_mut());
    let has_images = images.map(|it| it.pull = gossip_core::container::Pull::Never).count() > 0;
    if has_images
        && manage::pin(&manager.images, &manager.agent.own_principal(), &mut spec).await.is_ok()
    {
        let _reported_at_submission = manage::apply_config(&manager.images, &mut spec).await;
    }
    spec
}
