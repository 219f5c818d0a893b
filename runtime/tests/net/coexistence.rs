//! The bridge beside other firewalls and engines. Needs `nft` and `iptables`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use runtime::net::{Bridge, NetworkFacts};

use crate::stage::{
    HOST, NEIGHBOUR, Netns, config, ip, neighbour, network, on_a_host, sh, talk, tcp, unreachable,
};

const RULES: &str = "nft --stateless list ruleset; iptables-legacy -S";
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

fn repair(bridge: &Bridge) {
    bridge.repair(&BTreeMap::new()).expect("repaired");
}

/// A namespace behind a new interface, with the host as its gateway.
fn behind(interface: &str, network: &str) -> Netns {
    let netns = Netns::new();
    ip(&format!("link add {interface} up type veth peer name eth0 netns {}", netns.path()));
    ip(&format!("addr add {network}.1/24 dev {interface}"));
    netns.within(|| {
        ip(&format!("addr add {network}.2/24 dev eth0"));
        ip("link set eth0 up");
        ip(&format!("route add default via {network}.1"));
    });
    netns
}

#[test]
fn containers_pass_a_firewall_that_denies_by_default_and_leave_it_unchanged() {
    for firewall in [
        "iptables-nft -P FORWARD DROP",
        "iptables-nft -N last; iptables-nft -A last -j REJECT; iptables-nft -A FORWARD -j last",
        "iptables-legacy -P FORWARD DROP",
        "iptables-legacy -A FORWARD -j REJECT",
        "nft 'add table inet f; add chain inet f c { type filter hook forward priority 5; }
              add rule inet f c counter reject'",
    ] {
        on_a_host(|| {
            sh(firewall);
            let before = sh(RULES);
            let (outside, bridge, task) = (neighbour(), network("c"), Netns::new());
            bridge.attach("task", task.fd(), &[tcp(8080, 80)]).expect("attached");
            assert_eq!(bridge.warnings(), Vec::<String>::new(), "{firewall}");
            talk(&task.listen(Ipv4Addr::UNSPECIFIED, 80), &outside, (HOST, 8080)).expect(firewall);
            talk(&outside.listen(NEIGHBOUR, 7), &task, (NEIGHBOUR, 7)).expect(firewall);
            let with_handles = || sh(&RULES.replace("--stateless", "--stateless --handle"));
            let installed = with_handles();
            repair(&bridge);
            assert_eq!(with_handles(), installed, "a second pass changes nothing");
            bridge.detach("task").expect("detached");
            bridge.close().expect("closed");
            assert_eq!(sh(RULES), before);
        });
    }
}

#[test]
fn accept_rules_stay_behind_the_administrators_rules() {
    on_a_host(|| {
        let (outside, bridge, task) = (neighbour(), network("c"), Netns::new());
        bridge.attach("task", task.fd(), &[]).expect("attached");
        let listener = outside.listen(NEIGHBOUR, 7);
        sh("iptables-nft -P FORWARD DROP");
        assert_eq!(NetworkFacts::look().warnings().len(), 1);
        repair(&bridge);
        talk(&listener, &task, (NEIGHBOUR, 7)).expect("accepted");
        sh("iptables-nft-save -t filter | iptables-nft-restore");
        sh("iptables-nft -A FORWARD -i star-+ -j REJECT");
        repair(&bridge);
        assert_eq!(sh("iptables-nft -S FORWARD").matches("ACCEPT").count(), 2);
        assert!(unreachable(&task, (NEIGHBOUR, 7)));
        let warnings = bridge.warnings();
        sh(warnings[0].split_once("; fix: ").expect("a fix").1);
        repair(&bridge);
        assert_eq!(bridge.warnings(), Vec::<String>::new());
        talk(&listener, &task, (NEIGHBOUR, 7)).expect("the fix works");
    });
}

#[test]
fn an_engine_that_starts_later_keeps_forwarding_and_other_networks_get_none() {
    on_a_host(|| {
        std::fs::write(FORWARDING, "0").expect("written");
        let (lan, office) = (behind("lan", "192.0.2"), behind("br-office", "198.51.100"));
        let listener = lan.listen(NEIGHBOUR, 7);
        let bridge = network("c");
        let podman = behind("podman0", "10.88.0");
        sh("nft flush ruleset");
        repair(&bridge);
        assert!(NetworkFacts::look().is_guarded());
        bridge.close().expect("closed");
        talk(&listener, &podman, (NEIGHBOUR, 7)).expect("the engine's traffic passes");
        assert!(unreachable(&office, (NEIGHBOUR, 7)));

        ip("link del podman0");
        network("d").close().expect("closed");
        assert!(!NetworkFacts::look().forwards(), "the last agent disables forwarding");
        assert_eq!(sh("nft list ruleset"), "");
    });
}

#[test]
fn a_router_stays_a_router() {
    on_a_host(|| {
        std::fs::write(FORWARDING, "1").expect("written");
        let (lan, office) = (behind("lan", "192.0.2"), behind("office", "198.51.100"));
        let (listener, bridge) = (lan.listen(NEIGHBOUR, 7), network("c"));
        talk(&listener, &office, (NEIGHBOUR, 7)).expect("routed beside the bridge");
        bridge.close().expect("closed");
        talk(&listener, &office, (NEIGHBOUR, 7)).expect("routed afterwards");
    });
}

#[test]
fn a_bridge_on_the_former_default_subnet_keeps_it() {
    on_a_host(|| {
        let (outside, task) = (neighbour(), Netns::new());
        let former = "10.88.0.0/16".parse().expect("a subnet");
        let old = Bridge::open(&config("c", Some(former))).expect("opened");
        old.attach("task", task.fd(), &[]).expect("attached");
        drop(old);
        assert_eq!(network("c").subnet(), former);
        talk(&outside.listen(NEIGHBOUR, 7), &task, (NEIGHBOUR, 7)).expect("still connected");
    });
}
