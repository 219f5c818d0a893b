//! Whether containers on a bridge are connected.

use super::{Bridging, Finding, Host};
use crate::net::{GUARD_TABLE, NetworkFacts, resolver_warning};

/// Separates a network warning from the command that fixes it.
const FIX: &str = "; fix: ";

pub(super) fn probe() -> Bridging {
    let facts = NetworkFacts::look();
    Bridging {
        refused: facts.bridge().err().map(|no| no.reason),
        forwards: facts.forwards(),
        guarded: facts.is_guarded(),
        resolver_warning: resolver_warning(),
        warnings: facts.warnings(),
    }
}

pub(super) fn findings(host: &Host) -> Vec<Finding> {
    const BRIDGE: &str = "bridge network";
    let ground = &host.ground;
    if let Some(reason) = &host.bridging.refused {
        let what = format!("containers get --network host or none only: {reason}");
        let fix = match &ground.inside {
            Some(_) => super::limits::privileged_container(ground),
            None if !ground.is_root() => "sudo starling up   the bridge needs root".to_owned(),
            None => "modprobe -a nf_tables nft_nat nft_masq bridge veth".to_owned(),
        };
        return vec![Finding::warn(BRIDGE, what, fix)];
    }
    let mut found = vec![Finding::ok(BRIDGE, "nf_tables and netlink are available")];
    let forwarding = match (host.bridging.forwards, host.bridging.guarded) {
        (true, true) => format!(
            "net.ipv4.ip_forward is on; the nftables table {GUARD_TABLE} limits it to containers"
        ),
        (true, false) => "net.ipv4.ip_forward is on and Starling does not limit it: this host \
                          routes between its networks unless its firewall prevents that"
            .to_owned(),
        (false, _) => "net.ipv4.ip_forward is off; the agent enables it, for containers only, \
                       when it creates its bridge"
            .to_owned(),
    };
    found.push(Finding::ok("forwarding", forwarding));
    found.extend(host.bridging.warnings.iter().map(|warning| {
        // A sentence without a cure says itself where to look.
        let (what, fix) = warning.split_once(FIX).unwrap_or((warning, ""));
        let fix = (!fix.is_empty()).then(|| ground.as_root_in_shell(fix));
        Finding { fix, ..Finding::warn("firewall", what, "") }
    }));
    if host.bridging.warnings.is_empty() {
        let what = "no Starling bridge is blocked; the agent adds accept rules where needed";
        found.push(Finding::ok("firewall", what));
    }
    found.push(match &host.bridging.resolver_warning {
        Some(warning) => {
            let (what, fix) = warning.split_once(FIX).unwrap_or((warning, ""));
            Finding::warn("dns", what, fix)
        }
        None => Finding::ok("dns", "containers on the bridge get a name server"),
    });
    found
}
