//! `starling framework`: lists and removes Mesos frameworks, and sets the weights of roles.

use clap::Subcommand;
use gossip_core::resources::Resources;
use starling_api::frameworks::{FrameworkView, Weight};
use starling_api::text::segment;
use starling_api::types::Accepted;
use starling_core::view::Listing;

use crate::cli::errors::Failed;
use crate::cli::job::run::warn_if_alone;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{Client, Patience};

pub(crate) const ABOUT: &str = "Frameworks subscribe at any node that has --mesos-listen.\n\n\
    Examples:\n  \
    starling framework ls\n  \
    starling framework weight batch 0.5";

#[derive(Debug, Subcommand)]
pub(crate) enum FrameworkCommand {
    /// List frameworks with their shares
    #[command(visible_alias = "list")]
    Ls,
    /// Stop a framework's tasks and refuse its id from now on
    Rm {
        /// The id from `starling framework ls`
        id: String,
    },
    /// Set a role's share relative to other roles
    Weight {
        /// A role that frameworks subscribe with
        role: String,
        /// From 0.001 to 1000; the default is 1
        weight: f64,
    },
}

pub(crate) async fn run(
    command: FrameworkCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let (answer, name, done) = match command {
        FrameworkCommand::Ls => {
            let answer = client.get("/v1/frameworks").await?;
            return out.listing(&answer, |it: &FrameworkView| it.id.clone(), table).map(|()| 0);
        }
        FrameworkCommand::Rm { id } => (
            client.delete(&format!("/v1/frameworks/{}", segment(&id))).await?,
            id,
            "was removed".to_owned(),
        ),
        FrameworkCommand::Weight { role, weight } => {
            let request = Weight { role: role.clone(), weight };
            (
                client.post("/v1/weights", &request, Patience::Ordinary).await?,
                role,
                format!("has weight {weight}"),
            )
        }
    };
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => out.line(&name)?,
        Format::Human => out.line(&format!("{name} {done}"))?,
    }
    Ok(warn_if_alone(&answer.parse::<Accepted>()?, out))
}

fn table(list: &Listing<FrameworkView>) -> Table {
    let mut table =
        Table::new(["ID", "NAME", "STATE", "NODE", "ROLES", "TASKS", "SHARE", "OFFERED"]);
    for it in &list.items {
        let offered = it
            .offers
            .iter()
            .fold(Resources::default(), |sum, it| sum.saturating_add(&it.resources));
        table.row([
            it.id.clone(),
            it.name.clone(),
            format!("{:?}", it.state).to_lowercase(),
            it.node.clone(),
            it.roles.join(","),
            it.tasks.to_string(),
            format!("{:.0}%", it.share * 100.0),
            if it.offers.is_empty() { String::new() } else { offered.to_string() },
        ]);
    }
    table.without_empty("OFFERED")
}
