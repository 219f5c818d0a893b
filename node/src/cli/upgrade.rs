//! `upgrade`: previews an upgrade, uploads its release and follows it. The nodes need no client.

use std::io::IsTerminal as _;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use gossip_core::upgrade::{Action, Step};
use starling_api::remote::Manifest;
use starling_api::times;
use starling_api::types::Complaint;
use starling_api::types::upgrade::{
    NodeUpgrade, UpgradePreview, UpgradeRequest, UpgradeState, UpgradeView,
};
use tokio_util::io::ReaderStream;

use super::errors::Failed;
use super::output::prompt::is_confirmed;
use super::output::table::Table;
use super::output::{Format, Output};
use super::release::Source;
use crate::client::{Answer, Client, Patience};

const PATH: &str = "/v1/upgrade";
const POLL: Duration = Duration::from_millis(500);
/// The agent that is asked restarts too.
const UNREACHABLE_MAX: Duration = Duration::from_secs(180);

pub(crate) const EXAMPLES: &str = "Without arguments, it shows the state of the last upgrade.\n\nExamples:\n  \
    starling upgrade ./release\n  \
    starling upgrade --undo\n  \
    starling upgrade --finalize";

#[derive(Args, Debug)]
pub(crate) struct UpgradeArgs {
    /// Directory or HTTPS address of a signed release
    #[arg(group = "action")]
    source: Option<String>,
    /// Return to the previous release; this also cancels an unfinished upgrade
    #[arg(long, group = "action")]
    undo: bool,
    /// Replace the mirror daemons that an upgrade by hand has left old
    #[arg(long, group = "action")]
    daemons: bool,
    /// Enable the new release's features now instead of after a day; this rules out --undo
    #[arg(long, alias = "finalise", conflicts_with_all = ["action", "dry_run", "trial"])]
    finalize: bool,
    /// How long each new agent must work before the next node follows, from 5s to 1h [default: 60s]
    #[arg(long, value_name = "TIME", value_parser = times::parse, requires = "action")]
    trial: Option<Duration>,
    /// Restart nodes even if that interrupts a degraded volume, or another node is stuck
    #[arg(long, requires = "action")]
    force: bool,
    /// Only show the preview
    #[arg(long, requires = "action")]
    dry_run: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(short, long)]
    yes: bool,
    /// Return once the upgrade has begun
    #[arg(short, long, requires = "action")]
    detach: bool,
}

fn bad_release(why: impl ToString) -> Complaint {
    Complaint::new("bad_release", "cannot use the release")
        .because(why)
        .hint("name the directory with its manifest.json, or get the release again")
}

/// `starling upgrade-check`, which the running agent asks of a staged binary.
pub(crate) fn check(formats: &str, data: Option<&Path>) -> Result<u8, Failed> {
    starling_agent::upgrades::check_formats(formats)
        .map_err(|why| Complaint::new("bad_release", why).hint("upgrade by hand"))?;
    data.map_or(Ok(()), |data| starling_agent::upgrades::check_previous(formats, data))
        .map_err(|why| Complaint::new("bad_release", why).hint("nothing was changed"))?;
    super::version::run(Output { format: Format::Json })
}

pub(crate) async fn run(args: UpgradeArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let action = match args {
        UpgradeArgs { source: Some(_), .. } => Action::Install,
        UpgradeArgs { undo: true, .. } => Action::Undo,
        UpgradeArgs { daemons: true, .. } => Action::Daemons,
        UpgradeArgs { finalize, .. } => {
            if finalize {
                client.post_empty("/v1/upgrade/finalize").await?;
            }
            return show(&client.get(PATH).await?, out);
        }
    };
    let (source, release) =
        args.source.as_deref().map(Source::open).transpose().map_err(bad_release)?.unzip();
    let mut request = UpgradeRequest {
        action,
        release,
        trial_s: args.trial.map(times::seconds_up),
        dry_run: true,
        force: args.force,
    };
    let answer = client.post(PATH, &request, Patience::Unlimited).await?;
    let preview: UpgradePreview = answer.parse()?;
    let manifest = request
        .release
        .as_ref()
        .map(|signed| Manifest::parse(signed.manifest.as_bytes()))
        .transpose()
        .map_err(bad_release)?;
    let mut packages = Vec::new();
    if let Some((source, manifest)) = source.as_ref().zip(manifest.as_ref()) {
        for file in manifest.files.iter().filter(|file| preview.missing.contains(&file.name)) {
            packages.push(
                source.package(file).map_err(|why| bad_release(format!("{}: {why}", file.name)))?,
            );
        }
    }
    if out.format == Format::Human {
        for NodeUpgrade { name, build, previous, .. } in &preview.nodes {
            let target =
                manifest.as_ref().map(|new| &new.build).or(previous.as_ref().filter(|_| args.undo));
            let change = target.filter(|new| *new != build).map(|new| format!(" -> {new}"));
            out.line(&format!("{name}: {build}{}", String::from_iter(change)))?;
        }
        preview.notices.iter().try_for_each(|notice| out.line(notice))?;
    } else if out.format == Format::Json && args.dry_run {
        out.json(answer.bytes())?;
    }
    if args.dry_run {
        return Ok(0);
    }
    if !args.yes && std::io::stdin().is_terminal() && !is_confirmed("Continue?").unwrap_or(false) {
        return Err(Complaint::new("cancelled", "nothing was changed")
            .hint("--yes skips the question")
            .into());
    }
    for package in packages {
        out.note(&format!("uploading {}", package.name));
        let bytes = ReaderStream::with_capacity(
            tokio::fs::File::open(&package.path).await.map_err(bad_release)?,
            256 << 10,
        );
        client
            .upload(&format!("{PATH}/archives/{}", package.sha256), bytes, Patience::Unlimited)
            .await?;
    }
    request.dry_run = false;
    let started: UpgradePreview = client.post(PATH, &request, Patience::Ordinary).await?.parse()?;
    out.note("started; it continues without this command, and `starling upgrade` shows its state");
    show(
        &if args.detach {
            client.get(PATH).await?
        } else {
            follow(started.attempt, client, out).await?
        },
        out,
    )
}

