//! The bridge's accept rules in iptables-legacy, whose tables netlink does not show.
//!
//! The command runs only where a legacy filter table exists, because listing would create one.
//! Jumps are not followed: a chain denies by default if its policy or a bare rule does.

use super::command::run;
use crate::net::plan::{Family, Names};

/// A built-in chain of the legacy filter table.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) program: &'static str,
    policy_drops: bool,
    rules: Vec<String>,
}

impl Chain {
    /// Returns `None` if the host has no legacy filter table.
    pub(super) fn read(family: Family, name: &str) -> Result<Option<Self>, String> {
        let (program, file) = match family {
            Family::V4 => ("iptables-legacy", "/proc/thread-self/net/ip_tables_names"),
            Family::V6 => ("ip6tables-legacy", "/proc/thread-self/net/ip6_tables_names"),
        };
        let tables = std::fs::read_to_string(file).unwrap_or_default();
        if !tables.lines().any(|table| table == "filter") {
            return Ok(None);
        }
        let listing = run(program, &format!("-w -S {name}"))?;
        let (policy, prefix) = (format!("-P {name} DROP"), format!("-A {name} "));
        let rules = listing.lines().filter_map(|line| line.strip_prefix(prefix.as_str()));
        let rules = rules.map(str::to_owned).collect();
        Ok(Some(Self { program, policy_drops: listing.lines().any(|line| line == policy), rules }))
    }

    pub(super) fn accepts_everything(&self) -> bool {
        !self.policy_drops && self.rules.is_empty()
    }

    /// The accept rules that the FORWARD chain needs and lacks.
    pub(super) fn missing(&self, names: &Names) -> Vec<String> {
        let Some(position) = self.default_deny() else { return Vec::new() };
        let effective = &self.rules[..position];
        accept_rules(names).into_iter().filter(|rule| !effective.contains(rule)).collect()
    }

    pub(super) fn allow(&self, names: &Names) -> Result<(), String> {
        let Some(position) = self.default_deny() else { return Ok(()) };
        for rule in self.missing(names) {
            run(self.program, &format!("-w -I FORWARD {} {rule}", position + 1))?;
        }
        Ok(())
    }

    pub(super) fn revoke(&self, names: &Names) -> Result<(), String> {
        let ours = accept_rules(names);
        for rule in self.rules.iter().filter(|rule| ours.contains(rule)) {
            run(self.program, &format!("-w -D FORWARD {rule}"))?;
        }
        Ok(())
    }

    /// The index of the rule that denies everything, or the number of rules for the policy.
    fn default_deny(&self) -> Option<usize> {
        let denies = |rule: &String| {
            rule == "-j DROP" || rule.starts_with("-j REJECT") || rule.ends_with("-reject-forward")
        };
        self.rules.iter().position(denies).or(self.policy_drops.then_some(self.rules.len()))
    }
}

fn accept_rules(names: &Names) -> [String; 2] {
    let Names { bridge, table, .. } = names;
    ["-i", "-o"].map(|side| format!("{side} {bridge} -m comment --comment {table} -j ACCEPT"))
}
