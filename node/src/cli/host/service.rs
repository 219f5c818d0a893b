//! `service`: runs root's default agent as the systemd unit `starling.service`.
//!
//! The unit only resumes an existing membership. `up` and `join` first create or join the cluster
//! with an ordinary daemon and then hand over, so a token never reaches a file or systemd.

mod files;

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use clap::Subcommand;
use serde_json::json;
use starling_agent::event_loop::Purpose;
use starling_agent::host::systemd::{self, systemctl};
use starling_api::types::Complaint;

use self::files::{Origin, UnitFiles};
use crate::cli::block_on;
use crate::cli::errors::Failed;
use crate::cli::host::paths::{self, Places};
use crate::cli::host::settings::Settings;
use crate::cli::host::{daemon, down, up};
use crate::cli::output::{Format, Output};
use crate::client::Client;
use crate::client::door::Door;

pub(super) const UNIT: &str = "starling.service";

/// Directories that a reboot may empty.
const TEMPORARY: [&str; 4] = ["/tmp", "/var/tmp", "/run", "/dev/shm"];

/// The subcommands of `service`.
#[derive(Clone, Copy, Debug, Subcommand)]
#[command(after_help = "Examples:\n  starling service install\n  starling service uninstall")]
pub(crate) enum ServiceCommand {
    /// Install and enable starling.service, and move a running agent into it
    Install,
    /// Stop, disable and remove starling.service; tasks keep running and data is kept
    Uninstall,
}

/// `starling service`.
pub(crate) fn run(command: ServiceCommand, places: &Places, out: Output) -> Result<u8, Failed> {
    check_supported(&places.data, &places.socket)?;
    UnitFiles::system().refuse_custom()?;
    let (enabled, active, summary) = match command {
        ServiceCommand::Install => {
            if block_on(install(places, out))? {
                (true, true, "enabled and running")
            } else {
                (true, false, "enabled; start it with `starling up` or `starling join TOKEN`")
            }
        }
        ServiceCommand::Uninstall => {
            block_on(uninstall())?;
            (false, false, "stopped and disabled; tasks keep running and data is kept")
        }
    };
    match out.format {
        Format::Json => {
            let document = json!({"unit": UNIT, "enabled": enabled, "active": active});
            out.json(document.to_string().as_bytes())?;
        }
        Format::Quiet => {}
        Format::Human => out.line(&format!("{UNIT} is {summary}"))?,
    }
    Ok(0)
}

/// Checks that the service can run the agent with this data directory and socket.
pub(crate) fn check_supported(data: &Path, socket: &Path) -> Result<(), Complaint> {
    if !rustix::process::geteuid().is_root() {
        return Err(Complaint::new("usage", "only root can manage the service")
            .hint("run this command with sudo"));
    }
    if !paths::are_system_defaults(data, socket) {
        return Err(Complaint::new(
            "usage",
            "the service uses the default data directory and socket",
        )
        .hint("omit --data and --socket, or write a unit for `starling agent --data DIR`"));
    }
    if !systemd::is_booted() {
        return Err(Complaint::new("no_systemd", "this host was not booted with systemd")
            .hint("configure its init system to run `starling agent`"));
    }
    Ok(())
}

/// Whether Starling's own unit is installed and starts at boot.
pub(crate) async fn is_enabled() -> bool {
    is_installed()
        && systemd::property(Some(UNIT), "UnitFileState").await.is_ok_and(|it| it == "enabled")
}

/// Whether this process is the agent of Starling's own unit.
pub(crate) async fn runs(pid: u32) -> bool {
    is_installed()
        && systemd::property(Some(UNIT), "MainPID").await.is_ok_and(|main| main == pid.to_string())
}

/// Whether neither Starling nor an administrator has set up the unit.
pub(crate) async fn is_missing() -> bool {
    UnitFiles::system().origin() != Origin::Custom && !is_enabled().await
}

fn is_installed() -> bool {
    matches!(UnitFiles::system().origin(), Origin::Packaged | Origin::Generated)
}

/// Enables the unit and moves a running agent into it. Returns whether an agent runs.
pub(crate) async fn install(places: &Places, out: Output) -> Result<bool, Failed> {
    enable(places, out).await?;
    let Some((_, status)) = up::running(places).await? else { return Ok(false) };
    if systemd::property(Some(UNIT), "MainPID").await? == status.pid.to_string() {
        return Ok(true);
    }
    let options = Settings::load(&places.data)?.options(places, Purpose::Resume);
    let mut client = Client::new(Door::Unix(places.socket.clone()));
    down::stop_agent(&mut client, &status, Default::default()).await?;
    if let Err(error) = start(places).await {
        // Keep the node up. If this fails too, the first error is the more useful one.
        return Err(match daemon::start(&options, places) {
            Ok(()) => error.into(),
            Err(second) => error.because(second.message).into(),
        });
    }
    Ok(true)
}

/// Starts an enabled unit. Returns whether an agent runs afterwards.
///
/// If not, the caller starts a daemon: it can create a cluster, and reports why a start fails.
pub(crate) async fn resume(places: &Places, out: Output) -> Result<bool, Failed> {
    Ok(is_enabled().await
        && enable(places, out).await.is_ok()
        && start(places).await.is_ok()
        && up::running(places).await?.is_some())
}

/// Points the unit at the installed program, and enables it.
async fn enable(places: &Places, out: Output) -> Result<(), Complaint> {
    let installation = starling_agent::upgrades::Installation::new(&places.data);
    let installed = installation.record().installed.filter(|_| installation.is_running());
    let program =
        installed.map_or_else(std::env::current_exe, |(program, _)| Ok(program)).map_err(
            |error| Complaint::new("service", "cannot find the path of this binary").because(error),
        )?;
    UnitFiles::system().install(&program)?;
    if TEMPORARY.iter().any(|dir| program.starts_with(dir))
        || program.ancestors().any(|path| path.metadata().is_ok_and(|it| it.uid() != 0))
    {
        out.warn(&format!(
            "warning: {UNIT} runs {} as root, but that path is temporary or belongs to another \
             user; copy the binary to /usr/local/bin and run `starling service install` from there",
            program.display()
        ));
    }
    // `--force` tolerates a link to the unit's other location. `enable` also reloads systemd.
    systemctl(&["enable", "--force", UNIT]).await
}

/// Starts the unit and waits until the agent is ready. A failed unit is left stopped.
pub(super) async fn start(places: &Places) -> Result<(), Complaint> {
    files::save_environment(&places.data, |name| std::env::var(name).ok())?;
    match systemctl(&["restart", UNIT]).await {
        Ok(()) => Ok(()),
        Err(error) => Err(match stop().await {
            Ok(()) => error,
            Err(second) => error.because(second.message),
        }),
    }
}

/// Stops Starling's own unit, which also cancels a pending automatic restart.
pub(crate) async fn stop() -> Result<(), Complaint> {
    if is_installed() { systemctl(&["stop", UNIT]).await } else { Ok(()) }
}

async fn uninstall() -> Result<(), Failed> {
    if is_installed() {
        systemctl(&["disable", "--now", UNIT]).await?;
        UnitFiles::system().remove_generated()?;
        systemctl(&["daemon-reload"]).await?;
    }
    Ok(())
}
