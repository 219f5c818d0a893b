//! Reads and changes the record of a Compose project through its sequencer.
//!
//! [`starling_core::project_order`] has the rules. A node proposes a whole record with the digest of
//! the one that it has read, and the sequencer stores it only if that is still current.
//!
//! Invariant: a node that cannot reach the sequencer stores nothing, unless the project needs no home
//! or the user moves the home.

pub(crate) mod contents;
pub(crate) mod sequencer;

use std::sync::Arc;
use std::time::Duration;

use gossip_core::spec::reference;
use starling_api::Ack;
use starling_api::file::project::ProjectRecord;
use starling_api::file::revision::Digest;
use starling_api::objects::Base64;
use starling_api::types::Complaint;
use starling_core::project_order::Authority;
use tokio::time::{Instant, sleep, timeout};

use self::sequencer::{Call, Fallback, Progress, Reply, Sequencer, Write};
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError};
use crate::peer::{lasting, majority};
use crate::store::Retries;
use crate::store::layouts::ProjectName;

/// Long enough for a failover of the project volume.
const REACHED_WITHIN: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A new record of a project.
#[derive(Debug)]
pub(crate) struct Proposal {
    /// The record that it replaces.
    pub(crate) parent: Arc<ProjectRecord>,
    pub(crate) record: ProjectRecord,
    /// The content of its last revision, if that is new.
    pub(crate) chunks: Vec<Base64>,
}

pub(crate) fn changed_before(project: &ProjectName) -> ServiceError {
    let name = reference(&project.namespace, &project.name);
    let message = format!("another command has changed the project {name}");
    ServiceError::conflict(Complaint::new("changed_before", message).hint("try again"))
}

fn unreachable(project: &ProjectName, sequencer: &Sequencer) -> ServiceError {
    let (name, node) = (reference(&project.namespace, &project.name), &sequencer.name);
    let complaint = match sequencer.authority {
        Some((Authority::Volume(_), _)) => {
            Complaint::new("no_primary", format!("cannot reach {node}, the primary of the project {name}"))
                .hint(format!(
                    "try again after its failover; if no copy takes over, see `starling volume inspect {0}` and `starling volume promote {0}`",
                    project.qualified_volume()
                ))
        }
        _ => Complaint::new("home_unreachable", format!("cannot reach {node}, the home of the project {name}"))
            .hint(format!(
                "run this there, or wait for it; if it is gone, use `starling node replace {node}`, or `starling compose up --move-home`, which moves no data"
            )),
    };
    ServiceError::conflict(
        complaint
            .because("the project's changes go through that node, which may have a later revision"),
    )
}

impl Agent {
    /// Returns the record once this node has all changes of the project that were acknowledged.
    pub(crate) async fn current_project(
        &self,
        project: &ProjectName,
        moves_home: bool,
    ) -> Result<Arc<ProjectRecord>, ServiceError> {
        self.call_sequencer(project, None, moves_home).await?;
        self.project(project).await
    }

    /// Gives the sequencer this node's changes of the project's jobs, unless it is known to be unreachable.
    pub(crate) async fn report_project(&self, project: &ProjectName) -> Result<(), ServiceError> {
        let key = project.clone();
        let sequencer = self.store.read(move |reader| Sequencer::of(reader, &key)).await?;
        match sequencer.is_lost || sequencer.node == self.facts.node {
            true => Ok(()),
            false => self.call_sequencer(project, None, false).await,
        }
    }

    /// The record as this node has it.
    pub(crate) async fn project(
        &self,
        project: &ProjectName,
    ) -> Result<Arc<ProjectRecord>, ServiceError> {
        let project = project.clone();
        Ok(self.store.read(move |reader| project.record(reader)).await?)
    }

    /// Changes the record. A change that leaves it as it is asks no other node.
    pub(crate) async fn change_project(
        &self,
        principal: &Principal,
        project: &ProjectName,
        change: impl Fn(&mut ProjectRecord),
    ) -> Result<(), ServiceError> {
        let mut retries = Retries::default();
        loop {
            let parent = self.project(project).await?;
            let mut record = ProjectRecord::clone(&parent);
            change(&mut record);
            if record == *parent {
                return Ok(());
            }
            let proposal = Proposal { parent, record, chunks: Vec::new() };
            let result = self.propose(principal, project, proposal, (Ack::Local, false)).await;
            if !retries.again(&result).await {
                return result;
            }
        }
    }

    /// Fails with `changed_before` if its parent is not current. This node then has the current record.
    pub(crate) async fn propose(
        &self,
        principal: &Principal,
        project: &ProjectName,
        Proposal { parent, record, chunks }: Proposal,
        (ack, moves_home): (Ack, bool),
    ) -> Result<(), ServiceError> {
        let (principal, parent) = (principal.relayed(), Digest::of(&*parent));
        let write = Write { principal, parent, record, chunks, ack };
        self.call_sequencer(project, Some(write.into()), moves_home).await
    }

    async fn call_sequencer(
        &self,
        project: &ProjectName,
        write: Option<Box<Write>>,
        moves_home: bool,
    ) -> Result<(), ServiceError> {
        let key = project.clone();
        let seen = self.store.read(move |reader| Progress::of(reader, &key)).await?;
        let (call, deadline) =
            (Call { project: project.clone(), seen, write }, Instant::now() + REACHED_WITHIN);
        loop {
            let key = project.clone();
            let sequencer = self.store.read(move |reader| Sequencer::of(reader, &key)).await?;
            let fallback = match () {
                () if moves_home => Some(Fallback::NewHome),
                () => sequencer.is_optional.then_some(Fallback::Unordered),
            };
            let is_home = matches!(sequencer.authority, Some((Authority::Home(_), _)));
            let is_late = Instant::now() > deadline;
            let reply = match fallback {
                _ if sequencer.node == self.facts.node => {
                    Some(sequencer::serve(self, &call, None).await?)
                }
                _ if !sequencer.is_lost && !is_late => self.ask(&sequencer, &call).await?,
                Some(fallback) if is_home => {
                    Some(sequencer::serve(self, &call, Some(fallback)).await?)
                }
                _ if is_home => return Err(unreachable(project, &sequencer)),
                // Only the majority will get another primary.
                _ => majority::confirm(self, project.volume()).await.map(|()| None)?,
            };
            if let Some(Reply::Current { progress, is_stale }) = reply
                && progress.arrives(self, project).await?
            {
                return if is_stale { Err(changed_before(project)) } else { Ok(()) };
            }
            if is_late {
                return Err(unreachable(project, &sequencer));
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// `None` if the sequencer did not answer.
    async fn ask(&self, sequencer: &Sequencer, call: &Call) -> Result<Option<Reply>, ServiceError> {
        match timeout(REACHED_WITHIN, lasting::call(self, sequencer.node, sequencer::PATH, call))
            .await
        {
            Ok(Err(error))
                if matches!(error.kind(), ErrorKind::Upstream | ErrorKind::Unavailable) =>
            {
                Ok(None)
            }
            Ok(reply) => reply.map(Some),
            Err(_elapsed) => Ok(None),
        }
    }
}
