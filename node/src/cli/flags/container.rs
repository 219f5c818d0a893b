//! The flags that fill in a `ContainerOptions`.

use clap::Args;
use gossip_core::container::{DeviceSpec, MountSpec, NetworkSpec};
use gossip_core::resources::parse_bytes;
use starling_api::job::container::{
    ContainerOptions, NamespaceMode, Ports, PullWord, TrustWord, absolute, device, exposed,
    network, pair, parse_platform, ports,
};
use starling_api::job::mounts;
use starling_api::job::security::{self, SecurityWord};

use crate::cli::flags::choices;
use crate::cli::flags::names::NamesArgs;

/// What a container is made of.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ContainerArgs {
    /// Run a container over this directory or tar archive of whichever node
    #[arg(long, value_name = "DIR|TAR", value_parser = absolute, help_heading = "Container")]
    pub(super) rootfs: Option<String>,
    /// What its image begins with, in place of the image's own entrypoint; "" for nothing
    #[arg(long, value_name = "PROGRAM", help_heading = "Container")]
    entrypoint: Option<String>,
    /// Its network: bridge, one of its own; host, the node's; none; container:JOB, that of this
    /// job's copy with the same number, on the node where it runs
    #[arg(long, alias = "net", value_parser = network, help_heading = "Container")]
    network: Option<NetworkSpec>,
    /// Lead ports of the node into it: [IP:][HOST:]CONTAINER[/udp], or ranges of them. Without HOST
    /// the node chooses one, which `starling ps` shows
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
    /// Give it the node's devices, user ids and all capabilities; needs --trust-jobs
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

    /// Show a directory of the node, or a volume by name: SOURCE:TARGET[:ro]; ./DIR is the node's
    /// directory of the path that it has here
    #[arg(short, long, value_parser = mounts::volume, help_heading = "Container")]
    volume: Vec<MountSpec>,
    /// The same, and memory, in words: type=bind,source=/srv/data,target=/data,readonly
    #[arg(long, value_parser = mounts::mount, help_heading = "Container")]
    mount: Vec<MountSpec>,
    /// Memory as files: TARGET[:size=64m,mode=1777]
    #[arg(long, value_parser = mounts::tmpfs, help_heading = "Container")]
    tmpfs: Vec<MountSpec>,
    /// Let it use a device of the node, or all in a directory: SOURCE[:TARGET[:r]]
    #[arg(long, value_parser = device, help_heading = "Container")]
    device: Vec<DeviceSpec>,
    /// What it calls itself
    #[arg(long, value_name = "NAME", help_heading = "Container")]
    hostname: Option<String>,
    #[command(flatten)]
    names: NamesArgs,
    /// Let nothing change its root
    #[arg(long, help_heading = "Container")]
    read_only: bool,
    /// Give it a capability, within its own ids, like NET_RAW or ALL
    #[arg(long, value_name = "CAP", help_heading = "Container")]
    cap_add: Vec<String>,
    /// Take a capability from it, like CHOWN or ALL
    #[arg(long, value_name = "CAP", help_heading = "Container")]
    cap_drop: Vec<String>,
    /// Set a kernel parameter of its own: net.ipv4.ip_forward=1
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair,
        help_heading = "Container")]
    sysctl: Vec<(String, String)>,
    /// Run a small first process that reaps what its program leaves behind
    #[arg(long, help_heading = "Container")]
    init: bool,
    /// Give it a time namespace: its uptime and monotonic clocks begin with it
    #[arg(long, help_heading = "Container")]
    own_clocks: bool,
    /// Size of its /dev/shm, like 256m [default: 64m]
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes,
        allow_hyphen_values = true, help_heading = "Container")]
    shm_size: Option<u64>,
    /// What only nodes with --trust-jobs grant
    #[arg(long, value_parser = choices::<TrustWord>(), help_heading = "Container")]
    trust: Vec<TrustWord>,
    /// no-new-privileges, seccomp=unconfined or systempaths=unconfined
    #[arg(long, value_name = "OPTION", value_parser = security::option,
        help_heading = "Container")]
    security_opt: Vec<SecurityWord>,
    /// When its image is asked for at its registry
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
