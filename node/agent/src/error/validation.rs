//! Refuses a job that no node could run.

use gossip_core::spec::JobSpec;
use starling_api::access::redact::{REDACTED, placeholder_in};
use starling_api::types::Complaint;

use crate::error::{ErrorKind, ServiceError};
use crate::host::launch::request::vet;
use crate::host::launch::words::{Fault, Reader};

pub(crate) fn bad(why: String) -> ServiceError {
    let complaint = Complaint::new("bad_job", "invalid job").because(why);
    ServiceError::new(ErrorKind::Invalid, complaint)
}

/// What no node could run is refused before it is anybody's.
pub(crate) fn check(spec: &JobSpec) -> Result<(), ServiceError> {
    let refused = |fault: Fault| {
        ServiceError::new(ErrorKind::Invalid, fault.complaint("bad_job", Reader::Fields))
    };
    spec.check().map_err(|bad| refused(Fault::of_spec(&bad)))?;
    vet(spec).map_err(refused)
}

/// Refuses a job that was copied from a viewer's reply or from a preview.
pub(crate) fn check_values(spec: &JobSpec) -> Result<(), ServiceError> {
    let Some(field) = placeholder_in(spec) else { return Ok(()) };
    let complaint = Complaint::new("bad_job", "invalid job")
        .because(format!("{field} has the placeholder {REDACTED} instead of its value"))
        .hint("set the value, or read the job again with a deployer's token");
    Err(ServiceError::new(ErrorKind::Invalid, complaint))
}
