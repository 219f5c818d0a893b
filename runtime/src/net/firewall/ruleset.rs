//! Reads the nftables chains that other programs attached to a hook.
//!
//! This includes the rules of iptables-nft, and so those of Docker and ufw. Only chains and
//! sets that a base chain on the hook can reach are read.

use std::collections::BTreeMap;

use netlink_packet_core::Parseable;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, ExpressionAttribute, Expressions, Hook, HookNumber,
    InetHookNumber, ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage, SetElementList,
    SetElementMessage,
};

use super::decode::{self, Action, Element, Field, Op};
use crate::net::nft::{attributes, message};
use crate::net::plan::Family;
use crate::net::wire::{Heard, Wire, WireError};

/// The prefix of Starling's table names, and of its comments in other tables.
pub(super) const OWN_PREFIX: &str = "starling";

/// A filter chain on a hook.
#[derive(Debug)]
pub(super) struct BaseChain {
    pub(super) family: NetfilterProtoFamily,
    pub(super) table: String,
    pub(super) name: String,
    pub(super) policy_drops: bool,
    /// The rules of this chain and of every chain that it can jump to.
    chains: BTreeMap<String, Vec<Rule>>,
}

/// One rule of a chain.
#[derive(Debug, Default)]
pub(super) struct Rule {
    pub(super) handle: u64,
    pub(super) comment: String,
    pub(super) ops: Vec<Op>,
}

impl BaseChain {
    /// Reads all filter chains on a hook, except Starling's.
    pub(super) fn read_all(wire: &mut Wire, hook: InetHookNumber) -> Result<Vec<Self>, WireError> {
        let request = NfTablesMessage::GetChain(ChainMessage { attributes: Vec::new() });
        let listed = wire.dump(&message(NetfilterProtoFamily::Unspec, request))?;
        let mut bases: Vec<Self> = listed.iter().filter_map(|it| Self::parse(it, hook)).collect();
        for base in &mut bases {
            let mut pending = vec![base.name.clone()];
            while let Some(name) = pending.pop() {
                if base.chains.contains_key(&name) {
                    continue;
                }
                let rules = base.read_rules(wire, &name)?;
                for action in rules.iter().flat_map(|rule| &rule.ops).flat_map(Op::actions) {
                    if let Action::Jump(target) | Action::Goto(target) = action {
                        pending.push(target.clone());
                    }
                }
                base.chains.insert(name, rules);
            }
        }
        Ok(bases)
    }

    pub(super) fn rules(&self, chain: &str) -> &[Rule] {
        self.chains.get(chain).map(Vec::as_slice).unwrap_or_default()
    }

