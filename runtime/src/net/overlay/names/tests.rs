//! What each kind of client resolves.

use std::time::Instant;

use super::*;
use crate::net::overlay::Readiness::{No, Yes};
use crate::net::overlay::pools::Starts;
use crate::net::overlay::pools::tests::service;
use crate::net::overlay::{Grant, Selection, ServicePort};

const HOST: &str = "10.81.0.1";
const WEB: &str = "10.64.4.1";
const DB: &str = "10.64.4.2";
const STRANGER: &str = "10.64.4.3";

fn plan() -> Plan {
    let mut db = service(2, "my_db", "shop/default", &[Yes]);
    db.aliases.insert("Postgres.internal".to_owned());
    let services = vec![
        service(1, "web", "shop/default", &[Yes, No, Yes]),
        db,
        service(3, "web", "default/default", &[Yes]),
    ];
    Plan { services: services.into_iter().map(Arc::new).collect(), ..Plan::default() }
}

/// The answers, or the response code, or `forward`.
fn ask(plan: Plan, from: &str, name: &str, kind: RecordType) -> String {
    let pools = Starts::default().pools(Instant::now(), &plan, &[]);
    let range = Subnet::around(Ipv4Addr::new(10, 64, 0, 0), 12);
    let names = Names::new(range, HOST.parse().expect("valid"), plan.into(), pools.into())
        .on_node(Ipv4Addr::new(10, 64, 4, 254), Unreachable::default());
    let mut request = Message::query();
    request.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));
    let bytes = request.to_vec().expect("encoded");
    match names.reply(from.parse().expect("valid"), &bytes, Protocol::Udp) {
        Reply::Answer(bytes) => {
            let it = Message::from_vec(&bytes).expect("a message");
            let all: Vec<_> = it.answers.iter().map(|it| it.data.to_string()).collect();
            if all.is_empty() { format!("{:?}", it.metadata.response_code) } else { all.join(",") }
        }
        Reply::Forward(..) => "forward".to_owned(),
        Reply::Ignore => "ignore".to_owned(),
    }
}

#[test]
fn an_internal_container_asks_only_servers_of_its_networks() {
    for (server, name, expected) in [
        (None, "web", "10.76.0.1"),
        (None, "example.com", "ServFail"),
        (Some("192.0.2.53"), "example.com", "ServFail"),
        (Some(STRANGER), "example.com", "ServFail"),
        (Some(WEB), "example.com", "forward"),
    ] {
        let mut plan = plan();
        let db = &mut Arc::make_mut(&mut plan.services[1]).replicas[0];
        db.is_internal = true;
        db.resolvers.extend(server.map(|it| it.parse::<IpAddr>().expect("valid")));
        assert_eq!(ask(plan, DB, name, RecordType::A), expected, "{name} with {server:?}");
    }
}

#[test]
fn each_client_resolves_the_services_of_its_networks() {
    use RecordType::{A, AAAA, PTR, SRV};
    for (from, name, kind, expected) in [
        (DB, "web", A, "10.76.0.1"),
        (DB, "WEB.shop.", A, "10.76.0.1"),
        (DB, "web.shop.svc.cluster.local", A, "10.76.0.1"),
        (DB, "web.svc.cluster.local", A, "10.76.0.1"),
        (DB, "nas.svc.cluster.local", A, "NXDomain"),
        (DB, "web", AAAA, "NoError"),
        (DB, "tasks.web", A, "10.64.4.1,10.64.12.1"),
        (DB, "web.2", A, "10.64.8.1"),
        (DB, "web-2.shop", A, "10.64.8.1"),
        (DB, "my_db", A, DB),
        (WEB, "postgres.internal", A, "10.76.0.2"),
        (WEB, "_5432._tcp.my_db", SRV, "0 1 5432 my-db-1.shop.svc.cluster.local."),
        (WEB, "2.4.64.10.in-addr.arpa", PTR, "my-db-1.shop.svc.cluster.local."),
        (WEB, "example.com", A, "forward"),
        (WEB, "web.default.svc.cluster.local", A, "NXDomain"),
        (STRANGER, "web", A, STRANGER),
        (STRANGER, "my_db.shop", A, "forward"),
        (STRANGER, "2.4.64.10.in-addr.arpa", PTR, "NXDomain"),
        (HOST, "web", A, "10.76.0.3"),
        (HOST, "web.shop", A, "10.76.0.1"),
    ] {
        assert_eq!(ask(plan(), from, name, kind), expected, "{from} asks for {name}");
    }
}

