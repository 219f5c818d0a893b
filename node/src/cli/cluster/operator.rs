//! `starling operator`: lists and removes the machines that have logged in.

use clap::Subcommand;
use starling_api::access::{OperatorView, RemovedOperator};
use starling_api::text::segment;
use starling_core::view::Listing;

use crate::cli::errors::Failed;
use crate::cli::job::run::warn_if_unreplicated;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{AckArgs, Client};

pub(crate) const ABOUT: &str = "An operator is a machine that has run `starling login`. Events and \
    job owners show it as operator:ID.\n\n\
    Examples:\n  \
    starling operator ls\n  \
    starling operator rm 3fe0a1c2";

#[derive(Debug, Subcommand)]
pub(crate) enum OperatorCommand {
    /// List operators
    #[command(visible_alias = "list")]
    Ls {
        /// Include removed operators
        #[arg(short, long)]
        all: bool,
    },
    /// End an operator's connections and refuse its key from now on
    Rm {
        /// The id from `starling operator ls`
        id: String,
        #[command(flatten)]
        ack: AckArgs,
    },
}

pub(crate) async fn run(
    command: OperatorCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        OperatorCommand::Ls { all } => {
            let answer = client.get(&format!("/v1/operators?all={all}")).await?;
            out.listing(&answer, |operator: &OperatorView| operator.id.short(), table).map(|()| 0)
        }
        OperatorCommand::Rm { id, ack } => {
            client.wait_for_disks(ack);
            let answer = client.delete(&format!("/v1/operators/{}", segment(&id))).await?;
            let RemovedOperator { id, durable, on, notices } = answer.parse()?;
            match out.format {
                Format::Json => out.json(answer.bytes())?,
                Format::Quiet => out.line(&id.short())?,
                Format::Human => out.line(&format!("removed operator {}", id.short()))?,
            }
            notices.iter().for_each(|notice| out.note(&format!("note: {notice}")));
            Ok(warn_if_unreplicated("the removal", durable, &on, out))
        }
    }
}

fn table(list: &Listing<OperatorView>) -> Table {
    let mut table = Table::new(["ID", "STATE", "INVITATION", "INVITED BY"]);
    for operator in &list.items {
        let state = match operator {
            OperatorView { removed: true, .. } => "removed",
            OperatorView { me: true, .. } => "active (this machine)",
            _ => "active",
        };
        table.row([
            operator.id.short(),
            state.to_owned(),
            operator.invitation.short(),
            operator.invited_by.clone().unwrap_or_default(),
        ]);
    }
    table
}
