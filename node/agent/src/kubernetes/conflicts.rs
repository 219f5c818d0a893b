//! Refuses a Service or an Ingress that asks for a port or a route that is in use.

use gossip_core::container::{IngressPort, Networking};
use serde_json::Value;
use starling_api::access::Role;
use starling_api::frameworks::kubernetes::{items, meta, services};

use super::Kubernetes;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::network::check_entrances;
use crate::store::admission::Need;

/// How many node ports are tried for a port that names none.
const NODE_PORT_TRIES: usize = 32;
const NODE_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

/// Also moves the node ports that neither the request nor the old object has to free ones.
pub(super) async fn check_service(
    kubernetes: &Kubernetes,
    principal: &Principal,
    object: &mut Value,
    given: [Option<&Value>; 2],
) -> Result<(), ServiceError> {
    let namespace = meta(object, "namespace").to_owned();
    let policy =
        kubernetes.agent.store.look(move |core, _| core.state().policy(&namespace).clone()).await?;
    let allowed: Vec<_> = NODE_PORTS
        .filter(|port| principal.role == Role::Admin || policy.allows_fixed_port(*port))
        .collect();
    for at in 0..services::Endpoint::of(object).ports(None).len() {
        let chosen: Vec<_> =
            items(&object["spec"]["ports"]).map(|port| port["nodePort"].as_u64()).collect();
        let first = chosen[at].filter(|number| {
            given
                .iter()
                .flatten()
                .flat_map(|service| items(&service["spec"]["ports"]))
                .all(|port| port["nodePort"] != *number)
        });
        let others = allowed
            .iter()
            .cycle()
            .skip(first.unwrap_or(0) as usize)
            .take(first.map_or(0, |_| NODE_PORT_TRIES.min(allowed.len())));
        let mut others = others
            .filter(|port| !chosen.contains(&Some(u64::from(**port))))
            .collect::<Vec<_>>()
            .into_iter();
        while let Err(refused) = check_port(kubernetes, principal, object, at).await {
            object["spec"]["ports"][at]["nodePort"] = (*others.next().ok_or(refused)?).into();
        }
    }
    Ok(())
}

/// Admission comes first, because its errors name no job of another namespace.
async fn admit(
    kubernetes: &Kubernetes,
    principal: &Principal,
    object: &Value,
    needs: Vec<Need>,
) -> Result<(), ServiceError> {
    let [namespace, name] = ["namespace", "name"].map(|field| meta(object, field).to_owned());
    let ports = kubernetes
        .agent
        .admission(principal, move |rules| rules.needs(&namespace, &name, &needs))
        .await??;
    kubernetes.agent.check_ports(principal, &ports).await
}

async fn check_port(
    kubernetes: &Kubernetes,
    principal: &Principal,
    object: &Value,
    at: usize,
) -> Result<(), ServiceError> {
    let Some(port) = services::Endpoint::of(object).ports(None).into_iter().nth(at) else {
        return Ok(());
    };
    let needs = port.published.iter().flat_map(|number| Need::ingress(*number, port.udp));
    admit(kubernetes, principal, object, needs.collect()).await?;
    let open =
        |it: &u16| IngressPort { published: *it, target: port.target, udp: port.udp, count: 1 };
    let wanted =
        Networking { ingress: port.published.iter().map(open).collect(), ..Networking::default() };
    check_entrances(
        &kubernetes.network,
        (meta(object, "namespace"), meta(object, "name"), true),
        &wanted,
        principal.namespace.is_some(),
    )
    .await
}

pub(super) async fn check_ingress(
    kubernetes: &Kubernetes,
    principal: &Principal,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), ServiceError> {
    let own = old.and_then(|it| services::routes(it).ok()).unwrap_or_default();
    for rule in services::routes(object)? {
        if !own.iter().any(|it| {
            it.is_proxied == rule.is_proxied
                && (&it.route.host, &it.route.path, it.route.is_exact)
                    == (&rule.route.host, &rule.route.path, rule.route.is_exact)
        }) {
            admit(kubernetes, principal, object, vec![Need::route(&rule.route, rule.is_proxied)])
                .await?;
            if !rule.is_proxied {
                continue;
            }
            let wanted = Networking { routes: vec![rule.route], ..Networking::default() };
            check_entrances(
                &kubernetes.network,
                (meta(object, "namespace"), &rule.service, true),
                &wanted,
                principal.namespace.is_some(),
            )
            .await?;
        }
    }
    Ok(())
}
