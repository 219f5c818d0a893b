//! `ServiceError`: the kind of a failure, with its cause and the next step.

pub(crate) mod validation;

use gossip_core::id::JobId;
use starling_api::frameworks::docker::translate::TranslateError;
use starling_api::types::Complaint;
use starling_core::effect::{Fate, Reply};

use crate::host::launch::words::{Fault, Reader};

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

    pub fn code(&self) -> &str {
        &self.complaint.code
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

    /// The message and its causes, for protocols that carry only a text.
    pub fn one_line(self) -> String {
        self.complaint.one_line()
    }

    pub fn no_such_job(reference: &str) -> Self {
        let complaint = Complaint::new("no_such_job", format!("there is no job {reference:?}"))
            .hint("`starling jobs -a` lists all jobs");
        Self::new(ErrorKind::NotFound, complaint)
    }
}

/// The agent does not answer any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the agent is shutting down")]
pub struct Gone;

impl From<TranslateError> for ServiceError {
    fn from(error: TranslateError) -> Self {
        Self::invalid(error.complaint())
    }
}

impl From<Gone> for ServiceError {
    fn from(gone: Gone) -> Self {
        let complaint = Complaint::new("going_down", "the agent does not answer")
            .because(gone)
            .hint("start it again with `starling up`, or use another peer");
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
            Complaint::new("changed_before", "the job was changed concurrently")
                .because(format!(
                    "job {} no longer has the version that this change is based on",
                    job.short()
                ))
                .hint("inspect the job and try again"),
        ),
        Reply::BadSpec { reason } => {
            (ErrorKind::Invalid, Fault::of_job(reason.clone()).complaint("bad_job", Reader::Fields))
        }
        Reply::NotRemoved { reason } => (
            ErrorKind::Conflict,
            // It is the only entry of its append.
            Complaint::new("not_removed", "the node was not removed")
                .because(reason.strip_prefix("entry 1: ").unwrap_or(reason)),
        ),
        Reply::NotDescribed { reason } => (
            ErrorKind::Invalid,
            Complaint::new("bad_label", "invalid node settings").because(reason),
        ),
        Reply::Outcast => (
            ErrorKind::Conflict,
            Complaint::new("removed", "this host is no longer a member of its cluster")
                .because("requests to this host do not reach the cluster")
                .hint("use another member; `starling status` on this host shows the cause"),
        ),
        Reply::NoRoom { fate } => return no_room(*fate),
        Reply::Busy => (
            ErrorKind::Unavailable,
            Complaint::new("busy", "this host cannot accept the request now")
                .because(
                    "too many requests are queued, or it has not synchronized with its peers yet",
                )
                .hint("try again, or use another host"),
        ),
        Reply::Accepted { .. }
        | Reply::Described
        | Reply::Noted { .. }
        | Reply::NodeRemoved { .. } => (
            ErrorKind::Internal,
            Complaint::new(
                "internal",
                "internal error: an accepted request was reported as refused",
            ),
        ),
    };
    ServiceError::new(kind, complaint)
}

/// What cannot be kept is not taken.
pub(crate) fn no_room(fate: Fate) -> ServiceError {
    let why = match fate {
        Fate::Dropped => "the disk under its data directory is full; the request was not stored",
        Fate::Open => {
            "the disk under its data directory filled up; the request was not stored, and is \
             applied once space is freed unless the agent stops first"
        }
    };
    let complaint = Complaint::new("disk_full", "this node cannot store anything new")
        .because(why)
        .hint("free disk space (starling image prune, starling rm), or use another member");
    ServiceError::new(ErrorKind::DiskFull, complaint)
}

fn name_taken(job: &JobId) -> Complaint {
    Complaint::new("name_taken", "an active job already has this name")
        .because(format!("job {} uses the name", job.short()))
        .hint("choose another --name, or `starling stop` that job first")
}

fn stopped_before(job: &JobId) -> Complaint {
    Complaint::new("stopped_before", "a job was submitted with this key before, and stopped")
        .because(format!("it was job {}", job.short()))
        .hint("use another key; resubmitting does not restart a stopped job")
}

/// The class of a failure. Each front end maps it to a status of its own protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    Malformed,
    Unauthenticated,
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
    TooLarge,
}
