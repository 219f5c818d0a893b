//! The flags that fill in a `NamesOptions`.

use std::net::IpAddr;

use clap::Args;
use gossip_core::names::HostSpec;
use starling_api::job::names::{NamesOptions, host};

/// Names and resolvers of a container.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NamesArgs {
    /// Add an /etc/hosts entry: db:10.0.0.7, or node:host-gateway for the node
    #[arg(long, value_name = "NAME:IP", value_parser = host, help_heading = "Container")]
    add_host: Vec<HostSpec>,
    /// Use this DNS server instead of the node's
    #[arg(long, value_name = "IP", help_heading = "Container")]
    dns: Vec<IpAddr>,
    /// Use this DNS search domain instead of the node's; . for none
    #[arg(long, value_name = "DOMAIN", help_heading = "Container")]
    dns_search: Vec<String>,
    /// Use this resolver option instead of the node's, such as ndots:2
    #[arg(long, alias = "dns-opt", value_name = "OPTION", help_heading = "Container")]
    dns_option: Vec<String>,
}

impl From<NamesArgs> for NamesOptions {
    fn from(args: NamesArgs) -> Self {
        Self {
            add_host: args.add_host,
            dns: args.dns,
            dns_search: args.dns_search,
            dns_option: args.dns_option,
        }
    }
}
