//! Logs of any task from any peer, and `follow`, which a foreground run reads.
//!
//! ```text
//! holder ── starts ──▶ lines ──▶ reader                 (this node's)
//! holder ── starts ──▶ lines ── relay ──▶ lines ──▶ reader   (others')
//! ```
//!
//! The node that was asked merges what the holders send (`follower`).

pub(crate) mod filter;
mod follower;
mod relay;
mod search;
mod starting;
pub(crate) mod starts;

use gossip_core::id::JobId;
use starling_api::access::Role;
use starling_api::query::{FollowQuery, LogQuery};
use starling_api::types::{Complaint, LogItem};
use starling_core::Core;

use self::filter::Filter;
use self::follower::{Follower, Wish};
use self::starting::Starting;
use super::Service;
use crate::access::Principal;
use crate::agent::stream::{ByteStream, Lines};
use crate::error::ServiceError;
use crate::jobs::spot::Which;
use crate::jobs::{self, find};

/// Each remote task takes a stream of the connection to its node.
const MERGED_JOBS_MAX: usize = 48;
const TAILED_RUNS_MAX: usize = 3;
const NOT_KEPT: &str = "the output is not kept, because the log driver is none";

/// One allocation's output.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// Of which of its tasks.
    pub(crate) which: Which,
    /// What it is called in the lines.
    pub(crate) label: String,
    /// Only its last lines.
    pub(crate) tail: Option<usize>,
    /// Whether the task waits for this reader.
    pub(crate) attached: bool,
    pub(crate) filter: Filter,
}

impl Service {
    /// `GET /v1/jobs/{job}/logs`.
    pub async fn read_logs(
        &self,
        principal: &Principal,
        text: String,
        query: LogQuery,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize(Role::Viewer, "read_logs")?;
        let service = self.clone();
        let find::Reference { job, part } =
            find::reference(&service.parts.jobs, (principal, Role::Viewer), &text, query.exact)
                .await?;
        let job = jobs::written_by(&service.parts.jobs, job).await?;
        let is_whole = !(query.exact || query.previous || query.last)
            && (query.tail.is_none() || query.earlier);
        let mut earlier =
            self.parts.agent.store.look(move |core, _| core.state().runs(&job)).await?;
        earlier.retain(|run| is_whole && *run != job);
        if query.tail.is_some() {
            earlier.drain(..earlier.len().saturating_sub(TAILED_RUNS_MAX));
        }
        let sidecar = part.as_ref().and_then(|part| part.sidecar.clone());
        let is_hidden = logging(&service, job, sidecar).await? != Logging::Kept;
        let filter = Filter::of(&query)?;
        let filter = if is_hidden { filter.without_output() } else { filter };
        let wish = if query.follow && filter.can_follow() { Wish::Follow } else { Wish::Past };
        let all = answer(service, |service, lines| {
            if is_hidden {
                lines.item_if_room(&LogItem::notice(NOT_KEPT.to_owned()));
            }
            let mut follower = Follower::new(service, job, wish, lines);
            (follower.part, follower.earlier) = (part, earlier);
            (follower.tail, follower.filter) = (query.tail, filter);
            follower
        });
        Ok(match query.search.filter(|text| !text.is_empty()) {
            Some(text) => search::matching(all, &text),
            None => all,
        })
    }

    /// The logs of a project's services, in the order in which they arrive.
    pub async fn read_project_logs(
        &self,
        principal: &Principal,
        name: &str,
        query: LogQuery,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize(Role::Viewer, "read_project_logs")?;
        let jobs = self.parts.projects.service_jobs(principal, name).await?;
        if jobs.len() > MERGED_JOBS_MAX {
            let message = format!("the logs of at most {MERGED_JOBS_MAX} services can be merged");
            let complaint = Complaint::new("too_large", message).hint("choose one service");
            return Err(ServiceError::invalid(complaint));
        }
        let open = jobs.iter().map(|job| self.read_logs(principal, job.to_string(), query.clone()));
        Ok(Box::pin(futures::stream::select_all(futures::future::try_join_all(open).await?)))
    }

    /// `GET /v1/jobs/{job}/follow`.
    pub async fn follow_job(
        &self,
        principal: &Principal,
        text: String,
        query: FollowQuery,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize(Role::Viewer, "follow_job")?;
        let service = self.clone();
        let job = find::job(&service.parts.jobs, (principal, Role::Viewer), &text).await?;
        let is_hidden = match logging(&service, job, None).await? {
            Logging::Kept => false,
            Logging::Attached => principal.role < Role::Deployer,
            Logging::Discarded => true,
        };
        Ok(answer(service, |service, lines| {
            let mut follower = Follower::new(service.clone(), job, Wish::Everything, lines.clone());
            if is_hidden {
                follower.filter = follower.filter.without_output();
            }
            follower.starting = query.starting.then(|| Starting::new(service, lines));
            follower
        }))
    }
}

/// What becomes of a task's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Logging {
    Kept,
    /// It is stored only to reach the client that started the task.
    Attached,
    Discarded,
}

async fn logging(
    service: &Service,
    job: JobId,
    sidecar: Option<String>,
) -> Result<Logging, ServiceError> {
    let look = move |core: &Core, _| {
        let (_, spec) = core.state().spec_of(&job)?;
        let mut tasks = spec.groups.iter().filter_map(|group| group.task(sidecar.as_deref()));
        let task = tasks.find(|task| task.discards_output)?;
        Some(if task.attached { Logging::Attached } else { Logging::Discarded })
    };
    Ok(service.parts.agent.store.look(look).await?.unwrap_or(Logging::Kept))
}

fn answer(service: Service, follower: impl FnOnce(Service, Lines) -> Follower) -> ByteStream {
    let (lines, body) = Lines::new();
    let owner = service.parts.agent.tasks.clone();
    let mut follower = follower(service, lines);
    owner.spawn(async move {
        // The reader left: nobody is there to be told.
        let _ = follower.run().await;
    });
    Box::pin(body)
}
