//! The words of `run` that make a container: Docker's, with Docker's meaning.
//!
//! Pure. What a path or a device is, only the node that runs it knows; what
//! can be known here is refused here.

use std::collections::BTreeMap;
use std::path::Path;

use gossip_core::container::{
    ContainerSpec, DEFAULT_NETWORK, DeviceSpec, ImageSpec, MountSpec, NetworkSpec, Networking,
    PARTS_MAX, Pull, RootSpec, Route, Trust, architecture_of, check_dns_name, check_network,
};
use gossip_core::resources::parse_bytes;

use super::job_name;
use super::mounts::{self, target};
use super::names::NamesOptions;
use super::options::{Choice, choice, options, parsed};
use super::ports::{Ports, exposed, ports};
use super::security::{self, SecurityWord};
use crate::types::Complaint;

options! {
    /// What a container is made of.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct ContainerOptions {
        /// Use this directory or tar archive on the node as the root file system
        rootfs: Option<String> = absolute,
        /// Override the image's entrypoint; "" clears it
        entrypoint: Option<String> = parsed,
        /// Networks to join, by name; or host, none, or container:JOB to share the network of that
        /// job's replica [default: the default network of the namespace]
        network: Vec<NetworkChoice> = network,
        /// Add a DNS name for the job
        network_alias: Vec<String> = alias,
        /// Route HTTP requests from every node to the job: HOST[/PATH]:PORT[,tls=acme|cluster|secret:NAME]
        route: Vec<Route> = parsed,
        /// Send connections to replicas even before their checks pass
        publish_not_ready: bool = parsed,
        /// Publish a port or range: [IP:][HOST:]CONTAINER[/udp]. Without HOST the node chooses a
        /// port, which `starling ps` shows (published=8080,target=80,mode=ingress opens a port on
        /// every node)
        publish: Vec<Ports> = ports,
        /// Publish all exposed ports on ports that the node chooses
        publish_all: bool = parsed,
        /// Add ports to those that --publish-all publishes: PORT[-PORT][/udp]
        expose: Vec<Ports> = exposed,
        /// Add a supplementary group, by name or number
        group_add: Vec<String> = parsed,
        /// Grant the node's devices, user ids and all capabilities; needs --trust-jobs
        privileged: bool = parsed,
        /// Process namespace; host needs --trust-jobs
        pid: Option<NamespaceMode> = choice,
        /// IPC namespace; host needs --trust-jobs
        ipc: Option<NamespaceMode> = choice,
        /// Host name namespace; host needs --trust-jobs
        uts: Option<NamespaceMode> = choice,
        /// User namespace; host needs --trust-jobs
        userns: Option<NamespaceMode> = choice,
        /// Mount a node directory or named volume: SOURCE:TARGET[:ro]; ./DIR is expanded locally to
        /// an absolute path on the node
        volume: Vec<MountSpec> = mounts::volume,
        /// Add a bind, volume or tmpfs mount: type=bind,source=/srv/data,target=/data,readonly
        mount: Vec<MountSpec> = mounts::mount,
        /// Mount a tmpfs: TARGET[:size=64m,mode=1777]
        tmpfs: Vec<MountSpec> = mounts::tmpfs,
        /// Add a node device, or all devices in a directory: SOURCE[:TARGET[:r]]
        device: Vec<DeviceSpec> = device,
        /// Container hostname
        hostname: Option<String> = parsed,
        /// Mount the root file system read-only
        read_only: bool = parsed,
        /// Add a capability within the container's user namespace, such as NET_RAW or ALL
        cap_add: Vec<String> = parsed,
        /// Drop a capability, such as CHOWN or ALL
        cap_drop: Vec<String> = parsed,
        /// Set a namespaced kernel parameter: net.ipv4.ip_forward=1
        sysctl: Vec<(String, String)> = pair,
        /// Run an init process that reaps orphaned processes
        init: bool = parsed,
        /// Use a time namespace, so that uptime and monotonic clocks start at zero
        own_clocks: bool = parsed,
        /// Size of /dev/shm, such as 256m [default: 64m]
        shm_size: Option<u64> = parse_bytes,
        /// Relax isolation; needs a node with --trust-jobs
        trust: Vec<TrustWord> = choice,
        /// Security option: no-new-privileges, seccomp=unconfined or systempaths=unconfined
        security_opt: Vec<SecurityWord> = security::option,
        /// When to pull the image from its registry
        pull: Option<PullWord> = choice,
        /// Use the image for this platform, such as linux/arm64, on nodes that can run it
        platform: Option<String> = parse_platform,
    }
    flatten names: NamesOptions;
}

