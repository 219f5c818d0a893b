//! Long operations, on this node or another. They report progress.
//!
//! A backup goes on if its caller leaves. A restore stops, because it may be about to replace data.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use gossip_core::id::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use starling_api::volumes::backups::{BackupEvent, PruneRequest};
use starling_core::effect::{Ack, Ask, Description, Reply};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;

use super::manifest::Content;
use super::repository::locks::Processes;
use super::restic::{Restic, Site};
use super::{Backups, blocking, capture, failed, unpack};
use crate::agent::stream::{ByteStream, Lines};
use crate::error::{Gone, ServiceError, refusal};
use crate::peer::{PeerError, lasting};

pub(super) const PATH: &str = "/v1/local/backups";
const LINE_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Debug)]
pub(super) struct Progress(Option<Lines>);

impl Progress {
    pub(super) const NONE: Self = Self(None);

    pub(super) fn say(&self, text: String) {
        self.0
            .iter()
            .for_each(|lines| lines.item_if_room(&BackupEvent::<()>::Progress(text.clone())));
    }

    /// Drops `work` and fails if the caller leaves.
    pub(super) async fn while_attended<T>(
        &self,
        work: impl Future<Output = Result<T, ServiceError>>,
    ) -> Result<T, ServiceError> {
        let Some(lines) = &self.0 else { return work.await };
        tokio::select! {
            biased;
            () = lines.left() => Err(failed("its command was interrupted")),
            result = work => result,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// Fails unless the node can open the repository.
    Check(Site),
    Coordinate,
    Capture(capture::Request),
    Unpack(Site, Box<Content>, unpack::Destination),
    Describe(Description),
    RecordMissing(Box<gossip_core::volume::VolumeCopy>),
    Estimate(capture::Request),
    /// With the start of a backup's id.
    Verify(Site, Option<String>),
    Prune(Site, PruneRequest),
    Processes,
    /// Returns once the node knows that the cluster is a drill.
    AwaitDrill,
    /// Whether the path is on a network file system, and whether it has data.
    Locate(String),
}

pub(super) async fn called(State(backups): State<Backups>, Json(call): Json<Call>) -> Body {
    Body::from_stream(
        backups.stream(|backups, progress| async move { backups.perform(call, &progress).await }),
    )
}

fn value(reply: impl Serialize) -> Result<Value, ServiceError> {
    serde_json::to_value(reply).map_err(failed)
}

impl Backups {
    /// Runs `work` in the background, and returns its events.
    pub(super) fn stream<T: Serialize + Send + Sync, F>(
        &self,
        work: impl FnOnce(Self, Progress) -> F,
    ) -> ByteStream
    where
        F: Future<Output = Result<T, ServiceError>> + Send + 'static,
    {
        let (lines, body) = Lines::new();
        let work = Box::pin(
            self.agent
                .stop
                .clone()
                .run_until_cancelled_owned(work(self.clone(), Progress(Some(lines.clone())))),
        );
        self.agent.tasks.spawn(async move {
            let result = work.await.unwrap_or_else(|| Err(Gone.into()));
            lines
                .item(
                    &result.map_or_else(
                        |error| BackupEvent::Error(error.complaint()),
                        BackupEvent::Done,
                    ),
                )
                .await
        });
        body.boxed()
    }

    fn perform<'a>(
        &'a self,
        call: Call,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Value, ServiceError>> {
        Box::pin(async move {
            match call {
                Call::Check(site) => {
                    value(Restic::new(&self.agent, &site).await?.check_access().await?)
                }
                Call::Estimate(request) => {
                    value(progress.while_attended(capture::estimate(self, request)).await?)
                }
                Call::Verify(site, id) => {
                    value(self.verify_here(site, id.as_deref(), progress).await?)
                }
                Call::Prune(site, request) => {
                    value(self.prune_here(site, request, progress).await?)
                }
                Call::Processes => value(blocking(Processes::of_this_host).await?),
                Call::AwaitDrill => value(self.await_drill().await?),
                Call::Locate(path) => {
                    value(blocking(move || crate::host::paths::Location::of(path.as_ref())).await?)
                }
                Call::Coordinate => value(self.coordinate(progress).await?),
                Call::Capture(request) => value(capture::run(self, request, progress).await?),
                Call::Unpack(site, content, destination) => {
                    value(unpack::run(self, (&site, *content), destination, None, progress).await?)
                }
                Call::RecordMissing(copy) => {
                    value(crate::volumes::fill::record_missing(&self.volumes, *copy).await?)
                }
                Call::Describe(description) => {
                    match self.agent.store.ask(Ask::Describe(description), Ack::Local).await? {
                        Reply::Described => Ok(Value::Null),
                        other => Err(refusal(&other)),
                    }
                }
            }
        })
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        node: NodeId,
        call: Call,
        progress: &Progress,
    ) -> Result<T, ServiceError> {
        if node == self.agent.facts.node {
            return serde_json::from_value(self.perform(call, progress).await?).map_err(failed);
        }
        let name = self.agent.store.look(move |core, _| core.node_name(&node)).await?;
        let reply = async {
            let response = lasting::post(&self.agent, node, PATH, &call).await?;
            if !response.status().is_success() {
                return Ok(Err(failed(format!(
                    "{name} does not support this ({}); upgrade it",
                    response.status()
                ))));
            }
            let bytes = StreamReader::new(
                Body::new(response.into_body()).into_data_stream().map_err(std::io::Error::other),
            );
            let mut lines = FramedRead::new(bytes, LinesCodec::new_with_max_length(LINE_BYTES_MAX));
            while let Some(Ok(line)) = lines.next().await {
                match serde_json::from_str(&line).map_err(|_not_json| PeerError::Unreadable)? {
                    BackupEvent::Progress(text) => progress.say(text),
                    BackupEvent::Done(value) => return Ok(Ok(value)),
                    BackupEvent::Error(complaint) => {
                        return Ok(Err(ServiceError::conflict(complaint)));
                    }
                }
            }
            Err(PeerError::Lost)
        };
        lasting::while_reachable(&self.agent, node, reply).await?
    }
}
