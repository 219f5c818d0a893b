//! Runs the `post_start` and `pre_stop` hooks of a container.
//!
//! Invariant: an error has neither the arguments nor the output of a hook, because viewers see it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use gossip_core::container::Hook;
use runtime::{End, Exec, Piece, Runtime, Streams, TaskId};

use super::launch::words;

/// A command runs the hooks and then asks for the stop. A later stop is another one.
const SAME_STOP_WITHIN: Duration = Duration::from_secs(30);

/// When the hooks of a task last succeeded. Locked while they run.
#[derive(Debug, Default)]
struct Succeeded(tokio::sync::Mutex<Option<Instant>>);

/// Runs `pre_stop` hooks once for each stop, however many callers ask.
#[derive(Clone, Debug, Default)]
pub(crate) struct PreStops(Arc<Mutex<BTreeMap<TaskId, Arc<Succeeded>>>>);

impl PreStops {
    pub(crate) async fn run(
        &self,
        runtime: &Runtime,
        task: &TaskId,
        hooks: &[Hook],
        limit: Duration,
    ) -> Result<(), String> {
        if hooks.is_empty() {
            return Ok(());
        }
        let succeeded = {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|other, _| runtime.is_active(other));
            Arc::clone(all.entry(task.clone()).or_default())
        };
        let once = async {
            let mut last = succeeded.0.lock().await;
            if last.is_none_or(|at| at.elapsed() > SAME_STOP_WITHIN) {
                // A paused task cannot be entered, and its stop would resume it too.
                let _ended = runtime.resume(task).await;
                run_all(runtime, task, "pre_stop", hooks).await?;
                *last = Some(Instant::now());
            }
            Ok::<(), String>(())
        };
        let late = |_elapsed| Err(format!("pre_stop timed out after {} s", limit.as_secs()));
        let result = tokio::time::timeout(limit, once).await.unwrap_or_else(late);
        result.inspect_err(|error| tracing::warn!(%task, %error, "a hook failed"))
    }
}

/// Runs the hooks in order, up to the first failure.
pub(crate) async fn run_all(
    runtime: &Runtime,
    task: &TaskId,
    kind: &str,
    hooks: &[Hook],
) -> Result<(), String> {
    for (index, hook) in hooks.iter().enumerate() {
        let result = Box::pin(run(runtime, task, hook.clone())).await;
        result.map_err(|why| format!("{kind} hook {} {why}", index + 1))?;
    }
    Ok(())
}

async fn run(runtime: &Runtime, task: &TaskId, hook: Hook) -> Result<(), String> {
    let Hook { argv, env, directory, user } = hook;
    let directory = directory.map(Into::into);
    let exec = Exec { argv, env, directory, user, streams: Streams::Logged };
    let session = runtime.exec(task, exec).await;
    let mut session =
        session.map_err(|error| format!("did not start: {}", words::refusal(&error)))?;
    loop {
        match session.output.next().await {
            Some(Piece::Stdout(_) | Piece::Stderr(_)) => {}
            Some(Piece::Ended(End::NotStarted { reason, .. })) => {
                return Err(format!("did not start: {reason}"));
            }
            Some(Piece::Ended(end)) if end.exit_code() == 0 => return Ok(()),
            Some(Piece::Ended(end)) => return Err(format!("exited with code {}", end.exit_code())),
            None => return Err("reported no result".to_owned()),
        }
    }
}
