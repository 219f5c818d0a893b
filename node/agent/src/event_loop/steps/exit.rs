//! Ends the agent, with or without its tasks, and closes its parts in order.

use std::time::{Duration, Instant};

use gossip::Room;
use starling_core::effect::Input;

use super::shutdown::Shutdown;
use super::{Ended, Running};
use crate::agent::stop_order::longest_stop;
use crate::maintenance::running_peers;
use crate::store::{Exited, How};
use crate::volumes::mirrors;

/// How long tasks get to end when the agent goes down with them, beyond the longest of their graces.
const DRAIN_FOR: Duration = Duration::from_secs(30);

/// How long the node that stops a cluster waits for the others.
const CLUSTER_STOPS_WITHIN: Duration = Duration::from_secs(300);

/// How long open requests get to end when the agent goes down.
const CLOSE_FOR: Duration = Duration::from_secs(2);

impl Running {
    pub(super) fn go_down(&mut self, how: How, done: Exited) -> Vec<Input> {
        if self.down.is_some() {
            self.then = Ended::Down;
        }
        if let Some((going, _, _)) = &mut self.down
            && *going != How::TasksStay
        {
            *going = if how == How::ClusterStops { how } else { *going };
            // A repeated request is answered when the drain ends.
            self.down_too.push(done);
            return Vec::new();
        }
        let limit = DRAIN_FOR + longest_stop(&self.core);
        let until = match how {
            How::TasksStay => None,
            How::TasksStop => Some(Instant::now() + limit),
            How::ClusterStops => Some(Instant::now() + limit.max(CLUSTER_STOPS_WITHIN)),
        };
        if let Some((_, before, _)) = self.down.replace((how, done, until)) {
            self.down_too.push(before);
        }
        match how {
            How::TasksStay => vec![Input::Away],
            How::TasksStop | How::ClusterStops => {
                mirrors::shutdown::begin(&self.parts.volumes);
                vec![Input::Drain]
            }
        }
    }

    pub(super) fn may_leave(&self) -> bool {
        let Some((how, _, until)) = &self.down else { return false };
        let late = until.is_some_and(|until| until <= Instant::now());
        // What cannot be written is not waited for.
        let written = self.unsent.is_empty() || self.core.room() == Room::Nothing;
        let is_last = || *how != How::ClusterStops || running_peers(&self.core).is_empty();
        written && (*how == How::TasksStay || (self.core.is_drained() && is_last()) || late)
    }

    /// Closes the listeners, and then the parts behind them.
    pub(super) async fn close(self, orderly: bool, shutdown: Option<Shutdown>) {
        let running = running_peers(&self.core);
        let Self { gossip, runtime, parts, work, down, down_too, socket_path, questions, .. } =
            self;
        drop(questions);
        // The socket goes first, because clients wait for it to disappear.
        if let Err(error) = std::fs::remove_file(&socket_path) {
            tracing::debug!(%error, "the socket was gone already");
        }
        drop(work);
        let tasks_stay = shutdown.is_none() && matches!(down, None | Some((How::TasksStay, ..)));
        if !tasks_stay {
            mirrors::shutdown::begin(&parts.volumes);
        }
        crate::network::withdraw(
            &parts.network,
            shutdown.iter().flat_map(|it| it.leaving.clone()).collect(),
        )
        .await;
        gossip.shut_down().await;
        if let Some(shutdown) = shutdown {
            shutdown.run(&runtime, self.runtime_events).await;
        }
        // This comes before any wait for other nodes, because it releases the floating addresses.
        crate::network::close(&parts.network, tasks_stay).await;
        if !tasks_stay {
            mirrors::shutdown::finish(&parts.volumes).await;
        }
        runtime.stop_keeper();
        if let Some((_, done, _)) = down {
            for done in down_too.into_iter().chain([done]) {
                // The client may have disconnected.
                let _ = done.send(running.clone());
            }
        }
        runtime.shut_down().await;
        parts.agent.stop.cancel();
        parts.agent.tasks.close();
        if tokio::time::timeout(CLOSE_FOR, parts.agent.tasks.wait()).await.is_err() {
            tracing::debug!("some requests were interrupted");
        }
        tracing::info!(orderly, "agent down");
    }
}
