//! The flags that fill in a `NamesOptions`.

use std::net::IpAddr;

use clap::Args;
use gossip_core::names::HostSpec;
use starling_api::job::names::{NamesOptions, host};

/// Names and resolvers of a container.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NamesArgs {
    /// Let it know a host by name: db:10.0.0.7, or node:host-gateway for its node
    #[arg(long, value_name = "NAME:IP", value_parser = host, help_heading = "Container")]
    add_host: Vec<HostSpec>,
    /// Let it ask this resolver, in place of those that its node asks
    #[arg(long, value_name = "IP", help_heading = "Container")]
    dns: Vec<IpAddr>,
    /// Look for short names in this domain, in place of its node's; . for nowhere
    #[arg(long, value_name = "DOMAIN", help_heading = "Container")]
    dns_search: Vec<String>,
    /// Give its resolver an option, in place of its node's, like ndots:2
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
