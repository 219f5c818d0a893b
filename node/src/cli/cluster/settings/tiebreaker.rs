//! `cluster tiebreaker`.

use clap::{Args, Subcommand};
use starling_api::types::maintenance::{SetTiebreaker, TiebreakerView};

use crate::cli::cluster::backups::Credentials;
use crate::cli::cluster::monitoring::report;
use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{Client, Patience};

const PATH: &str = "/v1/tiebreaker";

pub(super) const EXAMPLES: &str = "Examples:\n  \
    starling cluster tiebreaker set sftp:starling@nas:/srv/starling --ssh-key key\n  \
    starling cluster tiebreaker set s3:https://s3.example.com/site\n  \
    starling cluster tiebreaker status";

#[derive(Debug, Subcommand)]
pub(crate) enum TiebreakerCommand {
    /// Check a store from every node, and let it vote; it needs no password
    Set(SetArgs),
    /// Show the store, the volumes that it votes for, and its problems
    Status,
    /// Stop using the store; two machines then fail over only by command
    #[command(visible_alias = "remove")]
    Rm,
}

#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// sftp:USER@HOST:PATH or s3:URL/BUCKET [default: the repository of the backups]
    repository: Option<String>,
    #[command(flatten)]
    credentials: Credentials,
}

pub(super) async fn run(
    command: TiebreakerCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        TiebreakerCommand::Set(SetArgs { repository, credentials }) => {
            let repository = repository.map(|own| credentials.for_repository(own)).transpose()?;
            let answer =
                client.post(PATH, &SetTiebreaker { repository }, Patience::Unlimited).await?;
            report(&answer, out, |name| format!("{name} is the tie-breaker"))
        }
        TiebreakerCommand::Rm => report(&client.delete_slowly(PATH).await?, out, |_| {
            "removed the tie-breaker".to_owned()
        }),
        TiebreakerCommand::Status => status(client, out).await.map(|()| 0),
    }
}

async fn status(client: &mut Client, out: Output) -> Result<(), Failed> {
    let answer = client.get(PATH).await?;
    let TiebreakerView { repository, volumes, problems } = answer.parse()?;
    match (out.format, repository) {
        (Format::Json, _) => out.json(answer.bytes()),
        (Format::Quiet, repository) => repository.iter().try_for_each(|name| out.line(name)),
        (Format::Human, None) => out.line("the cluster has no tie-breaker"),
        (Format::Human, Some(repository)) => {
            out.line(&format!("store    {repository}"))?;
            problems.iter().try_for_each(|problem| out.line(&format!("problem  {problem}")))?;
            let mut table = Table::new(["VOLUME", "VOTERS"]);
            for mut own in volumes {
                own.voters.sort();
                own.voters.extend(own.votes.then(|| "tie-breaker".to_owned()));
                table.row([own.volume, own.voters.join(", ")]);
            }
            out.line("").and_then(|()| out.table(&table))
        }
    }
}
