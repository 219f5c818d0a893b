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
mod starting;
pub(crate) mod starts;

use starling_api::access::Role;
use starling_api::query::{FollowQuery, LogQuery};

use self::filter::Filter;
use self::follower::{Follower, Wish};
use self::starting::Starting;
use super::Service;
use crate::access::Principal;
use crate::agent::stream::{ByteStream, Lines};
use crate::error::ServiceError;
use crate::jobs::spot::Which;
use crate::jobs::{self, find};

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
            find::reference(&service.parts.jobs, (principal, Role::Viewer), &text).await?;
        let job = jobs::written_by(&service.parts.jobs, job).await?;
        let filter = Filter::of(&query)?;
        let wish = if query.follow && filter.can_follow() { Wish::Follow } else { Wish::Past };
        Ok(answer(service, |service, lines| {
            let mut follower = Follower::new(service, job, wish, lines);
            follower.part = part;
            (follower.tail, follower.filter) = (query.tail, filter);
            follower
        }))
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
        Ok(answer(service, |service, lines| {
            let mut follower = Follower::new(service.clone(), job, Wish::Everything, lines.clone());
            follower.starting = query.starting.then(|| Starting::new(service, lines));
            follower
        }))
    }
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
