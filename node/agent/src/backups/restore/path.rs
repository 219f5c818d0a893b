//! Puts a host path in place, as part of a cluster's restore or of a node's replacement.
//!
//! Invariant: it replaces neither the live data of a share nor the files that a host needs itself.

use gossip_core::id::NodeId;
use starling_api::text::argument;

use super::Restore;
use crate::backups::inventory::paths::is_vital;
use crate::backups::manifest::{Content, Outcome};
use crate::backups::operation::Call;
use crate::backups::unpack::Destination;
use crate::error::ServiceError;
use crate::host::paths::Location;

impl Restore {
    /// Returns `Omitted` if jobs must not start on what is at the path now.
    pub(super) async fn host_path(
        &mut self,
        node: NodeId,
        path: &str,
        content: Content,
    ) -> Result<Outcome, ServiceError> {
        let locate = Call::Locate(path.to_owned());
        let Location { is_shared, has_data } =
            self.backups.call(node, locate, &self.progress).await?;
        if has_data && is_shared && !content.is_local {
            self.report.notices.push(format!("{path} is on a share, and keeps its current data"));
        } else if has_data && is_vital(path) {
            self.report.notices.push(format!(
                "{path} was not restored, because the new host has its own files there; `starling backup restore ID --path {}` replaces them",
                argument(path)
            ));
            return Ok(Outcome::Omitted(String::new()));
        } else {
            self.unpack(node, content.clone(), Destination::Path(path.to_owned())).await?;
        }
        Ok(Outcome::Saved(content))
    }
}
