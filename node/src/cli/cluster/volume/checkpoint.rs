//! `volume checkpoint`: makes, lists, removes and restores the checkpoints of a replicated volume.

use clap::Subcommand;
use gossip_core::resources::show_bytes;
use starling_agent::host::clock::wall_now;
use starling_api::text::segment;
use starling_api::times::{self, age};
use starling_api::types::Complaint;
use starling_api::volumes::checkpoints::{CheckpointList, CreateCheckpoint};

use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output, prompt};
use crate::client::{Client, Patience};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CheckpointCommand {
    /// Keep the volume's present state on all its copies
    Create {
        /// NAME or NAMESPACE/NAME
        volume: String,
        /// [default: its id]
        name: Option<String>,
        /// Remove it after this time [default: 24h]
        #[arg(long, value_name = "TIME", value_parser = times::parse)]
        keep: Option<std::time::Duration>,
    },
    /// List a volume's checkpoints
    #[command(visible_alias = "list")]
    Ls {
        /// NAME or NAMESPACE/NAME
        volume: String,
    },
    /// Remove a checkpoint
    Rm {
        /// NAME or NAMESPACE/NAME
        volume: String,
        /// Its name or id
        checkpoint: String,
    },
    /// Return an unused volume to a checkpoint, and keep its present state as another
    Restore {
        /// NAME or NAMESPACE/NAME
        volume: String,
        /// Its name or id
        checkpoint: String,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
}

fn route(volume: &str) -> String {
    format!("/v1/volumes/{}/checkpoints", segment(volume))
}

fn table(list: &CheckpointList) -> Table {
    let (now, mut table) =
        (wall_now(), Table::new(["ID", "NAME", "AGE", "EXPIRES IN", "SIZE", "NODES"]));
    for own in &list.items {
        let (since, left) = (age(now, own.created), age(own.expires, now));
        table.row([
            own.id.clone(),
            own.name.clone(),
            since,
            left,
            show_bytes(own.bytes),
            own.nodes.join(","),
        ]);
    }
    table
}

pub(super) async fn run(
    command: CheckpointCommand,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let (answer, done) = match command {
        CheckpointCommand::Ls { volume } => (client.wait_for(&route(&volume)).await?, None),
        CheckpointCommand::Create { volume, name, keep } => {
            let wanted = CreateCheckpoint { name, keep_s: keep.map(times::seconds_up) };
            (client.post(&route(&volume), &wanted, Patience::Unlimited).await?, Some("created"))
        }
        CheckpointCommand::Rm { volume, checkpoint } => {
            let path = format!("{}/{}", route(&volume), segment(&checkpoint));
            (client.delete_slowly(&path).await?, Some("removed"))
        }
        CheckpointCommand::Restore { volume, checkpoint, yes } => {
            if !yes {
                let refusal = Complaint::new("not_confirmed", "the data stays as it is");
                let question = format!("Undo all writes to {volume} since {checkpoint}?");
                prompt::confirm(&question, refusal.hint("add --yes to go on without a question"))?;
            }
            let path = format!("{}/{}/restore", route(&volume), segment(&checkpoint));
            (client.post_slowly(&path).await?, Some("restored; the replaced data is in"))
        }
    };
    let list: CheckpointList = answer.parse()?;
    list.warnings.iter().for_each(|warning| out.warn(&format!("warning: {warning}")));
    match (out.format, done) {
        (Format::Json, _) => out.json(answer.bytes()),
        (Format::Quiet, _) => list.items.iter().try_for_each(|own| out.line(&own.id)),
        (Format::Human, None) => out.table(&table(&list)),
        (Format::Human, Some(done)) => list
            .items
            .iter()
            .try_for_each(|own| out.line(&format!("{done} checkpoint {}", own.name))),
    }
}