/// One value of `--network`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkChoice {
    /// A network of the cluster.
    Named(String),
    /// No network namespace that is connected to the cluster network.
    Mode(NetworkSpec),
}

/// Whose namespace a container uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceMode {
    Private,
    Host,
}

impl Choice for NamespaceMode {
    const VALUES: &'static [(&'static str, &'static str, Self)] =
        &[("private", "", Self::Private), ("host", "", Self::Host)];
}

/// When an image is pulled, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullWord {
    Missing,
    Always,
    Never,
}

impl Choice for PullWord {
    const VALUES: &'static [(&'static str, &'static str, Self)] = &[
        ("missing", "Only if the cluster does not have the image", Self::Missing),
        ("always", "On every submission", Self::Always),
        ("never", "Never", Self::Never),
    ];
}

/// What takes trust, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrustWord {
    HostIds,
    AllCalls,
    SystemPaths,
}

impl Choice for TrustWord {
    const VALUES: &'static [(&'static str, &'static str, Self)] = &[
        ("host-ids", "Use the node's user ids, including root", Self::HostIds),
        ("all-calls", "All system calls", Self::AllCalls),
        ("system-paths", "All of /proc and /sys", Self::SystemPaths),
    ];
}

impl ContainerOptions {
    /// Writes directories in full that are said from where somebody stands; what to tell them of
    /// that.
    pub fn stand_in(&mut self, here: Option<&Path>) -> Result<Vec<String>, Complaint> {
        let mut notes = Vec::new();
        for mount in self.volume.iter_mut().chain(&mut self.mount) {
            let MountSpec::Bind { source, .. } = mount else { continue };
            if source.starts_with('/') {
                continue;
            }
            let full = here.map(|here| mounts::in_full(here, source));
            let Some(full) = full.as_deref().and_then(Path::to_str) else {
                return Err(Complaint::new("bad_spec", "invalid job")
                    .because(format!("--volume: {source} is a local directory"))
                    .hint("use a path on the node, such as /srv/data:/data"));
            };
            notes.push(format!("note: {source} refers to {full} on the node that runs the task"));
            *source = full.to_owned();
        }
        Ok(notes)
    }

    /// Whether anything is said that only a container has.
    pub fn says_anything(&self) -> bool {
        *self != Self::default()
    }

    /// What is said of an image alone, where there is none.
    pub fn check_without_image(&self) -> Result<(), Complaint> {
        let flag = match (self.pull, &self.platform) {
            (Some(_), _) => "--pull",
            (None, Some(_)) => "--platform",
            (None, None) => return Ok(()),
        };
        Err(Complaint::new("bad_spec", "this option needs an image")
            .because(format!("{flag}: --rootfs is a directory or a tar archive of the node"))
            .hint(format!("omit {flag}, or name an image in place of --rootfs")))
    }

    /// The image of that name, asked for as is said.
    pub fn image(&self, name: String) -> ImageSpec {
        let pull = match self.pull {
            None | Some(PullWord::Missing) => Pull::Missing,
            Some(PullWord::Always) => Pull::Always,
            Some(PullWord::Never) => Pull::Never,
        };
        ImageSpec { pull, platform: self.platform.clone(), ..ImageSpec::named(name) }
    }

