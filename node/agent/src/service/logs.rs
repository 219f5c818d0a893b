//! Logs of any task from any peer, and `follow`, which a foreground run reads.
//!
//! ```text
//! holder ── starts ──▶ lines ──▶ reader                 (this node's)
//! holder ── starts ──▶ lines ── relay ──▶ lines ──▶ reader   (others')
//! ```
//!
//! The node that was asked merges what the holders send (`follower`).

mod follower;
mod starting;
pub(crate) mod starts;

use std::io;

use bytes::Bytes;
use futures::{Stream, stream};
use serde::Serialize;
use starling_api::access::Role;
use starling_api::query::{FollowQuery, LogQuery};
use tokio::sync::mpsc;

use self::follower::{Follower, Wish};
use self::starting::Starting;
use super::error::ServiceError;
use super::jobs::{self, find};
use super::spot::Which;
use super::{ByteStream, Principal, Service};

/// How many lines may wait for a slow reader.
const LINES_WAITING: usize = 256;

/// The sending half of a streamed answer.
#[derive(Clone, Debug)]
pub(crate) struct Lines(mpsc::Sender<io::Result<Bytes>>);

/// The reader of an answer left.
#[derive(Debug)]
pub(crate) struct Left;

impl Lines {
    /// A pair: where lines go in, and the body they come out of.
    pub(crate) fn new() -> (Self, impl Stream<Item = io::Result<Bytes>>) {
        let (sender, receiver) = mpsc::channel(LINES_WAITING);
        let body = stream::unfold(receiver, |mut receiver| async move {
            receiver.recv().await.map(|line| (line, receiver))
        });
        (Self(sender), body)
    }

    pub(crate) async fn item(&self, item: &impl Serialize) -> Result<(), Left> {
        self.raw(line(item)).await
    }

    /// Sends it if there is room; whoever reads too slowly does without.
    pub(crate) fn item_if_room(&self, item: &impl Serialize) {
        // Full, or the reader left: neither is to be waited for.
        let _ = self.0.try_send(Ok(line(item)));
    }

    /// Whether the reader left.
    pub(crate) fn is_left(&self) -> bool {
        self.0.is_closed()
    }

    pub(crate) async fn raw(&self, bytes: Bytes) -> Result<(), Left> {
        self.0.send(Ok(bytes)).await.map_err(|_closed| Left)
    }

    /// Ends the answer as one that is not whole.
    pub(crate) async fn cut_off(&self) {
        // The reader left: nobody is there to be told.
        let _ = self.0.send(Err(io::ErrorKind::Interrupted.into())).await;
    }

    /// Until the reader left.
    pub(crate) async fn left(&self) {
        self.0.closed().await;
    }
}

fn line(item: &impl Serialize) -> Bytes {
    let mut line = serde_json::to_vec(item).unwrap_or_default();
    line.push(b'\n');
    Bytes::from(line)
}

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
            find::reference(&service, (principal, Role::Viewer), &text).await?;
        let job = jobs::written_by(&service, job).await?;
        let wish = if query.follow { Wish::Follow } else { Wish::Past };
        Ok(answer(service, |service, lines| {
            let mut follower = Follower::new(service, job, wish, lines);
            follower.part = part;
            follower.tail = query.tail;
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
        let job = find::job(&service, (principal, Role::Viewer), &text).await?;
        Ok(answer(service, |service, lines| {
            let mut follower = Follower::new(service.clone(), job, Wish::Everything, lines.clone());
            follower.starting = query.starting.then(|| Starting::new(service, lines));
            follower
        }))
    }
}

fn answer(service: Service, follower: impl FnOnce(Service, Lines) -> Follower) -> ByteStream {
    let (lines, body) = Lines::new();
    let owner = service.tasks.clone();
    let mut follower = follower(service, lines);
    owner.spawn(async move {
        // The reader left: nobody is there to be told.
        let _ = follower.run().await;
    });
    Box::pin(body)
}
