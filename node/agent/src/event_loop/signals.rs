//! The signals that end an agent, as a value to wait for.

use starling_api::types::Complaint;

/// SIGTERM and SIGINT, as one.
#[derive(Debug)]
pub(crate) struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl Signals {
    pub(crate) async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

pub(crate) fn signals() -> Result<Signals, Complaint> {
    use tokio::signal::unix::{SignalKind, signal};
    let failed =
        |e: std::io::Error| Complaint::new("internal", "cannot listen for signals").because(e);
    Ok(Signals {
        terminate: signal(SignalKind::terminate()).map_err(failed)?,
        interrupt: signal(SignalKind::interrupt()).map_err(failed)?,
    })
}
