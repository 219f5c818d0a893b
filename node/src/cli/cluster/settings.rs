//! `cluster`: the settings that all nodes share.

pub(super) mod nodes;
mod stop;
mod tiebreaker;

use std::time::Duration;

use clap::{Args, Subcommand};
use starling_api::times;
use starling_api::types::Complaint;
use starling_api::types::settings::Settings;

use super::monitoring::report;
use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::{Client, Patience};

const PATH: &str = "/v1/settings";

pub(crate) const ABOUT: &str = "Examples:\n  \
    starling cluster settings\n  \
    starling cluster configure --http-listen 0.0.0.0 --registry-ca lan.pem\n  \
    starling cluster tiebreaker set sftp:starling@nas:/srv/starling";

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Print the settings
    Settings,
    /// Change some settings, and keep the others
    Configure(Box<ConfigureArgs>),
    /// Print the certificate that clients of tls=cluster routes and of the HTTPS listeners must trust
    Ca,
    /// Let an SFTP or S3 server vote, so that two machines fail over
    #[command(subcommand_required = true, after_help = tiebreaker::EXAMPLES)]
    Tiebreaker {
        #[command(subcommand)]
        command: tiebreaker::TiebreakerCommand,
    },
    /// Stop the tasks and the agent of every node, as before a power cut
    #[command(after_help = stop::ABOUT)]
    Stop,
}

#[derive(Args, Debug)]
#[command(arg_required_else_help = true)]
pub(crate) struct ConfigureArgs {
    /// Silence after which a node's tasks are replaced, from 5s to 1h; initially 5s
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    lost_after: Option<Duration>,
    /// How much longer a node waits that loses its link, or all its peers at once; initially 60s
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    isolation_delay: Option<Duration>,
    /// Longest silence allowed to a node that was falsely declared lost; initially 30s
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    flap_delay: Option<Duration>,
    /// Send the effects of a node's failure within its alert; initially true
    #[arg(long, value_name = "BOOL")]
    group_alerts: Option<bool>,
    /// The default of `compose up --copies` for new projects; initially 1
    #[arg(long, value_name = "N")]
    compose_copies: Option<u64>,
    /// Keep unused images whose last name another image has taken; initially false
    #[arg(long, value_name = "BOOL")]
    keep_replaced_images: Option<bool>,
    #[command(flatten)]
    nodes: nodes::NodeArgs,
}

pub(crate) async fn run(
    command: ClusterCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        ClusterCommand::Settings => show(client, out).await,
        ClusterCommand::Configure(args) => configure(*args, client, out).await,
        ClusterCommand::Ca => authority(client, out).await.map(|()| 0),
        ClusterCommand::Tiebreaker { command } => tiebreaker::run(command, client, out).await,
        ClusterCommand::Stop => stop::run(client, out).await,
    }
}

async fn configure(args: ConfigureArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let change = Settings {
        lost_after_s: args.lost_after.map(times::seconds_up),
        isolation_delay_s: args.isolation_delay.map(times::seconds_up),
        flap_delay_s: args.flap_delay.map(times::seconds_up),
        group_alerts: args.group_alerts,
        compose_copies: args.compose_copies,
        keep_replaced_images: args.keep_replaced_images,
        nodes: args.nodes.change()?,
    };
    if change == Settings::default() {
        let complaint = Complaint::new("usage", "no setting was given");
        return Err(complaint.hint("see `starling cluster configure --help`").into());
    }
    let answer = client.post(PATH, &change, Patience::Ordinary).await?;
    report(&answer, out, |_| "changed the cluster's settings".to_owned())
}

async fn authority(client: &mut Client, out: Output) -> Result<(), Failed> {
    let answer = client.get("/v1/authority").await?;
    let pem = answer.parse::<Option<String>>()?.ok_or_else(|| {
        Complaint::new("no_authority", "this node does not have the cluster's authority yet")
            .hint("an admin's `starling cluster ca` creates it")
    })?;
    match out.format {
        Format::Json => out.json(answer.bytes()),
        Format::Quiet | Format::Human => pem.lines().try_for_each(|line| out.line(line)),
    }
}

async fn show(client: &mut Client, out: Output) -> Result<u8, Failed> {
    let answer = client.get(PATH).await?;
    if out.format == Format::Json {
        out.json(answer.bytes())?;
        return Ok(0);
    }
    let settings: Settings = answer.parse()?;
    let seconds = |value: Option<u64>| value.map(|value| format!("{value}s"));
    for (name, value) in [
        ("lost-after", seconds(settings.lost_after_s)),
        ("isolation-delay", seconds(settings.isolation_delay_s)),
        ("flap-delay", seconds(settings.flap_delay_s)),
        ("group-alerts", settings.group_alerts.map(|value| value.to_string())),
        ("compose-copies", settings.compose_copies.map(|value| value.to_string())),
        ("keep-replaced-images", settings.keep_replaced_images.map(|value| value.to_string())),
    ] {
        out.line(&format!("{name:<22}{}", value.unwrap_or_default()))?;
    }
    for (name, value) in nodes::rows(settings.nodes.unwrap_or_default()) {
        out.line(&format!("{name:<22}{value}"))?;
    }
    Ok(0)
}
