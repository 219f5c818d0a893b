//! Refuses a Service or an Ingress that asks for a port or a route that is in use.

use gossip_core::container::{IngressPort, Networking};
use serde_json::Value;
use starling_api::frameworks::kubernetes::{meta, services};

use super::Kubernetes;
use crate::error::ServiceError;
use crate::network::check_entrances;

/// How many node ports are tried for a port that names none.
const NODE_PORT_TRIES: u64 = 32;

/// Also moves the node ports that `sent` left open to free ones.
pub(super) async fn check_service(
    kubernetes: &Kubernetes,
    object: &mut Value,
    sent: &Value,
) -> Result<(), ServiceError> {
    for at in 0..services::Endpoint::of(object).ports(None).len() {
        let mut tries =
            if sent["spec"]["ports"][at]["nodePort"].is_null() { NODE_PORT_TRIES } else { 1 };
        while let Err(taken) = check_port(kubernetes, object, at).await {
            tries -= 1;
            let port = object.pointer_mut(&format!("/spec/ports/{at}/nodePort"));
            let Some(port) = port.filter(|_| tries > 0) else { return Err(taken) };
            *port = port.as_u64().map(|it| it + 1).into();
        }
    }
    Ok(())
}

async fn check_port(
    kubernetes: &Kubernetes,
    object: &Value,
    at: usize,
) -> Result<(), ServiceError> {
    let Some(port) = services::Endpoint::of(object).ports(None).into_iter().nth(at) else {
        return Ok(());
    };
    let open = |it: &u16| IngressPort { published: *it, target: port.target, udp: port.udp };
    let wanted =
        Networking { ingress: port.published.iter().map(open).collect(), ..Networking::default() };
    check_entrances(
        &kubernetes.network,
        (meta(object, "namespace"), meta(object, "name"), true),
        &wanted,
    )
    .await
}

pub(super) async fn check_ingress(
    kubernetes: &Kubernetes,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), ServiceError> {
    let own = old.and_then(|it| services::routes(it).ok()).unwrap_or_default();
    for rule in services::routes(object)? {
        if !own
            .iter()
            .any(|it| (&it.route.host, &it.route.path) == (&rule.route.host, &rule.route.path))
        {
            let wanted = Networking { routes: vec![rule.route], ..Networking::default() };
            check_entrances(
                &kubernetes.network,
                (meta(object, "namespace"), &rule.service, true),
                &wanted,
            )
            .await?;
        }
    }
    Ok(())
}
