//! Fuzz targets for what the cluster network reads: DNS queries, link probes and routes.

use std::net::Ipv4Addr;
use std::sync::Arc;

use gossip_core::container::Route;
use runtime::Protocol;
use runtime::net::Subnet;
use runtime::net::overlay::{DnsReply, Plan, Probe, Resolver, Service, parse_probe};

use super::ensure;
use crate::fuzz::{Fate, Input, Kind};

const HOST: Ipv4Addr = Ipv4Addr::new(10, 81, 0, 1);

pub(super) fn seeds() -> Vec<Input> {
    let query = |name: &[u8], kind: u8| {
        [b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0", name, &[0, 0, kind, 0, 1]].concat()
    };
    let all = [
        (Kind::Dns, query(b"\x03web", 1)),
        (Kind::Dns, query(b"\x03_80\x04_tcp\x03web\x07default\x03svc\x07cluster\x05local", 33)),
        (Kind::Probe, Probe::Hears([1, 1 << 20].into()).encode()),
        (Kind::Probe, Probe::Received(1280).encode()),
        (Kind::Route, b"app.example.com/api:8080,tls=secret:site".to_vec()),
    ];
    all.map(|(kind, bytes)| Input { kind, bytes }).into()
}

pub(crate) fn dns(bytes: &[u8]) -> Result<Fate, String> {
    let web = Service {
        alias_networks: Default::default(),
        name: "web".to_owned(),
        namespace: "default".to_owned(),
        address: Ipv4Addr::new(10, 76, 0, 1),
        networks: [].into(),
        aliases: [].into(),
        ports: [].into(),
        ingress: Vec::new(),
        replicas: Vec::new(),
        selection: None,
    };
    let (range, plan) =
        (Subnet::around(web.address, 12), Plan { services: vec![web.into()], ..Plan::default() });
    let reply = match Resolver::new(range, HOST, Arc::new(plan), Arc::default()).reply(
        HOST,
        bytes,
        Protocol::Udp,
    ) {
        DnsReply::Ignore => return Ok(Fate::Refused),
        DnsReply::Answer(reply) => reply,
        DnsReply::Forward(forward) => forward.answer(None),
    };
    ensure(reply.len() <= 1232, "the reply does not fit a datagram")?;
    ensure(reply.is_empty() || reply.get(..2) == bytes.get(..2), "the reply has another id")?;
    Ok(Fate::Taken)
}

pub(crate) fn probe(bytes: &[u8]) -> Result<Fate, String> {
    let Some(probe) = parse_probe(bytes) else { return Ok(Fate::Refused) };
    let is_same =
        matches!(probe, Probe::Sized(_)) || parse_probe(&probe.encode()).as_ref() == Some(&probe);
    ensure(is_same, "a probe changes when it is written and read").map(|()| Fate::Taken)
}

pub(crate) fn route(text: &str) -> Result<Fate, String> {
    let Ok(route) = text.parse::<Route>() else { return Ok(Fate::Refused) };
    ensure(route.to_string().parse() == Ok(route), "a route changes when it is written and read")
        .map(|()| Fate::Taken)
}
