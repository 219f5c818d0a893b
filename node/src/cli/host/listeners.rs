//! Applies the listeners, release keys, `--advertise` and `--allow-reboot` of `up` to a running agent,
//! by restarting it. Its tasks keep running.
//!
//! Invariant: if the agent cannot start with the new settings, it starts with the previous ones.

use starling_agent::event_loop::Purpose;
use starling_api::types::{Complaint, Status};

use crate::cli::block_on;
use crate::cli::errors::Failed;
use crate::cli::host::paths::Places;
use crate::cli::host::settings::Settings;
use crate::cli::host::{daemon, down, service};
use crate::cli::output::Output;
use crate::client::Client;
use crate::client::door::Door;

/// Whether `up` or `join` started this process. Any other may have flags that were not saved.
pub(super) fn is_daemon(pid: u32) -> bool {
    let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    words.split(|byte| *byte == 0).any(|word| word == b"agent-start")
}

/// Returns whether the agent was restarted.
pub(super) fn apply(
    given: &Settings,
    status: &Status,
    places: &Places,
    out: Output,
) -> Result<bool, Failed> {
    let saved = Settings::load(&places.data)?;
    let wanted = given.clone().or(saved.clone());
    if wanted.tcp == saved.tcp
        && wanted.advertise == saved.advertise
        && wanted.release_keys == saved.release_keys
        && wanted.allow_reboot.unwrap_or(false) == saved.allow_reboot.unwrap_or(false)
    {
        return Ok(false);
    }
    let is_service = service::check_supported(&places.data, &places.socket).is_ok()
        && block_on(async { Ok(service::runs(status.pid).await) })?;
    if !is_service && !is_daemon(status.pid) {
        out.warn("warning: `starling up` did not start this agent, and cannot restart it with other settings");
        return Ok(false);
    }
    let save = |settings: &Settings| {
        settings.save(&places.data).map_err(|error| {
            Complaint::new("settings", "cannot save the agent's settings")
                .because(error)
                .hint("run this command as the agent's user, and check the free disk space")
        })
    };
    let start = |settings: &Settings| match is_service {
        true => block_on(async { Ok(service::start(places).await?) }),
        false => Ok(daemon::start(&settings.clone().options(places, Purpose::Resume), places)?),
    };
    // This fails before anything stops if the caller cannot write there.
    save(&saved)?;
    let mut client = Client::new(Door::Unix(places.socket.clone()));
    block_on(down::stop_agent(&mut client, status, Default::default()))?;
    let Err(failed) = save(&wanted).map_err(Failed::from).and_then(|()| start(&wanted)) else {
        return Ok(true);
    };
    let (restored, started) = (save(&saved), start(&saved));
    restored.map_err(Failed::from).and(started)?;
    Err(failed.because("the agent runs with its previous settings again"))
}
