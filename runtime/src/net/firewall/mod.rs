//! Lets the bridge's traffic through firewalls that other programs manage.
//!
//! A packet must pass every table, so an accept rule in Starling's table cannot undo a drop in
//! another. Each forward chain that denies by default gets two accept rules, one for each
//! direction. They stand directly before the default, so rules such as those in DOCKER-USER
//! still apply. Starling's own table limits inbound traffic to published ports and replies.
//!
//! firewalld can lock its table, so the bridge joins its `trusted` zone instead.
//!
//! Invariant: no rule or policy of another program is changed or removed.

mod command;
mod decode;
mod input;
mod legacy;
mod ruleset;
mod trace;
mod xtables;

use libc::NETLINK_NETFILTER;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::nftables::{
    InetHookNumber, NfTablesMessage, RuleAttribute, RuleMessage,
};

pub use self::input::{InputRules, PortAccess};
use self::ruleset::{BaseChain, OWN_PREFIX};
use self::trace::{Packet, Path, dropped};
pub use self::xtables::xtables_matches;
use super::expression::{Must, Rule};
use super::nft::{self, Batch};
use super::plan::{Family, Names};
use super::wire::Wire;
use crate::order::chain;

/// Adds the accept rules that are missing or misplaced. Returns the failures.
pub(super) fn allow(names: &Names) -> Vec<String> {
    let in_chain = |wire: &mut Wire, base: &BaseChain| {
        if !base.is_firewalld() {
            return commit(wire, base, insertions(base, names));
        }
        // A zone that the administrator chose for the bridge stays.
        if base.table != "firewalld" || !blocks(base, names) || has_zone(wire, base, names)? {
            return Ok(());
        }
        change_zone("add", names)
    };
    for_each_firewall(in_chain, |legacy| legacy.allow(names))
}

/// Removes what [`allow`] added. Failures are logged: a leftover rule matches no interface.
pub(super) fn revoke(names: &Names) {
    let in_chain = |wire: &mut Wire, base: &BaseChain| {
        if !base.is_firewalld() {
            return commit(wire, base, deletions(base, names));
        }
        if has_zone(wire, base, names)? { change_zone("remove", names) } else { Ok(()) }
    };
    for error in for_each_firewall(in_chain, |legacy| legacy.revoke(names)) {
        tracing::warn!(error, "cannot remove the bridge's firewall rules");
    }
}

/// One warning for each chain that blocks the bridge's traffic. Changes nothing.
pub(super) fn warnings(names: &Names) -> Vec<String> {
    let bridge = &names.bridge;
    let in_chain = |_: &mut Wire, base: &BaseChain| {
        if !blocks(base, names) {
            return Ok(());
        }
        let path = base.path();
        let fix = if base.is_firewalld() {
            format!("firewall-cmd --zone=trusted --change-interface={bridge}")
        } else {
            let insert = |side: &str| format!("nft insert rule {path} {side} {bridge} accept");
            format!("{} && {}", insert("iifname"), insert("oifname"))
        };
        Err(format!("the firewall chain {path} blocks container traffic on {bridge}; fix: {fix}"))
    };
    for_each_firewall(in_chain, |legacy| {
        let (program, missing) = (legacy.program, legacy.missing(names));
        if missing.is_empty() {
            return Ok(());
        }
        let fix: Vec<_> = missing.iter().map(|it| format!("{program} -I FORWARD {it}")).collect();
        Err(format!("{program} blocks container traffic on {bridge}; fix: {}", fix.join(" && ")))
    })
}

/// Visits every forward chain, also after a failure, and returns the errors.
fn for_each_firewall(
    in_chain: impl Fn(&mut Wire, &BaseChain) -> Result<(), String>,
    in_legacy: impl Fn(&legacy::Chain) -> Result<(), String>,
) -> Vec<String> {
    let mut errors: Vec<String> = match read(InetHookNumber::Forward) {
        Ok((mut wire, bases)) => {
            bases.iter().filter_map(|base| in_chain(&mut wire, base).err()).collect()
        }
        Err(error) => vec![error],
    };
    for family in Family::ALL {
        match legacy::Chain::read(family, "FORWARD") {
            Ok(Some(found)) => errors.extend(in_legacy(&found).err()),
            Ok(None) => {}
            Err(error) => errors.push(format!("cannot read the legacy firewall rules: {error}")),
        }
    }
    errors
}

