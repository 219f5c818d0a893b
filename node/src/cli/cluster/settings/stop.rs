//! `cluster stop`.

use starling_api::types::Complaint;
use starling_api::types::maintenance::ClusterStopped;

use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::Client;

pub(super) const ABOUT: &str = "Everything starts again when the hosts boot, or with `starling up` \
    on each.\n\nExamples:\n  starling cluster stop\n  starling cluster stop --json";

pub(super) async fn run(client: &mut Client, out: Output) -> Result<u8, Failed> {
    let answer = client.post_slowly("/v1/cluster/stop").await?;
    let ClusterStopped { stopped, not_stopped } = answer.parse()?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => stopped.iter().try_for_each(|name| out.line(name))?,
        Format::Human => out.line(&format!("stopped {}, with their tasks", stopped.join(", ")))?,
    }
    if not_stopped.is_empty() {
        return Ok(0);
    }
    let complaint = Complaint::new("not_stopped", "some nodes may still be running")
        .hint("run `starling down --stop-tasks` on each of them that is on");
    Err(not_stopped.into_iter().fold(complaint, Complaint::because).into())
}
