//! An nftables table as a value, and the one batch that turns one value into another.
//!
//! Invariant: a change is atomic, and touches only the chains and set elements that differ.

use std::collections::{BTreeMap, BTreeSet};

use netlink_packet_core::{NLM_F_CREATE, NlasIterator};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, InetHookNumber, ListAttribute, NfTablesMessage,
    RuleAttribute, SetAttribute, SetElementAttribute, SetElementList, SetElementMessage,
    SetMessage,
};

use super::nft::{self, Batch, Expressions, Table};
use super::wire::{Wire, WireError};

/// A netlink attribute holds at most 64 KiB.
const ELEMENTS_PER_MESSAGE: usize = 1000;

/// `NFTA_SET_ELEM_LIST_ELEMENTS`.
const ELEMENT_LIST: u16 = 3;

/// The numbers by which `nft` lists the elements of a set. The kernel ignores them.
pub(super) const IPV4: u32 = 7;
pub(super) const IPV6: u32 = 8;
pub(super) const INTERFACE: u32 = 41;

pub(super) const fn concatenation(first: u32, second: u32) -> u32 {
    first << 6 | second
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Ruleset {
    pub(super) chains: BTreeMap<String, Chain>,
    pub(super) sets: BTreeMap<String, Set>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Chain {
    /// The type, hook and priority of a base chain.
    pub(super) hook: Option<(&'static str, InetHookNumber, i32)>,
    pub(super) rules: Vec<Expressions>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Set {
    pub(super) key_type: u32,
    pub(super) key_bytes: u32,
    pub(super) keys: BTreeSet<Vec<u8>>,
}

impl Ruleset {
    pub(super) fn chain(
        &mut self,
        name: &str,
        hook: Option<(&'static str, InetHookNumber, i32)>,
        rules: Vec<Expressions>,
    ) {
        self.chains.insert(name.to_owned(), Chain { hook, rules });
    }

    /// The keys of a set, which is created if necessary.
    pub(super) fn set(
        &mut self,
        name: &str,
        key_type: u32,
        key_bytes: u32,
    ) -> &mut BTreeSet<Vec<u8>> {
        let empty = Set { key_type, key_bytes, keys: BTreeSet::new() };
        &mut self.sets.entry(name.to_owned()).or_insert(empty).keys
    }

    /// Makes the table equal to this value. With `before` unknown, every chain is rewritten.
    pub(super) fn write(
        &self,
        wire: &mut Wire,
        table: Table<'_>,
        before: Option<&Self>,
    ) -> Result<(), WireError> {
        let mut batch = self.changes(table, before.unwrap_or(&Self::default()));
        if batch.is_empty() {
            return Ok(());
        }
        batch.insert(0, (NLM_F_CREATE, table.creation()));
        nft::commit(wire, batch)
    }

    /// Whether the kernel has as many rules and set elements as this value.
    pub(super) fn is_written(&self, wire: &mut Wire, table: Table<'_>) -> Result<bool, WireError> {
        let rules =
            nft::rules(wire, table.family, vec![RuleAttribute::Table(table.name.to_owned())])?;
        if rules.len() != self.chains.values().map(|chain| chain.rules.len()).sum::<usize>() {
            return Ok(false);
        }
        for (name, set) in &self.sets {
            let attributes = vec![
                SetElementList::Table(table.name.to_owned()),
                SetElementList::Set(name.clone()),
            ];
            let ask = NfTablesMessage::GetSetElement(SetElementMessage { attributes });
            let listed = wire.dump(&nft::message(table.family, ask))?;
            let lists =
                listed.iter().flat_map(nft::attributes).filter(|list| list.kind() == ELEMENT_LIST);
            if lists.map(|list| NlasIterator::new(list.value()).count()).sum::<usize>()
                != set.keys.len()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Replaces the table, whatever it holds.
    pub(super) fn replace(&self, wire: &mut Wire, table: Table<'_>) -> Result<(), WireError> {
        let create = || (NLM_F_CREATE, table.creation());
        let mut batch = vec![create(), (0, table.deletion()), create()];
        batch.extend(self.changes(table, &Self::default()));
        nft::commit(wire, batch)
    }

    fn changes(&self, table: Table<'_>, before: &Self) -> Batch {
        let mut batch = Batch::new();
        let message = |inner| nft::message(table.family, inner);
        let set_name = |name: &str| {
            vec![SetAttribute::Table(table.name.to_owned()), SetAttribute::Name(name.to_owned())]
        };
        let none = BTreeSet::new();
        for (id, (name, set)) in (1..).zip(&self.sets) {
            let old = before.sets.get(name).map(|it| &it.keys);
            if old.is_none() {
                let mut attributes = set_name(name);
                attributes.extend([
                    SetAttribute::KeyType(set.key_type),
                    SetAttribute::KeyLen(set.key_bytes),
                    SetAttribute::Id(id),
                ]);
                batch.push((
                    NLM_F_CREATE,
                    message(NfTablesMessage::NewSet(SetMessage { attributes })),
                ));
            }
            let old = old.unwrap_or(&none);
            for part in elements(table, name, set.keys.difference(old)) {
                batch.push((NLM_F_CREATE, message(NfTablesMessage::NewSetElement(part))));
            }
            for part in elements(table, name, old.difference(&set.keys)) {
                batch.push((0, message(NfTablesMessage::DeleteSetElement(part))));
            }
        }
        let changed = self.chains.iter().filter(|(name, it)| before.chains.get(*name) != Some(it));
        let changed: Vec<_> = changed.collect();
        for (name, chain) in changed.iter().filter(|(name, _)| !before.chains.contains_key(*name)) {
            batch.push(table.chain(name, chain.hook));
        }
        for (name, chain) in changed {
            batch.push((0, table.rules_of(name, None)));
            batch.extend(chain.rules.iter().map(|rule| table.rule(name, rule.clone(), None)));
        }
        let removed = || before.chains.keys().filter(|name| !self.chains.contains_key(*name));
        // A chain cannot be deleted while a rule jumps to it.
        batch.extend(removed().map(|name| (0, table.rules_of(name, None))));
        for name in removed() {
            let attributes = vec![
                ChainAttribute::Table(table.name.to_owned()),
                ChainAttribute::Name(name.clone()),
            ];
            batch.push((0, message(NfTablesMessage::DeleteChain(ChainMessage { attributes }))));
        }
        for name in before.sets.keys().filter(|name| !self.sets.contains_key(*name)) {
            let attributes = set_name(name);
            batch.push((0, message(NfTablesMessage::DeleteSet(SetMessage { attributes }))));
        }
        batch
    }
}

fn elements<'a>(
    table: Table<'_>,
    set: &str,
    keys: impl Iterator<Item = &'a Vec<u8>>,
) -> Vec<SetElementMessage> {
    let element = |key: &Vec<u8>| {
        ListAttribute::Element(vec![SetElementAttribute::Key(DataAttribute::Value(key.clone()))])
    };
    let all: Vec<_> = keys.map(element).collect();
    let message = |part: &[_]| SetElementMessage {
        attributes: vec![
            SetElementList::Table(table.name.to_owned()),
            SetElementList::Set(set.to_owned()),
            SetElementList::Elements(part.to_vec()),
        ],
    };
    all.chunks(ELEMENTS_PER_MESSAGE).map(message).collect()
}
