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
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};
use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use starling_core::Core;
use starling_core::promise::Promise;
use starling_core::view::{NodeView, Question};

use super::answer::{Refused, refusal};
use super::jobs::{bad, check, take};
use super::peer;
use crate::agent::{Doors, Gone};

/// A job that may be submitted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// What it would be.
    pub(crate) spec: JobSpec,
    /// Which job is to become so; none, where it is a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) job: Option<JobId>,
}

/// What would come of it, if it came now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Forecast {
    /// How many copies that there are not yet each node would get, by its name.
    pub(crate) places: BTreeMap<String, u32>,
    /// Copies that no node has room for now.
    pub(crate) open: u32,
    /// Where the copies that there are would be replaced: who could run their successors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) successors: Option<Successors>,
    /// Who would take no more, and why.
    pub(crate) declines: Vec<(String, String)>,
    /// Who did not answer, and why.
    pub(crate) unknown: Vec<(String, String)>,
    /// What its copies may count on when a node is lost.
    pub(crate) promise: Promise,
}

/// Who could run the next version of a service, by their names. Which of them gets a copy is decided
/// when its turn comes, by what is free then.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Successors {
    /// Those that have room for one beside all that runs.
    pub(crate) now: Vec<String>,
    /// Those where something has to go first, as an older copy may.
    pub(crate) later: Vec<String>,
    /// The others, and why.
    pub(crate) never: Vec<(String, String)>,
}

/// `POST /v1/plan`.
pub(super) async fn plan(
    State(doors): State<Doors>,
    body: Result<Json<Proposal>, JsonRejection>,
) -> Result<Json<Forecast>, Refused> {
    let Json(Proposal { mut spec, job: old }) = body.map_err(|e| bad(e.body_text()))?;
    take(&mut spec, None);
    check(&spec)?;
    let job = old.unwrap_or_else(|| JobId::new(rand::random()));
    let wanted = spec.clone();
    let (vetted, before, nodes) = doors
        .agent
        .look(move |core, now| {
            let before = core.state().spec_of(&job).map(|(_, spec)| spec.clone());
            (core.vetted(&job, &wanted), before, core.node_views(now.moment))
        })
        .await?;
    let promise = Promise::of(&vetted.map_err(|reply| refusal(&reply))?);
    let (declines, unknown) = (Vec::new(), Vec::new());
    let mut forecast =
        Forecast { places: BTreeMap::new(), open: 0, successors: None, declines, unknown, promise };
    for group in &spec.groups {
        let present = before.as_ref().and_then(|spec| spec.group(&group.name));
        let is_replaced = |old: &GroupSpec| old.count.min(group.count) > 0 && !old.runs_like(group);
        if spec.kind == JobKind::Service && present.is_some_and(is_replaced) {
            let (spec, group) = (spec.clone(), group.name.clone());
            let question = Question { job, spec, group, present: 0, more: NonZeroU32::MIN };
            forecast.successors.get_or_insert_default().add(&doors, &nodes, &question).await;
        }
        if let Some((present, more)) = missing(&spec, group, present, &nodes) {
            let (spec, group) = (spec.clone(), group.name.clone());
            forecast.add(&doors, &nodes, Question { job, spec, group, present, more }).await?;
        }
    }
    Ok(Json(forecast))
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

impl Successors {
    /// Asks all members for one copy.
    async fn add(&mut self, doors: &Doors, nodes: &[NodeView], question: &Question) {
        let answers = join_all(nodes.iter().map(|node| estimate(doors, node, question))).await;
        for (node, answer) in nodes.iter().zip(answers) {
            let name = node.name.clone();
            match answer.map(|it| it.decline) {
                Ok(None) => self.now.push(name),
                Ok(Some(Decline::Full { .. } | Decline::NotBidding { .. })) if !node.cordoned => {
                    self.later.push(name);
                }
                Ok(Some(why)) => self.never.push((name, why.to_string())),
                Err(why) => self.never.push((name, why)),
            }
        }
    }
}

impl Forecast {
    /// Asks all members for a group.
    async fn add(
        &mut self,
        doors: &Doors,
        nodes: &[NodeView],
        question: Question,
    ) -> Result<(), Refused> {
        let of = &question;
        let asked = nodes.iter().map(|node| async move { (node, estimate(doors, node, of).await) });
        let mut answers: BTreeMap<NodeId, Answer> = BTreeMap::new();
        for (node, answer) in join_all(asked).await {
            match answer {
                Ok(answer) => {
                    let decline = answer.decline.as_ref();
                    self.declines.extend(decline.map(|it| (node.name.clone(), it.to_string())));
                    answers.insert(node.id, answer);
                }
                Err(why) => self.unknown.push((node.name.clone(), why)),
            }
        }
        // Of those that never run it none is missing where each node has one.
        let is_unfit = |it: &&Answer| matches!(it.decline, Some(Decline::Unfit { .. }));
        let unfit = answers.values().filter(is_unfit).count();
        let unfit = if question.spec.global { u32::try_from(unfit).unwrap_or(0) } else { 0 };
        let more = question.more.get().saturating_sub(unfit);
        let seen = move |core: &Core, now: starling_core::effect::Now| {
            let places = core.forecast(now.moment, &question, answers);
            places.into_iter().map(|(node, count)| (core.node_name(&node), count)).collect()
        };
        let places: Vec<(String, u32)> = doors.agent.look(seen).await?;
        let placed: u32 = places.iter().map(|(_, count)| count).sum();
        self.open = self.open.saturating_add(more.saturating_sub(placed));
        for (name, count) in places {
            *self.places.entry(name).or_default() += count;
        }
        Ok(())
    }
}

/// What a member would bid, or why that is not known.
async fn estimate(doors: &Doors, node: &NodeView, question: &Question) -> Result<Answer, String> {
    if node.me {
        return own(doors, question.clone()).await.map_err(|gone| gone.to_string());
    }
    if node.state != "ready" {
        return Err(format!("silent for {}s", node.heard_ms.map_or(0, |ms| ms / 1000)));
    }
    let told = peer::tell(doors, node.id, "/v1/local/estimate", question).await;
    let (status, bytes) = told.map_err(|error| error.to_string())?;
    match serde_json::from_slice(&bytes) {
        Ok(answer) if status == StatusCode::OK => Ok(answer),
        _ if status == StatusCode::NOT_FOUND => Err("its version foretells nothing".to_owned()),
        _ => Err(format!("it answered {}", status.as_u16())),
    }
}

async fn own(doors: &Doors, question: Question) -> Result<Answer, Gone> {
    doors.agent.look(move |core, now| core.estimate(now.moment, &question)).await
}

/// `POST /v1/local/estimate`.
pub(super) async fn local(
    State(doors): State<Doors>,
    body: Result<Json<Question>, JsonRejection>,
) -> Result<Json<Answer>, Refused> {
    let Json(question) = body.map_err(|e| bad(e.body_text()))?;
    check(&question.spec)?;
    Ok(Json(own(&doors, question).await?))
}