fn read(hook: InetHookNumber) -> Result<(Wire, Vec<BaseChain>), String> {
    Wire::open(NETLINK_NETFILTER)
        .and_then(|mut wire| BaseChain::read_all(&mut wire, hook).map(|bases| (wire, bases)))
        .map_err(|error| format!("cannot read the firewall rules: {}", chain(&error)))
}

fn blocks(base: &BaseChain, names: &Names) -> bool {
    let paths = [Path::Outbound(&names.bridge), Path::Published(&names.bridge)];
    Family::ALL.into_iter().any(|family| {
        paths.iter().any(|path| dropped(base, Packet::forwarded(family, *path)).is_some())
    })
}

fn has_zone(wire: &mut Wire, base: &BaseChain, names: &Names) -> Result<bool, String> {
    nft::mentions(wire, u8::from(base.family), &base.table, &format!("{}\0", names.bridge))
        .map_err(|error| format!("cannot read the rules of firewalld: {}", chain(&error)))
}

fn change_zone(verb: &str, names: &Names) -> Result<(), String> {
    let arguments = format!("--zone=trusted --{verb}-interface={}", names.bridge);
    command::run("firewall-cmd", &arguments)?;
    tracing::info!(arguments, "ran firewall-cmd");
    Ok(())
}

/// The changes that put the accept rules directly before the chain's default, if that denies.
fn insertions(base: &BaseChain, names: &Names) -> Batch {
    let defaults = Family::ALL
        .into_iter()
        .filter_map(|family| dropped(base, Packet::forwarded(family, Path::Transit)));
    let Some(position) = defaults.map(|it| it.position).min() else { return Vec::new() };
    let (before, after) = base.rules(&base.name).split_at(position);
    let wanted = [
        Rule::default().came_by(Must::Be, &names.bridge).accept(),
        Rule::default().leaves_by(Must::Be, &names.bridge).accept(),
    ];
    // Other agents' rules may stand in between, or two agents would keep moving theirs.
    let adjacent = before.iter().rev().take_while(|rule| rule.comment.starts_with(OWN_PREFIX));
    if adjacent.filter(|rule| rule.comment == names.table).count() == wanted.len() {
        return Vec::new();
    }
    let mut batch = deletions(base, names);
    for expressions in wanted {
        let mut attributes = location(base);
        attributes.extend(after.first().map(|rule| RuleAttribute::Position(rule.handle)));
        attributes.push(RuleAttribute::Expressions(expressions));
        attributes.push(RuleAttribute::UserData(nft::commented(&names.table)));
        let flags = if after.is_empty() { NLM_F_CREATE | NLM_F_APPEND } else { NLM_F_CREATE };
        let rule = NfTablesMessage::NewRule(RuleMessage { attributes });
        batch.push((flags, nft::message(base.family, rule)));
    }
    batch
}

fn deletions(base: &BaseChain, names: &Names) -> Batch {
    let ours = base.rules(&base.name).iter().filter(|rule| rule.comment == names.table);
    ours.map(|rule| {
        let mut attributes = location(base);
        attributes.push(RuleAttribute::Handle(rule.handle));
        (0, nft::message(base.family, NfTablesMessage::DeleteRule(RuleMessage { attributes })))
    })
    .collect()
}

fn location(base: &BaseChain) -> Vec<RuleAttribute> {
    vec![RuleAttribute::Table(base.table.clone()), RuleAttribute::Chain(base.name.clone())]
}

fn commit(wire: &mut Wire, base: &BaseChain, batch: Batch) -> Result<(), String> {
    if batch.is_empty() {
        return Ok(());
    }
    let path = base.path();
    nft::commit(wire, batch)
        .map_err(|error| format!("cannot change the firewall chain {path}: {}", chain(&error)))?;
    tracing::info!(path, "updated the bridge's accept rules in a firewall chain");
    Ok(())
}
