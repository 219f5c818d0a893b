//! Keeps an older agent from deleting more than a command asks for.
//!
//! An agent ignores the query parameters that it does not know, and older ones delete the most.

use starling_api::types::{Complaint, Status};

use crate::cli::errors::Failed;
use crate::client::Client;

/// Fails unless the agent limits a removal to what was asked for. `otherwise` is what it would delete.
pub(crate) async fn require_limits(client: &mut Client, otherwise: &str) -> Result<(), Failed> {
    let status: Status = client.get("/v1/status").await?.parse()?;
    if status.api_revision >= 1 {
        return Ok(());
    }
    let complaint = Complaint::new("older_agent", "nothing was changed")
        .because(format!("the agent runs an older version, which would also delete {otherwise}"))
        .hint("upgrade it, or run this on an upgraded member");
    Err(complaint.into())
}
