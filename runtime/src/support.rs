//! Which containers this host can run, found by trying.
//!
//! The trials fork and enter user namespaces, which a process with threads must not do. So the
//! agent runs its own program as `PROGRAM keeper DIR` with [`REQUEST`] set and reads the result.

use std::io;
use std::path::Path;
use std::process::{Command, ExitCode};

use serde::{Deserialize, Serialize};

use crate::call::Caller;
use crate::doctor::{Trial, Trials};

const REQUEST: &str = "STARLING_PROBE";

/// The result of the trials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Support {
    /// Why no container can run.
    pub no_containers: Option<String>,
    /// Why no container with its own user ids can run.
    pub no_user_namespaces: Option<String>,
    /// Whether overlayfs refuses idmapped layers, as before Linux 5.19.
    pub needs_layer_copies: bool,
}

/// Runs the trials in another process. Blocks.
pub(crate) fn probe(caller: &Caller) -> io::Result<Support> {
    let mut command = Command::new(caller.program());
    let output = command.arg("keeper").arg(caller.path()).env_clear().env(REQUEST, "1").output()?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Runs the trials if this process was started for that.
pub(crate) fn serve(dir: &Path) -> Option<ExitCode> {
    std::env::var_os(REQUEST)?;
    let trials = Trials::run(dir);
    let for_own_ids =
        [&trials.user_namespace, &trials.overlay_in_user_namespace, &trials.mapped_mount];
    let support = Support {
        no_containers: trials.overlay.refusal(),
        no_user_namespaces: for_own_ids.into_iter().find_map(Trial::refusal),
        needs_layer_copies: trials.mapped_overlay.refusal().is_some(),
    };
    Some(
        serde_json::to_writer(io::stdout(), &support)
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS),
    )
}