    /// Refuses ports that cannot be published. Docker only warns if the network has no ports, and
    /// its user then waits at a port that is not there.
    pub fn check_ports(&self) -> Result<(), Complaint> {
        let chooses_too_many = |ports: &Ports| matches!(ports, Ports::Node(port) if port.host == 0 && usize::from(port.count) > PARTS_MAX);
        if self.publish.iter().any(chooses_too_many) {
            return Err(Complaint::new("bad_spec", "invalid job")
                .because(format!("--publish: the node chooses at most {PARTS_MAX} ports"))
                .hint("give the node's ports too, as in -p 8000-8999:8000-8999"));
        }
        let publishes = self.publish_all || !self.publish.is_empty();
        let why = match self.network_mode() {
            Some(mode) if mode != NetworkSpec::Bridge && self.network.len() > 1 => {
                return Err(Complaint::new("bad_spec", "invalid job")
                    .because("--network: host, none and container:JOB exclude other networks")
                    .hint("give only one of them"));
            }
            Some(NetworkSpec::Host) if publishes => {
                "--publish: with --network host the container already uses the node's ports"
            }
            Some(NetworkSpec::None) if publishes => {
                "--publish: with --network none the container is unreachable"
            }
            Some(NetworkSpec::Job(_)) if publishes => {
                "--publish: publish ports on the job that owns the shared network"
            }
            _ => return Ok(()),
        };
        let refused = Complaint::new("bad_spec", "invalid job").because(why);
        Err(refused.hint("omit -p, or omit --network to use the default bridge"))
    }

    /// Changes of a container what was said; `argv`, directory and user too, where there are any.
    pub fn change(
        self,
        spec: &mut ContainerSpec,
        image: Option<String>,
        argv: Vec<String>,
        (directory, user): (Option<String>, Option<String>),
    ) {
        match (&mut spec.root, &self.rootfs, image) {
            (root, Some(path), _) => *root = RootSpec::Path(path.clone()),
            (RootSpec::Image(old), None, name)
                if name.is_some() || self.pull.is_some() || self.platform.is_some() =>
            {
                // The same name may refer to another image by now.
                let new = self.image(name.unwrap_or_else(|| old.name.clone()));
                *old = ImageSpec { platform: new.platform.or(old.platform.take()), ..new };
            }
            (root, None, Some(name)) => *root = RootSpec::Image(self.image(name)),
            _ => {}
        }
        let has_networks = !self.network.is_empty();
        let network = self.network_mode().unwrap_or_else(|| spec.network.clone());
        for (mode, trust) in self.namespaces() {
            if mode == Some(NamespaceMode::Private) {
                spec.trust.remove(&trust);
            }
        }
        let new = self.spec(spec.root.clone(), argv, directory, user);
        spec.network = network;
        if has_networks {
            spec.networking.networks = new.networking.networks;
        }
        spec.networking.aliases.extend(new.networking.aliases);
        spec.networking.publish_not_ready |= new.networking.publish_not_ready;
        put(&mut spec.networking.ingress, new.networking.ingress, |it| (it.published, it.udp));
        put(&mut spec.networking.routes, new.networking.routes, |it| {
            (it.host.clone(), it.path.clone())
        });
        spec.entrypoint = new.entrypoint.or(spec.entrypoint.take());
        spec.argv = if new.argv.is_empty() { std::mem::take(&mut spec.argv) } else { new.argv };
        spec.directory = new.directory.or(spec.directory.take());
        spec.user = new.user.or(spec.user.take());
        spec.hostname = new.hostname.or(spec.hostname.take());
        spec.shm_bytes = new.shm_bytes.or(spec.shm_bytes);
        spec.read_only |= new.read_only;
        spec.init |= new.init;
        spec.own_clocks |= new.own_clocks;
        put(&mut spec.ports, new.ports, |port| {
            (port.host_ip, port.host, port.udp, (port.host == 0).then_some(port.container))
        });
        put(&mut spec.mounts, new.mounts, |mount| mount.target().to_owned());
        put(&mut spec.devices, new.devices, |it| {
            it.target.clone().unwrap_or_else(|| it.source.clone())
        });
        put(&mut spec.names.hosts, new.names.hosts, |host| host.name.clone());
        instead(&mut spec.names.servers, new.names.servers);
        instead(&mut spec.names.search, new.names.search);
        instead(&mut spec.names.options, new.names.options);
        spec.cap_drop.retain(|cap| !new.cap_add.contains(cap));
        spec.cap_add.retain(|cap| !new.cap_drop.contains(cap));
        spec.cap_add.extend(new.cap_add);
        spec.cap_drop.extend(new.cap_drop);
        spec.sysctls.extend(new.sysctls);
        spec.trust.extend(new.trust);
        spec.group_add.extend(new.group_add);
        spec.publish_all |= new.publish_all;
        spec.no_new_privileges = new.no_new_privileges.or(spec.no_new_privileges);
    }

