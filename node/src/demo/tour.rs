//! `starling demo --ui`: keeps the demo cluster running, with its dashboard.

use std::io::BufRead as _;
use std::time::Instant;

use tokio::signal::unix::{SignalKind, signal};

use super::stage::Stage;
use super::{capacity, failed, found, say, submit_service};
use crate::cli::cluster::ui::{self, UiArgs};
use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::Client;

/// The host that Enter kills and restarts. The dashboard is served through the first.
const VICTIM: usize = 2;

pub(super) async fn run(stage: &mut Stage, began: Instant, out: Output) -> Result<(), Failed> {
    let listen =
        |kind| signal(kind).map_err(|error| failed(format!("cannot catch signals: {error}")));
    let (mut interrupt, mut terminate, mut hangup) = (
        listen(SignalKind::interrupt())?,
        listen(SignalKind::terminate())?,
        listen(SignalKind::hangup())?,
    );
    tokio::select! {
        shown = show(stage, began, out) => shown,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    }
}

async fn show(stage: &mut Stage, began: Instant, out: Output) -> Result<(), Failed> {
    found(stage, capacity(), began).await?;
    submit_service(stage, capacity(), began).await?;
    let (name, mut client) = (stage.name(VICTIM), Client::new(stage.door(0)));
    say(began, &format!("press Enter to kill {name}, and again to restart it"));
    // A blocked read of stdin cannot be cancelled, so it gets a thread that nothing waits for.
    let (enter, mut presses) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lock().lines().try_for_each(|_| enter.blocking_send(()))
    });
    let toggle = async {
        while presses.recv().await.is_some() {
            stage.kill(VICTIM)?;
            say(began, &format!("killed {name} and its tasks"));
            if presses.recv().await.is_some() {
                stage.up(VICTIM, capacity()).await?;
                say(began, &format!("restarted {name}"));
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        served = ui::run(UiArgs { listen: ([127, 0, 0, 1], 0).into() }, &mut client, out) => served.map(drop),
        failure = toggle => failure,
    }
}
