//! `starling kubeconfig`.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use starling_agent::host::authority::Subject;
use starling_api::access::{CreateToken, CreatedToken, Role};
use starling_api::job::options::choice;
use starling_api::member_types::NodeDetail;
use starling_api::times;
use starling_api::types::{Complaint, Status};
use starling_core::view::{Listing, NodeView};

use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::{Client, Patience};

pub(crate) const ABOUT: &str = "The agent needs --kube-listen. `starling token revoke` withdraws \
    the token.\n\n\
    Examples:\n  \
    starling kubeconfig --namespace spark > spark.kubeconfig";

#[derive(Args, Clone, Debug)]
pub(crate) struct KubeconfigArgs {
    /// Limit the token to this namespace, and make it the default
    #[arg(long)]
    namespace: Option<String>,
    /// What the token may do
    #[arg(long, value_parser = choice::<Role>, default_value = "deployer")]
    role: Role,
    /// When the token expires, such as 30d [default: never]
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    ttl: Option<Duration>,
    /// The server's URL [default: the floating address if all nodes serve the API, or else this node's]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
}

/// The best of a node's addresses for other hosts.
pub(super) fn address_of(status: &Status) -> Option<IpAddr> {
    let all = status
        .addresses
        .iter()
        .filter(|it| !it.contains("p2p-circuit"))
        .filter_map(|it| it.split('/').nth(2)?.parse::<IpAddr>().ok());
    all.min_by_key(|it| (it.is_loopback(), it.is_ipv6()))
}

/// The first floating address, if every node that may hold it serves the API there.
async fn floating_address(
    client: &mut Client,
    port: u16,
    out: Output,
) -> Result<Option<IpAddr>, Failed> {
    // Older agents lack the route.
    let addresses: Value =
        client.get("/v1/addresses").await.and_then(|reply| reply.parse()).unwrap_or_default();
    let Some(address) =
        addresses["items"][0]["address"].as_str().and_then(|text| text.parse().ok())
    else {
        return Ok(None);
    };
    let nodes: Listing<NodeView> = client.get("/v1/nodes").await?.parse()?;
    let mut builds = std::collections::BTreeSet::new();
    for node in nodes.items {
        let detail: NodeDetail = client.get(&format!("/v1/nodes/{}", node.id)).await?.parse()?;
        if detail
            .listeners
            .get("kube")
            .is_none_or(|own| !own.ip().is_unspecified() || own.port() != port)
        {
            out.note(&format!("it names this node, not the floating address: {} lacks --kube-listen 0.0.0.0:{port}", node.name));
            return Ok(None);
        }
        builds.insert(detail.commit);
    }
    // During an upgrade, a released agent may hold the address.
    Ok((builds.len() == 1).then_some(address))
}

pub(crate) async fn run(
    args: KubeconfigArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let status: Status = client.get("/v1/status").await?.parse()?;
    let Some(listener) = status.listeners.get("kube") else {
        let complaint = Complaint::new(
            "no_listener",
            format!("{} does not serve the Kubernetes API", status.name),
        );
        return Err(complaint.hint("restart its agent with --kube-listen 0.0.0.0").into());
    };
    let chain: Option<String> = client.get("/v1/certificate").await?.parse()?;
    let own = chain.as_deref().and_then(|pem| Subject::of(pem).ok()).filter(Subject::is_generated);
    if own.as_ref().is_some_and(|own| !own.is_authority) {
        out.note("of the certificates of earlier releases, it trusts only those of upgraded nodes that are reachable now");
    }
    let floating = match args.server {
        None if own.is_some() && listener.ip().is_unspecified() => {
            floating_address(client, listener.port(), out).await?
        }
        _ => None,
    };
    let ip = Some(listener.ip())
        .filter(|it| !it.is_unspecified())
        .or(floating)
        .or_else(|| address_of(&status))
        .unwrap_or([127, 0, 0, 1].into());
    let server =
        args.server.unwrap_or_else(|| format!("https://{}", SocketAddr::new(ip, listener.port())));

    let request = CreateToken {
        role: args.role,
        namespace: args.namespace.clone(),
        name: Some("kubeconfig".to_owned()),
        ttl_s: args.ttl.map(|it| it.as_secs()),
    };
    let token: CreatedToken =
        client.post("/v1/tokens", &request, Patience::Ordinary).await?.parse()?;
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "starling",
        "clusters": [
            {
                "name": "starling",
                "cluster": {
                    "server": server,
                    "certificate-authority-data":
                        data_encoding::BASE64.encode(chain.unwrap_or_default().as_bytes()),
                },
            },
        ],
        "users": [{ "name": "starling", "user": { "token": token.token } }],
        "contexts": [
            {
                "name": "starling",
                "context": {
                    "cluster": "starling",
                    "user": "starling",
                    "namespace": args.namespace.as_deref().unwrap_or("default"),
                },
            },
        ],
    });
    // JSON is YAML too, and every client reads it.
    out.json(
        if out.format == Format::Json { config.to_string() } else { format!("{config:#}") }
            .as_bytes(),
    )?;
    out.note(&format!("it holds token {}; keep it private", token.view.id));
    Ok(0)
}