    fn network_mode(&self) -> Option<NetworkSpec> {
        let mode = self.network.iter().find_map(|it| match it {
            NetworkChoice::Mode(mode) => Some(mode.clone()),
            NetworkChoice::Named(_) => None,
        });
        mode.or((!self.network.is_empty()).then_some(NetworkSpec::Bridge))
    }

    fn networking(&self) -> Networking {
        let named = self.network.iter().filter_map(|it| match it {
            NetworkChoice::Named(name) => Some(name.clone()),
            NetworkChoice::Mode(_) => None,
        });
        let mut networks: std::collections::BTreeSet<_> = named.collect();
        if networks.iter().all(|it| it == DEFAULT_NETWORK) {
            networks.clear();
        }
        Networking {
            networks,
            aliases: self.network_alias.iter().cloned().collect(),
            ingress: Ports::ingress(&self.publish),
            routes: self.route.clone(),
            publish_not_ready: self.publish_not_ready,
            ..Networking::default()
        }
    }

    fn namespaces(&self) -> [(Option<NamespaceMode>, Trust); 4] {
        [
            (self.pid, Trust::HostPid),
            (self.ipc, Trust::HostIpc),
            (self.uts, Trust::HostUts),
            (self.userns, Trust::HostIds),
        ]
    }

    /// The container over these files that runs this.
    pub fn spec(
        self,
        root: RootSpec,
        argv: Vec<String>,
        directory: Option<String>,
        user: Option<String>,
    ) -> ContainerSpec {
        let shared =
            self.namespaces().into_iter().filter(|(mode, _)| *mode == Some(NamespaceMode::Host));
        let shared =
            shared.map(|(_, trust)| trust).chain(self.privileged.then_some(Trust::Privileged));
        let (network, networking) = (self.network_mode().unwrap_or_default(), self.networking());
        let exposed = self.expose.iter().filter(|_| self.publish_all);
        let no_new_privileges = self.security_opt.iter().rev().find_map(|word| match word {
            SecurityWord::NoNewPrivileges(forbidden) => Some(*forbidden),
            SecurityWord::Usual | SecurityWord::Trusted(_) => None,
        });
        let trust = self.trust.into_iter().map(|word| match word {
            TrustWord::HostIds => Trust::HostIds,
            TrustWord::AllCalls => Trust::AllCalls,
            TrustWord::SystemPaths => Trust::SystemPaths,
        });
        let asked = self.security_opt.into_iter().filter_map(|word| match word {
            SecurityWord::Usual | SecurityWord::NoNewPrivileges(_) => None,
            SecurityWord::Trusted(trust) => Some(trust),
        });
        // An empty one is Docker's way to say that the image's is not wanted.
        let words =
            self.entrypoint.map(|word| if word.is_empty() { Vec::new() } else { vec![word] });
        let (entrypoint, argv) = match root {
            RootSpec::Image(_) => (words, argv),
            RootSpec::Path(_) => (None, words.into_iter().flatten().chain(argv).collect()),
        };
        ContainerSpec {
            entrypoint,
            directory,
            user,
            hostname: self.hostname,
            names: self.names.spec(),
            network,
            networking,
            ports: Ports::on_node(self.publish.iter().chain(exposed)),
            read_only: self.read_only,
            mounts: self.volume.into_iter().chain(self.mount).chain(self.tmpfs).collect(),
            devices: self.device,
            cap_add: self.cap_add.into_iter().collect(),
            cap_drop: self.cap_drop.into_iter().collect(),
            sysctls: self.sysctl.into_iter().collect::<BTreeMap<_, _>>(),
            init: self.init,
            own_clocks: self.own_clocks,
            shm_bytes: self.shm_size,
            trust: trust.chain(asked).chain(shared).collect(),
            group_add: self.group_add.into_iter().collect(),
            no_new_privileges,
            publish_all: self.publish_all,
            ..ContainerSpec::new(root, argv)
        }
    }
}