fn step(node: &NodeUpgrade) -> &'static str {
    if node.reachable { node.step.map_or("", Step::as_str) } else { "unreachable" }
}

/// Returns once all reachable nodes are done.
async fn follow(attempt: u32, client: &mut Client, out: Output) -> Result<Answer, Failed> {
    let (mut answered, mut shown) = (Instant::now(), Vec::new());
    loop {
        tokio::time::sleep(POLL).await;
        let answer = match client.get(PATH).await {
            Ok(answer) => answer,
            Err(failed) if answered.elapsed() > UNREACHABLE_MAX => return Err(failed),
            Err(_restarting) => {
                *client = Client::new(client.door().unconnected());
                continue;
            }
        };
        let view: UpgradeView = answer.parse()?;
        if view.attempt != Some(attempt) {
            return Err(Complaint::new("upgrade_state", "another upgrade has replaced this one")
                .hint("`starling upgrade` shows it")
                .into());
        }
        let line = |node: &NodeUpgrade| {
            let note = node.note.iter().map(|note| format!(" ({note})"));
            format!("{}: {}{}", node.name, step(node), String::from_iter(note))
        };
        if let Some(node) = view.nodes.iter().find(|node| node.step == Some(Step::Failed)) {
            return Err(Complaint::new(
                "upgrade_failed",
                format!("the upgrade has stopped, and {} runs {}", node.name, node.build),
            )
            .because(line(node))
            .hint("see that node's log, then repeat the command or run `starling upgrade --undo`; a slow node needs a longer --trial")
            .into());
        }
        if view.action == Some(Action::Undo) && view.state == UpgradeState::Finalized {
            return Err(Complaint::new("upgrade_state", "the upgrade was finalized meanwhile")
                .hint("`starling upgrade` shows each node's build")
                .into());
        }
        let lines = Vec::from_iter(view.nodes.iter().map(line));
        lines.iter().filter(|line| !shown.contains(*line)).for_each(|line| out.note(line));
        shown = lines;
        match view
            .nodes
            .iter()
            .find(|node| !node.reachable && matches!(node.step, Some(Step::Trial | Step::Handover)))
        {
            None => answered = Instant::now(),
            Some(node) if answered.elapsed() > UNREACHABLE_MAX => {
                return Err(Complaint::new(
                    "timeout",
                    "a node was lost while it was being upgraded",
                )
                .because(line(node))
                .hint("repeat the command to go on without it")
                .into());
            }
            Some(_) => {}
        }
        if view.nodes.iter().all(|node| {
            node.step >= Some(Step::Done)
                || (!node.reachable && !matches!(node.step, Some(Step::Trial | Step::Handover)))
        }) {
            return Ok(answer);
        }
    }
}

fn show(answer: &Answer, out: Output) -> Result<u8, Failed> {
    if out.format == Format::Json {
        return out.json(answer.bytes()).map(|()| 0);
    }
    let view: UpgradeView = answer.parse()?;
    let state = match view.state {
        UpgradeState::None => "none",
        UpgradeState::Running => "running",
        UpgradeState::Failed => "failed",
        UpgradeState::Complete => "complete",
        UpgradeState::Finalized => "finalized",
    };
    if out.format == Format::Quiet {
        return out.line(state).map(|()| 0);
    }
    out.line(&match (view.action, &view.release) {
        (Some(Action::Install), Some(build)) => format!("upgrade to {build}: {state}"),
        (Some(Action::Undo), Some(build)) => format!("undo of {build}: {state}"),
        (Some(_), _) => format!("replacement of old daemons: {state}"),
        (None, _) => format!("upgrade: {state}"),
    })?;
    let mut table = Table::new(["NODE", "VERSION", "STEP", "OLD DAEMONS", "NOTE"]);
    for node in &view.nodes {
        table.row([
            node.name.clone(),
            node.build.to_string(),
            step(node).to_owned(),
            Vec::from_iter(node.old_daemons.clone()).join(","),
            node.note.clone().unwrap_or_default(),
        ]);
    }
    out.table(&table.without_empty("STEP").without_empty("OLD DAEMONS").without_empty("NOTE"))?;
    if view.state == UpgradeState::Complete && view.action == Some(Action::Install) {
        out.note("`starling upgrade --undo` works for a day; `starling upgrade --finalize` enables new features now");
    }
    Ok(0)
}
