//! Enforces network policies on the bridge: for outbound connections and for published ports.
//!
//! The rules are in an `inet` table of the host, which exists only during a drill, while an isolated
//! pod is on the bridge, or while a port has `limits`. They rely on `isolation`, which keeps a pod from
//! using another source address.

use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_netfilter::NetfilterProtoFamily::Inet;
use netlink_packet_netfilter::nftables::InetHookNumber::{Forward, LocalIn, PreRouting};

use super::limits::{self, Limits};
use crate::net::addresses::{Prefix6, Subnet};
use crate::net::expression::{Must, Rule};
use crate::net::nft::{self, DSTNAT, FILTER, Table};
use crate::net::overlay::Filter;
use crate::net::overlay::filter::chains::{Check, Direction, Site};
use crate::net::plan::{Family, Names};
use crate::net::ruleset::Ruleset;
use crate::net::wire::{Wire, WireError};

/// Egress rules apply to the address that the pod asked for.
const BEFORE_DNAT: i32 = DSTNAT - 10;
const ICMPV6: u8 = 58;

#[derive(Debug, Default)]
pub(super) struct BridgeFilter {
    /// `None` before the first plan. Until then, the rules of an earlier agent stay.
    wanted: Option<Filter>,
    limits: Limits,
    /// `None` if the kernel's rules are unknown.
    written: Option<Ruleset>,
}

impl BridgeFilter {
    /// Returns whether a write is due.
    pub(super) fn set(&mut self, filter: &Filter, limits: Limits) -> bool {
        let is_new = self.wanted.as_ref() != Some(filter) || self.limits != limits;
        if is_new {
            (self.wanted, self.limits) = (Some(filter.clone()), limits);
        }
        is_new || self.written.is_none()
    }

    /// Whether somebody removed rules. If so, the next write restores them.
    pub(super) fn is_damaged(&mut self, wire: &mut Wire, names: &Names) -> Result<bool, WireError> {
        if let Some(written) = self.written.as_ref().filter(|rules| !rules.chains.is_empty())
            && !written.is_written(wire, Table::new(Inet, &names.table))?
        {
            self.written = None;
            return Ok(true);
        }
        Ok(false)
    }

    /// `tasks` are those on the bridge, with their addresses there.
    pub(super) fn write<'a>(
        &mut self,
        wire: &mut Wire,
        names: &Names,
        (subnet, prefix): (Subnet, Option<Prefix6>),
        tasks: impl Iterator<Item = (&'a str, Ipv4Addr)>,
    ) -> Result<(), WireError> {
        let Some(filter) = &self.wanted else { return Ok(()) };
        let (mut four, mut six) = (Vec::new(), Vec::new());
        for (task, address) in tasks {
            let mut pods = filter.local_tasks.iter();
            if let Some((pod, _)) = pods.find(|(_, start)| task.starts_with(start.as_str())) {
                let number = subnet.number(address);
                four.push((*pod, IpAddr::V4(address)));
                six.extend(prefix.map(|prefix| (*pod, IpAddr::V6(prefix.nth(number)))));
            }
        }
        let mut wanted = rules(filter, &names.bridge, &four, &six);
        limits::add_rules(&mut wanted, &self.limits, &names.bridge);
        if self.written.as_ref() == Some(&wanted) {
            return Ok(());
        }
        let (table, before) = (Table::new(Inet, &names.table), self.written.take());
        if wanted.chains.is_empty() {
            nft::remove_inet_table(wire, &names.table)?;
        } else if before.is_none_or(|before| wanted.write(wire, table, Some(&before)).is_err()) {
            wanted.replace(wire, table)?;
        }
        self.written = Some(wanted);
        Ok(())
    }
}

fn rules(
    filter: &Filter,
    bridge: &str,
    four: &[(Ipv4Addr, IpAddr)],
    six: &[(Ipv4Addr, IpAddr)],
) -> Ruleset {
    let (any, mut all) = (Rule::default, Ruleset::default());

    let neighbour_discovery = || any().ip_protocol(ICMPV6).untracked().accept();
    let exempt = || vec![any().known().accept(), neighbour_discovery()];
    if filter.is_confined {
        for (name, hook) in [("confine-input", LocalIn), ("confine-forward", Forward)] {
            let mut rules = exempt();
            let inside = [any().came_by(Must::NotBe, bridge), any().leaves_by(Must::Be, bridge)];
            rules.extend(inside.map(Rule::accept));
            rules.extend([any().reset(), any().drop()]);
            all.chain(name, Some(("filter", hook, FILTER)), rules);
        }
    }
    if four.is_empty() {
        return all;
    }
    let (mut egress, mut ingress) = (exempt(), exempt());
    for (family, pods) in [(Family::V4, four), (Family::V6, six)] {
        let site = Site::Bridge { family, pods };
        let check = Check::add(&mut all, &filter.egress, Direction::Egress, site);
        egress.push(check.when(any().came_by(Must::Be, bridge).ip_version(family)));
        let check = Check::add(&mut all, &filter.ingress, Direction::Ingress, site);
        ingress.push(check.when(any().leaves_by(Must::Be, bridge).ip_version(family)));
    }
    all.chain("prerouting", Some(("filter", PreRouting, BEFORE_DNAT)), egress);
    all.chain("forward", Some(("filter", Forward, FILTER)), ingress);
    all
}