/// Puts new things over those of the same key, and behind those that stay.
fn put<T, K: PartialEq>(all: &mut Vec<T>, new: Vec<T>, key: impl Fn(&T) -> K) {
    all.retain(|old| !new.iter().any(|new| key(new) == key(old)));
    all.extend(new);
}

/// A list that means something as a whole.
fn instead<T>(all: &mut Vec<T>, new: Vec<T>) {
    if !new.is_empty() {
        *all = new;
    }
}

/// A path of the node.
pub fn absolute(text: &str) -> Result<String, String> {
    if text.starts_with('/') {
        return Ok(text.to_owned());
    }
    Err(format!("{text:?} must begin with /: it is a path on the node"))
}

/// A network by name, or one of Docker's modes.
pub fn network(text: &str) -> Result<NetworkChoice, String> {
    match (text, text.split_once(':')) {
        ("bridge", _) => Ok(NetworkChoice::Named(DEFAULT_NETWORK.to_owned())),
        ("host", _) => Ok(NetworkChoice::Mode(NetworkSpec::Host)),
        ("none", _) => Ok(NetworkChoice::Mode(NetworkSpec::None)),
        // Compose calls it a service.
        (_, Some(("container" | "service", job))) => {
            job_name(job).map(NetworkSpec::Job).map(NetworkChoice::Mode)
        }
        (_, Some(_)) => Err("use the name of a network, host, none or container:JOB".to_owned()),
        (name, None) => check_network(name).map(|()| NetworkChoice::Named(name.to_owned())),
    }
}

pub fn alias(text: &str) -> Result<String, String> {
    check_dns_name(text).map(|()| text.to_owned())
}

pub fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("use a value such as NAME=VALUE".to_owned()),
    }
}

pub fn device(text: &str) -> Result<DeviceSpec, String> {
    let mut parts = text.split(':').peekable();
    let source = absolute(parts.next().unwrap_or_default())?;
    let target = parts.next_if(|it| !matches!(*it, "r" | "rw" | "rwm")).map(target).transpose()?;
    let read_only = match (parts.next(), parts.next()) {
        (None | Some("rw" | "rwm"), None) => false,
        (Some("r"), None) => true,
        _ => return Err("only :r or :rw can follow the target".to_owned()),
    };
    Ok(DeviceSpec { source, target, read_only })
}

/// Validates the value of `--platform`.
pub fn parse_platform(text: &str) -> Result<String, &'static str> {
    let valid = architecture_of(text).map(|_| text.to_owned());
    valid.ok_or("expected a Linux platform such as linux/amd64, linux/arm64 or linux/arm/v7")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_read_as_docker_reads_them() {
        let serial = device("/dev/ttyUSB0:/dev/modem:r").expect("a device");
        assert!(serial.read_only && serial.target.as_deref() == Some("/dev/modem"));
        assert!(device("ttyUSB0").is_err() && device("/dev/a:/dev/b:x").is_err());
    }
}
