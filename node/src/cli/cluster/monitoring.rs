//! `alert` and `syslog`: where the cluster sends its problems and the output of its tasks.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use gossip_core::moment::WallTime;
use runtime::input;
use starling_api::file::FILE_BYTES_MAX;
use starling_api::text::segment;
use starling_api::times;
use starling_api::types::monitoring::{
    AddAlert, AlertFormat, AlertTest, AlertView, Delivery, SilenceAlerts, SyslogSettings,
    TestAlerts,
};
use starling_api::types::{Accepted, Complaint};
use starling_core::view::Listing;

use crate::cli::errors::Failed;
use crate::cli::job::run::warn_if_unreplicated;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{Answer, Client, Patience};

pub(crate) const ABOUT_ALERT: &str = "One node sends each problem that `status` lists, and its end. \
    Another takes over when it fails. URLs are stored encrypted.\n\n\
    Examples:\n  \
    starling alert add https://ntfy.example.org/shop\n  \
    starling alert add --format alertmanager http://192.0.2.9:9093\n  \
    starling alert add --heartbeat - < heartbeat-url.txt";

pub(crate) const ABOUT_SYSLOG: &str = "Each node sends the output of its tasks as RFC 5424 messages. \
    A slow or unreachable server never blocks a task.\n\n\
    Examples:\n  \
    starling syslog set tcp://192.0.2.9:514\n  \
    starling syslog set tls://logs.example.org --ca ca.pem\n  \
    starling syslog rm";

const FORMATS: [AlertFormat; 4] =
    [AlertFormat::Webhook, AlertFormat::Ntfy, AlertFormat::Slack, AlertFormat::Alertmanager];

#[derive(Debug, Subcommand)]
pub(crate) enum AlertCommand {
    /// Add a receiver of alerts, or a heartbeat URL
    Add(AddArgs),
    /// List the receivers and the state of their deliveries
    #[command(visible_alias = "list")]
    Ls,
    /// Send a test message now, and report each delivery
    Test {
        /// Only to this receiver
        name: Option<String>,
    },
    /// Send no new alerts for a time; problems that remain fire afterwards
    Silence {
        /// Such as 30m or 2h, at most 30d; 0 ends the silence
        #[arg(value_name = "TIME", value_parser = times::parse)]
        duration: Duration,
    },
    /// Remove a receiver and its queued alerts
    Rm {
        /// The name from `starling alert ls`
        name: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    /// An http or https URL; `-` reads it from standard input
    #[arg(value_name = "URL|-")]
    url: String,
    /// Defaults to the name of the format
    #[arg(long)]
    name: Option<String>,
    /// Defaults to what the URL suggests, or webhook
    #[arg(long, value_parser = PossibleValuesParser::new(FORMATS.map(AlertFormat::as_str)).try_map(format))]
    format: Option<AlertFormat>,
    /// Request the URL regularly, so that an outside service notices the loss of the whole site
    #[arg(long, conflicts_with = "format")]
    heartbeat: bool,
    /// Time between two heartbeats [default: 1m]
    #[arg(long, value_name = "TIME", value_parser = times::parse, requires = "heartbeat")]
    interval: Option<Duration>,
}

fn format(name: String) -> Result<AlertFormat, serde_json::Error> {
    serde_json::from_value(name.into())
}

#[derive(Debug, Subcommand)]
pub(crate) enum SyslogCommand {
    /// Start forwarding, or change the server
    Set {
        /// udp://HOST[:514], tcp://HOST[:514] or tls://HOST[:6514]
        address: String,
        /// PEM file with the CA of a TLS server that the hosts do not trust already
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
    },
    /// Print the address of the server
    Show,
    /// Stop forwarding
    Rm,
}

fn text(what: &str, read: std::io::Result<String>) -> Result<String, Complaint> {
    read.map_err(|error| Complaint::new("bad_file", format!("cannot read {what}")).because(error))
}

pub(super) fn report(
    answer: &Answer,
    out: Output,
    done: impl FnOnce(&str) -> String,
) -> Result<u8, Failed> {
    let Accepted { name, durable, on, notices, .. } = answer.parse()?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => out.line(&name)?,
        Format::Human => out.line(&done(&name))?,
    }
    notices.iter().for_each(|notice| out.warn(&format!("warning: {notice}")));
    Ok(warn_if_unreplicated("the change", durable, &on, out))
}

