//! The prediction for incoming connections, compared with what the kernel does.

use std::net::SocketAddr;

use runtime::Protocol;
use runtime::net::{InputRules, PortAccess};

use crate::stage::{HOST, Netns, neighbour, on_a_host, sh, talk, unreachable};

const PORT: u16 = 7827;
const NFT: &str = "nft 'add table inet f
    add chain inet f input { type filter hook input priority 0; }
    add rule inet f input iif lo accept
    add rule inet f input ip protocol icmp accept
    add rule inet f input ct state vmap { established : accept, invalid : drop }
    add rule inet f input MATCH accept
    add rule inet f input reject with tcp reset'";
const IPTABLES: &str = "iptables-nft -A INPUT -i lo -j ACCEPT
    iptables-nft -A INPUT -m state --state ESTABLISHED -j ACCEPT
    iptables-nft -A INPUT MATCH -j ACCEPT
    iptables-nft -A INPUT -p tcp -j REJECT --reject-with tcp-reset";

fn access() -> PortAccess {
    InputRules::read().expect("rules").access(Protocol::Tcp, SocketAddr::from((HOST, PORT)))
}

#[test]
fn a_port_is_reported_blocked_exactly_when_it_is_and_the_fix_opens_it() {
    for (ruleset, condition, is_open) in [
        (NFT, "tcp dport 7827", true),
        (NFT, "udp dport 7827", false),
        (NFT, "tcp dport { 22, 7827 }", true),
        (NFT, "tcp dport != { 22, 7827 }", false),
        (NFT, "tcp dport { 22, 7000-7827 }", true),
        (NFT, "tcp dport { 7000-7826, 7828 }", false),
        (NFT, "tcp dport 7000-8000", true),
        (NFT, "tcp dport != 7000-8000", false),
        (NFT, "meta nfproto ipv6", false),
        (NFT, "fib daddr type local", true),
        (IPTABLES, "-p tcp --syn --dport 7827 -m state --state NEW", true),
        (IPTABLES, "-m conntrack --ctstate ESTABLISHED,RELATED", false),
        (IPTABLES, "-p tcp -m multiport --dports 22,7000:8000 -m comment --comment x", true),
        (IPTABLES, "-p tcp -m multiport --dports 22,8000", false),
        (IPTABLES, "-m addrtype --dst-type LOCAL", true),
        (IPTABLES, "-m addrtype --dst-type BROADCAST", false),
    ] {
        on_a_host(|| {
            let (outside, listener) = (neighbour(), Netns::current().listen(HOST, PORT));
            sh(&ruleset.replace("MATCH", condition));
            if !is_open {
                assert!(unreachable(&outside, (HOST, PORT)), "{condition}");
                let PortAccess::Blocked { fix, .. } = access() else { panic!("{condition}") };
                sh(&fix);
            }
            assert_eq!(access(), PortAccess::Open, "{condition}");
            assert!(!unreachable(&outside, (HOST, PORT)), "{condition}");
            drop(listener);
        });
    }
}

#[test]
fn a_port_open_to_some_sources_is_restricted() {
    on_a_host(|| {
        let (outside, listener) = (neighbour(), Netns::current().listen(HOST, PORT));
        sh(&NFT.replace("MATCH", "ip saddr 192.0.2.0/24 tcp dport 7827"));
        talk(&listener, &outside, (HOST, PORT)).expect("the listed source connects");
        assert_eq!(access(), PortAccess::Restricted { chain: "inet f input".to_owned() });
    });
}
