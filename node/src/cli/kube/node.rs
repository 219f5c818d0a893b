//! `starling kube-node`: registers the cluster as one node of a Kubernetes control plane.
//!
//! It keeps no state. While it is down, pods keep running.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::{Patch, PatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::json;
use starling_agent::host::clock::wall_now;
use starling_api::times::timestamp;
use starling_api::types::{Complaint, Status};

use super::kubelet;
use super::mirror::Mirror;
use crate::cli::errors::Failed;
use crate::cli::interrupt::or_interrupt;
use crate::cli::output::Output;
use crate::client::Client;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const SYNC_INTERVAL: Duration = Duration::from_millis(500);
const PODS_MAX: u32 = 1000;

pub(crate) const ABOUT: &str = "Pods that are bound to the node run as jobs, with this command's \
    rights.\n\n\
    Examples:\n  \
    starling kube-node --kubeconfig admin.conf\n  \
    starling kube-node --kubeconfig admin.conf --listen 192.168.1.20:10250 --client-ca ca.crt";

#[derive(Args, Clone, Debug)]
pub(crate) struct KubeNodeArgs {
    /// The configuration of a client of the control plane
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// The node's name
    #[arg(long, default_value = "starling", value_parser = starling_api::job::namespace)]
    name: String,
    /// Serve the logs of pods to the API server at this address
    #[arg(long, value_name = "IP:PORT", requires = "client_ca")]
    listen: Option<SocketAddr>,
    /// The CA of the API server's kubelet client certificate
    #[arg(long, value_name = "FILE", requires = "listen")]
    client_ca: Option<PathBuf>,
}

pub(super) fn control_plane(error: impl std::fmt::Display) -> Failed {
    Complaint::new("control_plane", "a request to the Kubernetes control plane failed")
        .because(error)
        .hint("check the server and the credentials in --kubeconfig")
        .into()
}

pub(crate) async fn run(
    args: KubeNodeArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let _already_set = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let file = Kubeconfig::read_from(&args.kubeconfig).map_err(control_plane)?;
    let config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default())
        .await
        .map_err(control_plane)?;
    let api = kube::Client::try_from(config).map_err(control_plane)?;
    let listener = match args.listen.zip(args.client_ca.as_deref()) {
        Some((address, ca)) => Some(kubelet::Listener::bind(address, ca).await?),
        None => None,
    };
    let (nodes, address) = (Api::<Node>::all(api.clone()), listener.as_ref().map(|it| it.address));
    heartbeat(&nodes, &args.name, address, client).await?;
    out.note(&format!("registered as node {}", args.name));
    let (mut mirror, mut second, door) = (
        Mirror::new(api, args.name.clone(), out),
        Client::new(client.door().clone()),
        client.door().clone(),
    );
    let beat = async {
        loop {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            heartbeat(&nodes, &args.name, address, &mut second)
                .await
                .err()
                .map(|it| it.report(out.format.failures()));
        }
    };
    let sync = async {
        loop {
            let failed = mirror.sync(client).await.err().map(|it| it.report(out.format.failures()));
            tokio::time::sleep(if failed.is_some() {
                HEARTBEAT_INTERVAL / 2
            } else {
                SYNC_INTERVAL
            })
            .await;
        }
    };
    let serve = async {
        match listener {
            Some(listener) => listener.serve(door, args.name.clone()).await,
            None => std::future::pending().await,
        }
    };
    or_interrupt(async {
        tokio::select! {
            never = beat => never,
            never = sync => never,
            ended = serve => ended,
        }
    })
    .await
}

/// Creates the node if it is missing, and reports the cluster's capacity.
async fn heartbeat(
    nodes: &Api<Node>,
    name: &str,
    listener: Option<SocketAddr>,
    client: &mut Client,
) -> Result<(), Failed> {
    let status: Status = client.get("/v1/status").await?.parse()?;
    let labels = json!({
        "type": "virtual-kubelet",
        "kubernetes.io/hostname": name,
        "kubernetes.io/os": "linux",
        "kubernetes.io/arch": gossip_core::container::local_architecture(),
    });
    let node = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": { "name": name, "labels": labels },
    });
    nodes
        .patch(name, &PatchParams::apply("starling").force(), &Patch::Apply(node))
        .await
        .map_err(control_plane)?;
    let all = status.cluster_capacity;
    let capacity = json!({
        "cpu": format!("{}m", all.cpu_milli),
        "memory": all.memory_bytes.to_string(),
        "nvidia.com/gpu": all.gpus.to_string(),
        "pods": PODS_MAX.to_string(),
    });
    let ip = listener
        .map(|it| it.ip())
        .filter(|it| !it.is_unspecified())
        .or_else(|| super::config::address_of(&status));
    let report = json!({
        "status": {
            "capacity": capacity,
            "allocatable": capacity,
            "conditions": [
                {
                    "type": "Ready",
                    "status": "True",
                    "reason": "KubeletReady",
                    "lastHeartbeatTime": timestamp(wall_now()),
                },
            ],
            "addresses":
                Vec::from_iter(ip.map(|it| json!({ "type": "InternalIP", "address": it }))),
            "daemonEndpoints": {
                "kubeletEndpoint": { "Port": listener.map_or(0, |it| it.port()) },
            },
            "nodeInfo": {
                "kubeletVersion": format!("starling-{}", status.version),
                "operatingSystem": "linux",
            },
        },
    });
    nodes
        .patch_status(name, &PatchParams::default(), &Patch::Merge(report))
        .await
        .map(drop)
        .map_err(control_plane)
}
