//! Who is on the bridge, as read from the kernel and changed under the bridge's lock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::BridgeError;
use super::filter::BridgeFilter;
use crate::container::Protocol;
use crate::net::addresses::{Prefix6, Subnet};
use crate::net::executor::{Hands, StepError, alias_task};
use crate::net::isolation::{self, Isolation};
use crate::net::plan::{Names, Step};
use crate::net::{nft, route};

/// One task's share.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) address: Ipv4Addr,
    /// What its published ports speak.
    pub(super) spoken: BTreeSet<Protocol>,
    /// Somebody is taking it off.
    pub(super) leaving: bool,
    /// Somebody waits for that.
    pub(super) is_awaited: bool,
    /// Its veth is down on purpose.
    pub(super) is_disconnected: bool,
}

impl Held {
    pub(super) fn new(address: Ipv4Addr) -> Self {
        Self {
            address,
            spoken: BTreeSet::new(),
            leaving: false,
            is_awaited: false,
            is_disconnected: false,
        }
    }
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) hands: Hands,
    pub(super) held: BTreeMap<String, Held>,
    /// The number of the address given out last.
    pub(super) last: u32,
    pub(super) closed: bool,
    isolation: Isolation,
    /// Whether any port has needed the rules of `isolation`.
    isolates: bool,
    pub(super) isolation_warning: Option<String>,
    pub(super) filter: BridgeFilter,
}

impl State {
    pub(super) fn new(hands: Hands) -> Self {
        let (held, isolation) = (BTreeMap::new(), Isolation::default());
        Self {
            hands,
            held,
            last: 0,
            closed: false,
            isolation,
            isolates: false,
            isolation_warning: None,
            filter: BridgeFilter::default(),
        }
    }

    /// Writes the rules for isolated ports. A kernel that cannot filter bridges gets a warning.
    pub(super) fn isolate(
        &mut self,
        names: &Names,
        range: (Subnet, Option<Prefix6>),
        new: Option<Ipv4Addr>,
    ) {
        let addresses = self.held.values().map(|held| held.address).chain(new).collect();
        let written = self.isolation.write(&mut self.hands.rules, names, range, &addresses);
        self.isolates = true;
        self.isolation_warning = written.err().map(|error| {
            format!(
                "containers of different networks on this node can reach each other: {}; fix: \
                 modprobe nf_tables, with CONFIG_NF_TABLES_BRIDGE",
                crate::order::chain(&error)
            )
        });
    }

    /// Writes the rules of network policies. `new` is a task that is about to be attached.
    pub(super) fn write_filter(
        &mut self,
        names: &Names,
        range: (Subnet, Option<Prefix6>),
        new: Option<(&str, Ipv4Addr)>,
    ) -> Result<(), StepError> {
        let tasks = self.held.iter().map(|(task, held)| (task.as_str(), held.address)).chain(new);
        self.filter.write(&mut self.hands.rules, names, range, tasks).map_err(|source| {
            StepError::Kernel { step: "write the rules of network policies".to_owned(), source }
        })
    }

    /// Writes both kinds of rules again if somebody removed them. True if so.
    pub(super) fn restore_isolation(
        &mut self,
        names: &Names,
        range: (Subnet, Option<Prefix6>),
    ) -> Result<bool, BridgeError> {
        let is_damaged = self.filter.is_damaged(&mut self.hands.rules, names)?;
        if is_damaged {
            self.write_filter(names, range, None)?;
        }
        if !self.isolates || self.isolation.is_whole(&mut self.hands.rules, names)? {
            return Ok(is_damaged);
        }
        self.isolate(names, range, None);
        Ok(self.isolation_warning.is_none())
    }

    /// Learns from the kernel who is on the bridge.
    pub(super) fn take_over(&mut self, names: &Names, subnet: Subnet) -> Result<(), BridgeError> {
        let bridge = self.hands.bridge_index()?;
        for link in route::links(&mut self.hands.links)? {
            let number = names
                .cable_number(&link.name)
                .filter(|number| subnet.number(subnet.nth(*number)) == *number);
            if let (Some(number), Some(task)) = (number, alias_task(&link.alias)) {
                let held = Held { is_disconnected: !link.is_up, ..Held::new(subnet.nth(number)) };
                self.held.insert(task.to_owned(), held);
                self.last = self.last.max(number);
                self.isolates |= link.group == isolation::GROUP;
                // Somebody removed the bridge under it, and this one is new.
                if link.on.is_none() {
                    route::plug(&mut self.hands.links, &link.name, bridge)?;
                }
            }
        }
        self.clear(names, subnet)?;
        for rule in nft::published(&mut self.hands.rules, &names.table)? {
            let Some(held) = self.held.get_mut(&rule.task) else { continue };
            held.spoken.insert(rule.protocol);
        }
        Ok(())
    }

    /// Removes cables and rules that belong to nobody: what a crash between two steps
    /// leaves, and rules whose cable went with its container.
    pub(super) fn clear(&mut self, names: &Names, subnet: Subnet) -> Result<(), BridgeError> {
        let held: BTreeSet<String> =
            self.held.values().map(|held| names.cable(subnet, held.address)).collect();
        for link in route::links(&mut self.hands.links)? {
            if names.cable_number(&link.name).is_some() && !held.contains(&link.name) {
                self.hands.perform(&Step::Unplug { near: link.name }, None)?;
            }
        }
        let published = nft::published(&mut self.hands.rules, &names.table)?;
        let orphans: BTreeSet<&String> = published
            .iter()
            .map(|rule| &rule.task)
            .filter(|task| !self.held.contains_key(*task))
            .collect();
        for task in orphans {
            self.hands.perform(&Step::Withdraw { task: task.clone() }, None)?;
        }
        Ok(())
    }
}
