//! `ServiceError`: the kind of a failure, with its cause and the next step.

use gossip_core::id::JobId;
use gossip_core::room::Room;
use starling_api::types::Complaint;
use starling_core::effect::{Fate, Reply};

use super::Service;
use crate::event_loop::handle::Gone;
use crate::tasks::words::{Fault, Reader};

/// A failure with its status.
#[derive(Debug)]
pub struct ServiceError {
    kind: ErrorKind,
    complaint: Complaint,
}

impl ServiceError {
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The request was understood, and its content is not acceptable.
    pub fn invalid(complaint: Complaint) -> Self {
        Self::new(ErrorKind::Invalid, complaint)
    }

    /// The current state does not allow the request.
    pub fn conflict(complaint: Complaint) -> Self {
        Self::new(ErrorKind::Conflict, complaint)
    }

    pub fn new(kind: ErrorKind, complaint: Complaint) -> Self {
        Self { kind, complaint }
    }

    /// Adds a reason.
    pub fn because(self, why: impl ToString) -> Self {
        Self { complaint: self.complaint.because(why), ..self }
    }

    /// Says what to do.
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { complaint: self.complaint.hint(hint), ..self }
    }

    /// Says what to do before anything else that helps.
    pub fn hint_first(self, hint: &str) -> Self {
        let others = self.complaint.hint.as_ref().map_or(String::new(), |it| format!("\n{it}"));
        self.hint(format!("{hint}{others}"))
    }

    /// The same, told in other words.
    pub fn told(self, as_what: impl FnOnce(&str) -> String) -> Self {
        let message = as_what(&self.complaint.message);
        Self { complaint: Complaint { message, ..self.complaint }, ..self }
    }

    /// What it says, for an answer that has begun already.
    pub fn complaint(self) -> Complaint {
        self.complaint
    }

    pub fn no_such_job(reference: &str) -> Self {
        let complaint = Complaint::new("no_such_job", format!("there is no job {reference:?}"))
            .hint("`starling jobs -a` lists all that are known here");
        Self::new(ErrorKind::NotFound, complaint)
    }
}

impl From<Gone> for ServiceError {
    fn from(gone: Gone) -> Self {
        let complaint = Complaint::new("going_down", "the agent does not answer")
            .because(gone)
            .hint("start it again with `starling up`, or ask another peer");
        Self::new(ErrorKind::Unavailable, complaint)
    }
}

/// A reply that is no acceptance.
pub(crate) fn refusal(reply: &Reply) -> ServiceError {
    let (kind, complaint) = match reply {
        Reply::NoSuchJob { job } => return ServiceError::no_such_job(&job.short()),
        Reply::NameTaken { job } => (ErrorKind::Conflict, name_taken(job)),
        Reply::StoppedBefore { job } => (ErrorKind::Conflict, stopped_before(job)),
        Reply::ChangedBefore { job } => (
            ErrorKind::Conflict,
            Complaint::new("changed_before", "somebody else changed this job meanwhile")
                .because(format!("job {} is not any more what this change is of", job.short()))
                .hint("look at it, and ask again"),
        ),
        Reply::BadSpec { reason } => {
            (ErrorKind::Invalid, Fault::of_spec(reason).complaint("bad_job", Reader::Fields))
        }
        Reply::NotRemoved { reason } => (
            ErrorKind::Conflict,
            // It is the only entry of its append.
            Complaint::new("not_removed", "the node was not removed")
                .because(reason.strip_prefix("entry 1: ").unwrap_or(reason)),
        ),
        Reply::NotDescribed { reason } => (
            ErrorKind::Invalid,
            Complaint::new("bad_label", "this cannot be said of a node").because(reason),
        ),
        Reply::Outcast => (
            ErrorKind::Conflict,
            Complaint::new("removed", "this host is no member of its cluster any more")
                .because("nothing that is asked of it reaches the others")
                .hint("ask a member; `starling status` here says what happened"),
        ),
        Reply::NoRoom { fate } => return no_room(*fate),
        Reply::Busy => (
            ErrorKind::Unavailable,
            Complaint::new("busy", "this host cannot take that now")
                .because("too many requests wait, or it has yet to hear from the others")
                .hint("try again, or ask another host"),
        ),
        Reply::Accepted { .. }
        | Reply::Described
        | Reply::Noted { .. }
        | Reply::NodeRemoved { .. } => (
            ErrorKind::Internal,
            Complaint::new("internal", "an acceptance was taken for a refusal"),
        ),
    };
    ServiceError::new(kind, complaint)
}

/// What cannot be kept is not taken.
pub(crate) fn no_room(fate: Fate) -> ServiceError {
    let why = match fate {
        Fate::Dropped => "the disk under its data directory is full; nothing of this was kept",
        Fate::Open => {
            "the disk under its data directory filled up meanwhile; this was not stored, and is \
             done once there is room unless the agent ends before"
        }
    };
    let complaint = Complaint::new("disk_full", "this node cannot store anything new")
        .because(why)
        .hint("make room there (starling image prune, starling rm), or ask another member");
    ServiceError::new(ErrorKind::DiskFull, complaint)
}

/// Refuses what would be written on a full disk.
pub(crate) async fn check_room(service: &Service) -> Result<(), ServiceError> {
    match service.agent.look(|core, _| core.room()).await? {
        Room::Enough => Ok(()),
        Room::Reserve | Room::Nothing => Err(no_room(Fate::Dropped)),
    }
}

fn name_taken(job: &JobId) -> Complaint {
    Complaint::new("name_taken", "a live job has this name already")
        .because(format!("job {} was submitted under it", job.short()))
        .hint("choose another --name, or `starling stop` that job first")
}

fn stopped_before(job: &JobId) -> Complaint {
    Complaint::new("stopped_before", "a job was submitted with this key before, and stopped")
        .because(format!("it was job {}", job.short()))
        .hint("submit it with another key: a job that was stopped never comes back")
}

/// The class of a failure. Each front end maps it to a status of its own protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    Malformed,
    Forbidden,
    NotFound,
    Unsupported,
    Timeout,
    Conflict,
    Invalid,
    WrongProtocol,
    Internal,
    Upstream,
    Unavailable,
    DiskFull,
}
