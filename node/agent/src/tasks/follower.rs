//! Runs `starling follower` as an unprivileged process, with a socket that has a deployer's rights.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use runtime::{Access, LogRecord, LogRequest, Mount, Runtime, TaskId};
use starling_api::file::project::follow::{FollowOrder, FollowOutcome};
use starling_api::file::revision::Digest;
use starling_api::text::chain;

use super::{Launcher, Listener, fetch, machine};
use crate::access::Principal;
use crate::host::launch::request;
use crate::objects::defaults::own_proxies;

/// It includes a clone and a guarded update.
const ENDS_WITHIN_MS: u64 = 3 * 3600 * 1000;
const MEMORY_BYTES_MAX: u64 = 1 << 30;
const OUTPUT_BYTES_KEPT: usize = 16 << 10;

pub(crate) async fn run(launcher: &Launcher, order: &FollowOrder) -> Result<FollowOutcome, String> {
    let (runtime, failed) = (&launcher.agent.runtime, |error: &dyn std::error::Error| {
        format!("cannot run git: {}", chain(error))
    });
    let name =
        format!("follow-{}", serde_json::json!(Digest::of(&(&order.namespace, &order.project))));
    let id: TaskId = name.parse().map_err(|error| failed(&error))?;
    let principal = Principal::deployer(&format!("git:{}", order.project), Some(&order.namespace));
    let socket =
        launcher.task_sockets.open(launcher, &name, |socket| Listener::Api(socket, principal));
    let socket = socket.map_err(|error| failed(&error))?;
    // Only the agent can enter its directory.
    let file = socket.with_extension("json");
    let write = || {
        fs::write(&file, serde_json::to_vec(order)?)?;
        fs::set_permissions(&file, Permissions::from_mode(0o644))
    };
    write().map_err(|error| failed(&error))?;
    let mut task = request::helper(id.clone(), "follower", &launcher.agent.facts.data);
    task.env.extend(own_proxies(&launcher.agent).await.unwrap_or_default().variables());
    task.time_limit = Some(runtime::TimeLimit { after_ms: ENDS_WITHIN_MS, grace_ms: 0 });
    task.limits.memory_max = Some(MEMORY_BYTES_MAX);
    for (source, target) in [(socket, FollowOrder::SOCKET), (file.clone(), FollowOrder::FILE)] {
        task.place.mounts_mut().push(Mount::Bind {
            source,
            target: target.into(),
            access: Access::Read,
        });
    }
    // An earlier agent may have started it.
    fetch::remove(runtime, &id).await;
    let result = match runtime.launch(task).await {
        Ok(_) => outcome(runtime, &id).await,
        Err(error) => Err(failed(&error)),
    };
    fetch::remove(runtime, &id).await;
    let _absent = fs::remove_file(file);
    result
}

async fn outcome(runtime: &Runtime, id: &TaskId) -> Result<FollowOutcome, String> {
    let (code, mut output) = (machine::end_of(runtime, id).await, Vec::new());
    let mut log = runtime.logs(id, LogRequest::default()).await.map_err(|error| chain(&error))?;
    while let Ok(Some(record)) = log.next().await {
        if let LogRecord::Output { bytes, .. } = record {
            output.extend_from_slice(&bytes);
            output.drain(..output.len().saturating_sub(OUTPUT_BYTES_KEPT));
        }
    }
    let text = String::from_utf8_lossy(&output);
    text.lines().rev().find_map(|line| serde_json::from_str(line).ok()).ok_or_else(|| {
        let last = text.lines().next_back().unwrap_or_default();
        format!("the check ended with status {}: {last}", code.unwrap_or(125))
    })
}