    /// The IP versions that the chain filters.
    pub(super) fn families(&self) -> &'static [Family] {
        match self.family {
            NetfilterProtoFamily::IPv4 => &[Family::V4],
            NetfilterProtoFamily::IPv6 => &[Family::V6],
            NetfilterProtoFamily::Inet => &[Family::V4, Family::V6],
            _ => &[],
        }
    }

    /// Family, table and chain, as the `nft` command takes them.
    pub(super) fn path(&self) -> String {
        let family = match self.family {
            NetfilterProtoFamily::IPv4 => "ip",
            NetfilterProtoFamily::IPv6 => "ip6",
            _ => "inet",
        };
        format!("{family} {} {}", self.table, self.name)
    }

    /// Also true of the table that firewalld uses during a reload and in panic mode.
    pub(super) fn is_firewalld(&self) -> bool {
        self.table.starts_with("firewalld")
    }

    pub(super) fn is_ufw(&self) -> bool {
        self.chains.keys().any(|name| name.starts_with("ufw") && name.contains("-user-"))
    }

    fn parse(heard: &Heard, hook: InetHookNumber) -> Option<Self> {
        let mut base = Self {
            family: NetfilterProtoFamily::from(*heard.body.first()?),
            table: String::new(),
            name: String::new(),
            policy_drops: false,
            chains: BTreeMap::new(),
        };
        let (mut hooked, mut filters) = (false, false);
        for attribute in attributes(heard).filter_map(|it| ChainAttribute::parse(&it).ok()) {
            match attribute {
                ChainAttribute::Table(name) => base.table = name,
                ChainAttribute::Name(name) => base.name = name,
                ChainAttribute::Policy(policy) => base.policy_drops = policy == 0,
                ChainAttribute::Type(kind) => filters = kind == "filter",
                ChainAttribute::Hook(parts) => {
                    hooked = parts.contains(&Hook::Number(HookNumber::Inet(hook)));
                }
                _ => {}
            }
        }
        let is_foreign = !base.table.starts_with(OWN_PREFIX);
        (hooked && filters && is_foreign && !base.families().is_empty()).then_some(base)
    }

    fn read_rules(&self, wire: &mut Wire, chain: &str) -> Result<Vec<Rule>, WireError> {
        let location =
            vec![RuleAttribute::Table(self.table.clone()), RuleAttribute::Chain(chain.to_owned())];
        let request = NfTablesMessage::GetRule(RuleMessage { attributes: location.clone() });
        let mut rules = Vec::new();
        for heard in wire.dump(&message(self.family, request))? {
            let parts: Vec<RuleAttribute> =
                attributes(&heard).filter_map(|it| RuleAttribute::parse(&it).ok()).collect();
            // Old kernels ignore the filter in the request.
            if !location.iter().all(|part| parts.contains(part)) {
                continue;
            }
            let mut rule = Rule::default();
            for part in parts {
                match part {
                    RuleAttribute::Handle(handle) => rule.handle = handle,
                    RuleAttribute::UserData(data) => {
                        rule.comment = decode::text(data.get(2..).unwrap_or_default());
                    }
                    RuleAttribute::Expressions(list) => {
                        for attribute in elements(list).flatten() {
                            if let ExpressionAttribute::Data(expression) = attribute {
                                self.append(wire, &mut rule, &expression)?;
                            }
                        }
                    }
                    _ => {}
                }
            }
            rules.push(rule);
        }
        Ok(rules)
    }

    fn append(
        &self,
        wire: &mut Wire,
        rule: &mut Rule,
        expression: &Expressions,
    ) -> Result<(), WireError> {
        let mut op = decode::op(expression);
        match &mut op {
            // iptables-restore turns a comment into a match.
            Op::Extension { name, info } if name.as_str() == "comment" => {
                rule.comment = decode::text(info);
                return Ok(());
            }
            Op::Lookup { set, elements, is_map, .. } => {
                // Address lists can be huge, and addresses are never evaluated.
                let is_needed = *is_map || !matches!(rule.ops.last(), Some(Op::Load(Field::Other)));
                if is_needed {
                    *elements = self.read_set(wire, set)?;
                }
            }
            _ => {}
        }
        rule.ops.push(op);
        Ok(())
    }

    fn read_set(&self, wire: &mut Wire, set: &str) -> Result<Vec<Element>, WireError> {
        let location =
            vec![SetElementList::Table(self.table.clone()), SetElementList::Set(set.to_owned())];
        let request = NfTablesMessage::GetSetElement(SetElementMessage { attributes: location });
        let mut found = Vec::new();
        for heard in wire.dump(&message(self.family, request))? {
            for attribute in attributes(&heard) {
                if let Ok(SetElementList::Elements(list)) = SetElementList::parse(&attribute) {
                    found.extend(elements(list).map(decode::element));
                }
            }
        }
        Ok(found)
    }
}

fn elements<T>(list: Vec<ListAttribute<T>>) -> impl Iterator<Item = Vec<T>> {
    list.into_iter().filter_map(|item| match item {
        ListAttribute::Element(parts) => Some(parts),
        _ => None,
    })
}
