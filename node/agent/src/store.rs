//! `Store`: reads, watches and changes the cluster's state.
//!
//! The event loop owns the state. Each request waits in a bounded queue, and sees one moment.
//!
//! Invariant: a change is announced only once a read shows it.

mod addresses;
pub(crate) mod admission;
pub(crate) mod commit;
pub(crate) mod deleted;
mod documents;
mod history;
pub(crate) mod layouts;
pub(crate) mod projects;
mod publisher;
pub(crate) mod pulse;
mod reader;
pub(crate) mod roles;
mod watchers;

use std::sync::Arc;

use gossip_core::id::NodeId;
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Now, Reply};
use starling_core::worker::frameworks::protocol::FrameworkInput;
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use self::addresses::{Addresses, host, node_ip};
pub(crate) use self::commit::{Commit, Retries};
pub(crate) use self::documents::Documents;
pub use self::history::{Step, Subject, Transition, Transitions};
pub(crate) use self::publisher::Publisher;
pub(crate) use self::reader::Reader;
pub(crate) use self::watchers::Interest;
pub use self::watchers::{Changes, Watch};

use crate::error::Gone;

/// How many asks and questions may wait for the loop.
const QUESTIONS_MAX: usize = 1024;

/// Reads the core as it is; must be quick.
type Look = Box<dyn FnOnce(Reader<'_>) + Send>;

/// What a door sends into the loop.
pub(crate) enum Question {
    /// Change something.
    Ask(Ask, Ack, oneshot::Sender<Reply>),
    /// Look at something; must be quick and change nothing.
    Look(Look),
    /// A task of this node was held still, or goes on.
    Held(runtime::TaskId, bool),
    /// Something happened to a pod of this node.
    Report(Box<starling_core::effect::Input>),
    /// A framework did something.
    Framework(Box<FrameworkInput>),
    /// What the network daemon found, for this node's card.
    Overlay(Box<gossip_core::overlay::OverlayReport>),
    /// Go down.
    Down(How, Exited),
}

/// Tells that the agent has gone down, and which other members still had tasks then.
pub(crate) type Exited = oneshot::Sender<Vec<NodeId>>;

/// How an agent goes down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum How {
    /// Its tasks go on.
    TasksStay,
    /// Its tasks are stopped first; what is still wanted runs elsewhere.
    TasksStop,
    /// The same, and it exits only once the other members have stopped theirs.
    ClusterStops,
}

#[derive(Clone, Debug)]
pub(crate) struct Store {
    questions: mpsc::Sender<Question>,
    changed: watch::Receiver<u64>,
    shared: Arc<Shared>,
}

/// What the event loop's [`Publisher`] writes for all handles.
#[derive(Debug, Default)]
struct Shared {
    watchers: watchers::Watchers,
    history: history::History,
    keys: commit::ReservedKeys,
}

impl Store {
    /// The handle, and the event loop's two ends of it.
    pub(crate) fn open(core: &Core) -> (Self, Publisher, mpsc::Receiver<Question>) {
        let ((questions, queue), (version, changed)) =
            (mpsc::channel(QUESTIONS_MAX), watch::channel(0));
        let shared = Arc::<Shared>::default();
        (
            Self { questions, changed, shared: Arc::clone(&shared) },
            Publisher::new(core, version, shared),
            queue,
        )
    }

    /// Changes something; answered when it is on as many disks as `ack` says.
    pub(crate) async fn ask(&self, ask: Ask, ack: Ack) -> Result<Reply, Gone> {
        let (answer, reply) = oneshot::channel();
        self.questions.send(Question::Ask(ask, ack, answer)).await.map_err(|_closed| Gone)?;
        reply.await.map_err(|_dropped| Gone)
    }

    /// Looks at the core as it is now.
    pub(crate) async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Core, Now) -> T + Send + 'static,
    ) -> Result<T, Gone> {
        self.read(|reader| look(reader.core, reader.now)).await
    }

    /// Reads jobs and documents as of one moment. `read` runs on the event loop, so it must be quick.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(Reader<'_>) -> T + Send + 'static,
    ) -> Result<T, Gone> {
        let (answer, seen) = oneshot::channel();
        let question = Question::Look(Box::new(move |reader| {
            // Whoever asked may have left.
            let _ = answer.send(read(reader));
        }));
        self.questions.send(question).await.map_err(|_closed| Gone)?;
        seen.await.map_err(|_dropped| Gone)
    }

    /// Tells that a task of this node was held still, or goes on.
    pub(crate) async fn held(&self, task: runtime::TaskId, paused: bool) -> Result<(), Gone> {
        self.questions.send(Question::Held(task, paused)).await.map_err(|_closed| Gone)
    }

    pub(crate) async fn report(&self, input: starling_core::effect::Input) {
        let _shutting_down = self.questions.send(Question::Report(input.into())).await;
    }

    pub(crate) async fn framework(&self, input: FrameworkInput) -> Result<(), Gone> {
        self.questions.send(Question::Framework(input.into())).await.map_err(|_closed| Gone)
    }

    pub(crate) async fn report_overlay(
        &self,
        report: gossip_core::overlay::OverlayReport,
    ) -> Result<(), Gone> {
        self.questions.send(Question::Overlay(report.into())).await.map_err(|_closed| Gone)
    }

    /// Ends the agent; answered when everything is done.
    pub(crate) async fn down(&self, how: How) -> Result<Vec<NodeId>, Gone> {
        let (done, wait) = oneshot::channel();
        self.questions.send(Question::Down(how, done)).await.map_err(|_closed| Gone)?;
        wait.await.map_err(|_dropped| Gone)
    }

    /// Yields what changes from now on. Call it before the first read, so that nothing is missed.
    pub(crate) fn watch(&self, interest: Interest) -> Watch {
        self.shared.watchers.add(interest, self.questions.clone())
    }

    /// The recent transitions of containers and tasks, and those that follow them.
    pub(crate) fn transitions(&self) -> Transitions {
        self.shared.history.follow()
    }

    /// Changes whenever the replicated state did.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }
}
