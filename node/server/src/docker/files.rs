//! Opens sessions on the files of a container, whether it runs or not.

pub(super) mod archive;
pub(super) mod commit;

use starling_agent::containers::{Container, Files};
use starling_api::session::Opening;
use tokio::io::DuplexStream;

use super::{Call, Refusal};
use crate::streams;

/// A start of the container waits until this is dropped.
pub(super) struct Access {
    call: Call,
    files: Files,
}

impl Access {
    pub(super) async fn to(call: &Call, it: &Container) -> Result<Self, Refusal> {
        let files = call.service.open_container_files(&call.principal, it).await?;
        Ok(Self { call: call.clone(), files })
    }

    pub(super) async fn open(&self, opening: Opening) -> Result<DuplexStream, Refusal> {
        Ok(streams::open(&self.call.service, &self.call.principal, &self.files.task, opening)
            .await?)
    }
}
