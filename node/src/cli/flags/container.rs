//! The flags that fill in a `ContainerOptions`.

use clap::Args;
use gossip_core::container::{DeviceSpec, MountSpec, Route};
use gossip_core::resources::parse_bytes;
use starling_api::job::container::{
    ContainerOptions, NamespaceMode, NetworkChoice, PullWord, TrustWord, absolute, alias, device,
    network, pair, parse_platform,
};
use starling_api::job::mounts;
use starling_api::job::ports::{Ports, exposed, ports};
use starling_api::job::security::{self, SecurityWord};

use crate::cli::flags::choices;
use crate::cli::flags::names::NamesArgs;

/// What a container is made of.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ContainerArgs {
    /// Use this directory or tar archive on the node as the root file system
    #[arg(long, value_name = "DIR|TAR", value_parser = absolute, help_heading = "Container")]
    pub(super) rootfs: Option<String>,
    /// Override the image's entrypoint; "" clears it
    #[arg(long, value_name = "PROGRAM", help_heading = "Container")]
    entrypoint: Option<String>,
    /// Join this network; repeatable. Or use host, none, or container:JOB to share the network of
    /// that job's replica [default: the default network of the namespace]
    #[arg(long, alias = "net", value_parser = network, help_heading = "Container")]
    network: Vec<NetworkChoice>,
    /// Add a DNS name for the job
    #[arg(long, alias = "net-alias", value_name = "NAME", value_parser = alias, help_heading = "Container")]
    network_alias: Vec<String>,
    /// Send HTTP requests to it from every node: HOST[/PATH]:PORT[,tls=acme|cluster|secret:NAME]
    #[arg(long, help_heading = "Container")]
    route: Vec<Route>,
    /// Send connections to replicas even before their checks pass
    #[arg(long, help_heading = "Container")]
    publish_not_ready: bool,
    /// Publish a port or range: [IP:][HOST:]CONTAINER[/udp]. Without HOST the node chooses a port,
    /// which `starling ps` shows
    /// (published=8080,target=80,mode=ingress also opens it on the LAN's other nodes)
    #[arg(short, long, value_name = "PORTS", value_parser = ports,
        help_heading = "Container")]
    publish: Vec<Ports>,
    /// Publish all exposed ports on ports that the node chooses
    #[arg(short = 'P', long, help_heading = "Container")]
    publish_all: bool,
    /// Add ports to those that -P publishes: PORT[-PORT][/udp]
    #[arg(long, value_name = "PORTS", value_parser = exposed, help_heading = "Container")]
    expose: Vec<Ports>,
    /// Add a supplementary group, by name or number
    #[arg(long, value_name = "GROUP", help_heading = "Container")]
    group_add: Vec<String>,
    /// Grant the node's devices, user ids and all capabilities; needs --trust-jobs
    #[arg(long, help_heading = "Container")]
    privileged: bool,
    /// Process namespace; host needs --trust-jobs
    #[arg(long, value_parser = choices::<NamespaceMode>(), value_name = "MODE", help_heading = "Container")]
    pid: Option<NamespaceMode>,
    /// IPC namespace; host needs --trust-jobs
    #[arg(long, value_parser = choices::<NamespaceMode>(), value_name = "MODE", help_heading = "Container")]
    ipc: Option<NamespaceMode>,
    /// Host name namespace; host needs --trust-jobs
    #[arg(
        long,
        conflicts_with = "hostname",
        value_parser = choices::<NamespaceMode>(),
        value_name = "MODE",
        help_heading = "Container"
    )]
    uts: Option<NamespaceMode>,
    /// User namespace; host needs --trust-jobs
    #[arg(long, value_parser = choices::<NamespaceMode>(), value_name = "MODE", help_heading = "Container")]
    userns: Option<NamespaceMode>,

    /// Mount a node directory or named volume: SOURCE:TARGET[:ro]; ./DIR is expanded locally to an
    /// absolute path on the node
    #[arg(short, long, value_parser = mounts::volume, help_heading = "Container")]
    volume: Vec<MountSpec>,
    /// Add a bind, volume or tmpfs mount: type=bind,source=/srv/data,target=/data,readonly
    #[arg(long, value_parser = mounts::mount, help_heading = "Container")]
    mount: Vec<MountSpec>,
    /// Mount a tmpfs: TARGET[:size=64m,mode=1777]
    #[arg(long, value_parser = mounts::tmpfs, help_heading = "Container")]
    tmpfs: Vec<MountSpec>,
    /// Add a node device, or all devices in a directory: SOURCE[:TARGET[:r]]
    #[arg(long, value_parser = device, help_heading = "Container")]
    device: Vec<DeviceSpec>,
    /// Container hostname
    #[arg(long, value_name = "NAME", help_heading = "Container")]
    hostname: Option<String>,
    #[command(flatten)]
    names: NamesArgs,
    /// Mount the root file system read-only
    #[arg(long, help_heading = "Container")]
    read_only: bool,
    /// Add a capability within the container's user namespace, such as NET_RAW or ALL
    #[arg(long, value_name = "CAP", help_heading = "Container")]
    cap_add: Vec<String>,
    /// Drop a capability, such as CHOWN or ALL
    #[arg(long, value_name = "CAP", help_heading = "Container")]
    cap_drop: Vec<String>,
    /// Set a namespaced kernel parameter: net.ipv4.ip_forward=1
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair,
        help_heading = "Container")]
    sysctl: Vec<(String, String)>,
    /// Run an init process that reaps orphaned processes
    #[arg(long, help_heading = "Container")]
    init: bool,
    /// Use a time namespace, so that uptime and monotonic clocks start at zero
    #[arg(long, help_heading = "Container")]
    own_clocks: bool,
    /// Size of /dev/shm, such as 256m [default: 64m]
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes,
        allow_hyphen_values = true, help_heading = "Container")]
    shm_size: Option<u64>,
    /// Relax isolation; needs a node with --trust-jobs
    #[arg(long, value_parser = choices::<TrustWord>(), help_heading = "Container")]
    trust: Vec<TrustWord>,
    /// no-new-privileges, seccomp=unconfined or systempaths=unconfined
    #[arg(long, value_name = "OPTION", value_parser = security::option,
        help_heading = "Container")]
    security_opt: Vec<SecurityWord>,
    /// When to pull the image from its registry
    #[arg(long, value_parser = choices::<PullWord>(), value_name = "WHEN", help_heading = "Container")]
    pull: Option<PullWord>,
    /// Use the image for this platform, such as linux/arm64, on nodes that can run it
    #[arg(long, value_parser = parse_platform, help_heading = "Container")]
    platform: Option<String>,
}

impl From<ContainerArgs> for ContainerOptions {
    fn from(args: ContainerArgs) -> Self {
        Self {
            rootfs: args.rootfs,
            entrypoint: args.entrypoint,
            network: args.network,
            network_alias: args.network_alias,
            route: args.route,
            publish_not_ready: args.publish_not_ready,
            publish: args.publish,
            publish_all: args.publish_all,
            expose: args.expose,
            group_add: args.group_add,
            privileged: args.privileged,
            pid: args.pid,
            ipc: args.ipc,
            uts: args.uts,
            userns: args.userns,
            volume: args.volume,
            mount: args.mount,
            tmpfs: args.tmpfs,
            device: args.device,
            hostname: args.hostname,
            names: args.names.into(),
            read_only: args.read_only,
            cap_add: args.cap_add,
            cap_drop: args.cap_drop,
            sysctl: args.sysctl,
            init: args.init,
            own_clocks: args.own_clocks,
            shm_size: args.shm_size,
            trust: args.trust,
            security_opt: args.security_opt,
            pull: args.pull,
            platform: args.platform,
        }
    }
}
