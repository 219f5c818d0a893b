//! `starling network address`: floating addresses.

use std::net::Ipv4Addr;

use clap::Subcommand;
use starling_api::network::{AddAddress, AddressView};
use starling_core::view::Listing;

use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{AckArgs, Answer, Client, Patience};

const PATH: &str = "/v1/addresses";

pub(crate) const ABOUT: &str = "One node of the LAN holds a floating address, with all ingress \
    ports, routes and listeners. Another takes it when that node dies or is drained.\n\n\
    Examples:\n  \
    starling network address add 192.0.2.50\n  \
    starling network address ls";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum AddressCommand {
    /// Add a floating address, and wait until a node holds it
    Add {
        /// An unused IPv4 address in the subnet of the nodes, without a prefix length
        address: Ipv4Addr,
        #[command(flatten)]
        ack: AckArgs,
    },
    /// List floating addresses and their holders
    #[command(visible_alias = "list")]
    Ls,
    /// Remove a floating address
    Rm {
        /// The address
        address: Ipv4Addr,
        #[command(flatten)]
        ack: AckArgs,
    },
}

pub(crate) async fn run(
    command: AddressCommand,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let done = |answer: Answer, address: Ipv4Addr| match out.format {
        Format::Json => out.json(answer.bytes()),
        Format::Human | Format::Quiet => out.line(&address.to_string()),
    };
    match command {
        AddressCommand::Add { address, ack } => {
            client.wait_for_disks(ack);
            done(client.post(PATH, &AddAddress { address }, Patience::Ordinary).await?, address)
        }
        AddressCommand::Ls => {
            let name = |view: &AddressView| view.address.to_string();
            out.listing(&client.get(PATH).await?, name, table)
        }
        AddressCommand::Rm { address, ack } => {
            client.wait_for_disks(ack);
            done(client.delete(&format!("{PATH}/{address}")).await?, address)
        }
    }
}

fn table(all: &Listing<AddressView>) -> Table {
    let mut table = Table::new(["ADDRESS", "HOLDER", "STANDBY"]);
    for view in &all.items {
        table.row([view.address.to_string(), view.holders.join(", "), view.standby.join(", ")]);
    }
    table
}