pub(crate) async fn alert(
    command: AlertCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        AlertCommand::Add(AddArgs { url, name, format, heartbeat, interval }) => {
            let url = if url == "-" {
                text("the URL", input::read_text(std::io::stdin(), FILE_BYTES_MAX))?
            } else {
                url
            };
            let format = heartbeat.then_some(AlertFormat::Heartbeat).or(format);
            let request =
                AddAlert { url, name, format, interval_s: interval.map(times::seconds_up) };
            let answer = client.post("/v1/alerts", &request, Patience::Ordinary).await?;
            report(&answer, out, |name| format!("added the alert receiver {name}"))
        }
        AlertCommand::Ls => {
            let answer = client.get("/v1/alerts").await?;
            out.listing(&answer, |receiver: &AlertView| receiver.name.clone(), table).map(|()| 0)
        }
        AlertCommand::Test { name } => {
            let answer =
                client.post("/v1/alert-test", &TestAlerts { name }, Patience::Ordinary).await?;
            let AlertTest { sender, deliveries } = answer.parse()?;
            if out.format == Format::Json {
                out.json(answer.bytes())?;
            }
            for Delivery { name, error } in &deliveries {
                match error {
                    Some(error) => out.warn(&format!("{sender} cannot deliver to {name}: {error}")),
                    None if out.format == Format::Human => {
                        out.line(&format!("{sender} delivered to {name}"))?
                    }
                    None => {}
                }
            }
            Ok(deliveries.iter().any(|delivery| delivery.error.is_some()).into())
        }
        AlertCommand::Silence { duration } => {
            let duration_s = times::seconds_up(duration);
            let answer = client
                .post("/v1/alert-silence", &SilenceAlerts { duration_s }, Patience::Ordinary)
                .await?;
            report(&answer, out, |_| match duration_s {
                0 => "alerts are not silenced".to_owned(),
                _ => format!("alerts are silenced for {}", times::show(duration_s)),
            })
        }
        AlertCommand::Rm { name } => {
            let answer = client.delete(&format!("/v1/alerts/{}", segment(&name))).await?;
            report(&answer, out, |name| format!("removed the alert receiver {name}"))
        }
    }
}

fn table(list: &Listing<AlertView>) -> Table {
    let mut table = Table::new([
        "NAME",
        "FORMAT",
        "HOST",
        "SENDER",
        "QUEUED",
        "DROPPED",
        "DELIVERED",
        "SILENCED UNTIL",
        "ERROR",
    ]);
    for receiver in &list.items {
        let delivered = receiver
            .last_delivery
            .map(|time| format!("{} ago", times::age(list.as_of, WallTime(time))));
        table.row([
            receiver.name.clone(),
            receiver.format.map(AlertFormat::as_str).unwrap_or_default().to_owned(),
            receiver.host.clone(),
            receiver.sender.clone(),
            receiver.queued.to_string(),
            receiver.dropped.to_string(),
            delivered.unwrap_or_default(),
            receiver
                .silenced_until
                .map(|time| times::timestamp(WallTime(time)))
                .unwrap_or_default(),
            receiver.error.clone().unwrap_or_default(),
        ]);
    }
    table.without_empty("SILENCED UNTIL").without_empty("ERROR")
}

pub(crate) async fn syslog(
    command: SyslogCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    const PATH: &str = "/v1/syslog";
    match command {
        SyslogCommand::Set { address, ca } => {
            let ca = ca
                .map(|path| {
                    text(&path.to_string_lossy(), input::read_text_file(&path, FILE_BYTES_MAX))
                })
                .transpose()?;
            let settings = SyslogSettings { address: Some(address.clone()), ca };
            let answer = client.post(PATH, &settings, Patience::Ordinary).await?;
            report(&answer, out, |_| format!("the output of tasks is forwarded to {address}"))
        }
        SyslogCommand::Show => {
            let answer = client.get(PATH).await?;
            match (out.format, answer.parse::<SyslogSettings>()?.address) {
                (Format::Json, _) => out.json(answer.bytes())?,
                (_, Some(address)) => out.line(&address)?,
                (_, None) => out.note("no syslog server is set"),
            }
            Ok(0)
        }
        SyslogCommand::Rm => {
            report(&client.delete(PATH).await?, out, |_| "forwarding is off".to_owned())
        }
    }
}