#[test]
fn kubernetes_names_resolve_and_policies_open_them_to_other_namespaces() {
    use RecordType::{A, SRV};
    let address = |text: &str| text.parse::<Ipv4Addr>().expect("valid");
    let mut plan = Plan { api_port: Some(6443), ..plan() };
    for (number, name, is_headless) in [(8, "each", true), (9, "front", false)] {
        let mut selector = service(1, name, "shop/default", &[Yes, No]);
        selector.address = Ipv4Addr::new(10, 76, 0, number);
        for replica in &mut selector.replicas {
            replica.hostname = Some(format!("pod-{}", replica.index));
        }
        let name = Some("http".to_owned());
        let ports = vec![ServicePort { name, protocol: Protocol::Tcp, port: 80, target: 8080 }];
        selector.selection = Some(Selection { is_headless, ports, external_name: None });
        plan.services.push(selector.into());
    }
    for (name, target) in [
        ("near", "front.shop.svc.cluster.local"),
        ("far", "example.com."),
        ("loop", "loop.shop"),
        ("nas", "192.0.2.9"),
    ] {
        let mut alias = service(7, name, "shop/default", &[]);
        alias.selection =
            Some(Selection { external_name: Some(target.to_owned()), ..Selection::default() });
        plan.services.push(alias.into());
    }
    assert_eq!(ask(plan.clone(), DB, "loop", A).split(',').count(), super::ALIASES_MAX + 1);
    let (pods, peers) = ([address(WEB)].into(), [address(STRANGER)].into());
    plan.filter.ingress.grants.push(Grant { pods, peers, ..Grant::default() });
    plan.filter.open_networks.insert("default/default".to_owned());
    for (from, name, kind, expected) in [
        (DB, "pod-1.each", A, WEB),
        (DB, "near", A, "front.shop.svc.cluster.local.,10.76.0.9"),
        (DB, "far", A, "forward"),
        (DB, "far", RecordType::CNAME, "example.com."),
        (DB, "nas", A, "192.0.2.9"),
        (STRANGER, "nas.shop.svc.cluster.local", A, "NXDomain"),
        (DB, "kube-dns.kube-system.svc.cluster.local", A, "169.254.1.1"),
        (DB, "10-64-4-1.shop.pod.cluster.local", A, "10.64.4.1"),
        (DB, "web.shop.pod.cluster.local", A, "NXDomain"),
        (DB, "pod-1.each.shop.svc.cluster.local", A, WEB),
        (DB, "pod-2.each.shop.svc.cluster.local", A, "NXDomain"),
        (DB, "_http._tcp.each", SRV, "0 1 8080 pod-1.each.shop.svc.cluster.local."),
        (DB, "_http._tcp.front", SRV, "0 1 80 front.shop.svc.cluster.local."),
        (DB, "_other._tcp.front", SRV, "NoError"),
        (DB, "web.default", A, "10.76.0.3"),
        (DB, "kubernetes.default.svc", A, "169.254.1.1"),
        (HOST, "kubernetes.default", A, "10.64.4.254"),
        (STRANGER, "front.shop", A, "10.76.0.9"),
        (STRANGER, "front", A, "forward"),
        (STRANGER, "my_db.shop", A, "forward"),
    ] {
        assert_eq!(ask(plan.clone(), from, name, kind), expected, "{from} asks for {name}");
    }
}
