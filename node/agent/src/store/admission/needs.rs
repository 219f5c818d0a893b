//! What a job needs beyond its own sandbox. Pure.
//!
//! Invariant: no pattern here has `..` or a catch-all arm, so a new option does not compile until it
//! has a rule. `_` marks a field that affects only the job itself, or that its quota covers.

use gossip_core::container::{
    ApiAccess, ContainerSpec, DEFAULT_NETWORK, ImageSpec, IngressPort, MountOptions, MountSpec,
    NetworkSpec, Networking, PortSpec, Provided, ProvidedMount, RootSpec, Route, Share, Tls,
};
use gossip_core::id::JobId;
use gossip_core::limits::TaskLimits;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::pod::PodTask;
use gossip_core::pool;
use gossip_core::resource_set::Ports;
use gossip_core::spec::{GroupSpec, JobSpec, OPTIONS, PINS, Program, TaskSpec};
use gossip_core::volume::mount_name;
use runtime::image::Reference;
use serde::{Deserialize, Serialize};
use starling_api::frameworks::document::{Content, Document};
use starling_api::frameworks::kubernetes::Resource;
use starling_api::frameworks::kubernetes::pod::resource_of;

/// The host files that any job may mount read-only.
const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// Each port of a range is reviewed by itself.
const PORTS_MAX: usize = 1024;

/// A port of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Port {
    pub(crate) number: u16,
    pub(crate) udp: bool,
}

impl From<&IngressPort> for Port {
    fn from(port: &IngressPort) -> Self {
        Self { number: port.published, udp: port.udp }
    }
}

impl std::fmt::Display for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "port {}/{}", self.number, if self.udp { "udp" } else { "tcp" })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// Access to the host, with the reason.
    Admin(String),
    /// A network share. Only admins may mount one, unless it is a PersistentVolume of the namespace.
    Share {
        share: Share,
        writes: bool,
    },
    /// A Docker socket with the rights of a deployer, which outlives any token.
    DeployerSocket,
    /// The token of a service account of its namespace.
    Account(String),
    Process {
        user: Option<String>,
    },
    HostNetwork,
    UnlimitedMemory,
    /// `None` if its name is not that of a repository.
    Image(Option<Reference>),
    /// Shipped files that are found by name. They could be a layer of any image.
    UnpinnedFiles,
    Port(Port),
    /// That port is open on every node.
    Ingress(Port),
    /// A port of an offer, which is free on that node.
    OfferedPort(Port),
    /// Ports that a node chooses or has offered. Other nodes give the same numbers to others.
    NodePorts(Vec<(u16, u16)>),
    Route {
        host: String,
        path: String,
        tls: bool,
        /// False if another ingress controller serves it.
        is_proxied: bool,
    },
    Network(ObjectName),
    /// A secret or config, or a document.
    Object(ObjectName),
    Volume(ObjectName),
    /// The writable layers and anonymous volumes of the jobs of this origin.
    Storage(JobId),
    /// Its namespace and name, by which others join its network namespace.
    Name(String, String),
    Joins(String, String),
    /// A Service leads to the jobs of this origin.
    Selects(JobId),
    /// An Ingress leads to this Service, or a job is behind it.
    Service(ObjectName),
}

pub(super) fn object_name(resource: Resource, namespace: &str, name: &str) -> ObjectName {
    ObjectName::new(Kind::Kubernetes, namespace, &format!("{}/{name}", resource.names().plural))
}

impl Need {
    pub(crate) fn ingress(number: u16, udp: bool) -> [Self; 2] {
        [Self::Port(Port { number, udp }), Self::Ingress(Port { number, udp })]
    }

    pub(crate) fn route(
        Route { host, path, tls, port: _, is_exact: _ }: &Route,
        is_proxied: bool,
    ) -> Self {
        Self::Route {
            host: host.to_lowercase(),
            path: path.trim_end_matches('/').to_owned(),
            tls: tls.is_some(),
            is_proxied,
        }
    }

    /// Also the storage that an anonymous volume is part of.
    pub(crate) fn volume(namespace: &str, name: &str) -> impl Iterator<Item = Self> + use<> {
        let name = mount_name(name);
        let origin =
            name.get(..32).filter(|_| name.len() == 64).and_then(|digits| digits.parse().ok());
        origin.map(Self::Storage).into_iter().chain([Self::Volume(ObjectName::new(
            Kind::Volume,
            namespace,
            &name,
        ))])
    }
}

struct Needs<'a> {
    namespace: &'a str,
    all: Vec<Need>,
}

pub(super) fn of_job(spec: &JobSpec) -> Vec<Need> {
    let JobSpec {
        name,
        namespace,
        groups,
        quota,
        resumes,
        // The scheduler limits the preemption of a confined job.
        priority: _,
        confined: _,
        // The accepting node sets these.
        owner: _,
        witnesses: _,
        run_of: _,
        version: _,
        kind: _,
        labels: _,
        remove: _,
        on_loss: _,
        heal: _,
        reruns: _,
        reschedules: _,
        schedule: _,
        after: _,
        global: _,
        update: _,
        gang: _,
        max_concurrent: _,
        abandons_volumes: _,
        heals: _,
        replaces_runs: _,
        start_deadline_s: _,
        unknown: _,
    } = spec;
    let mut needs = Needs { namespace, all: vec![Need::Name(namespace.clone(), name.clone())] };
    needs.admin_if(quota.is_some(), "it sets a quota");
    needs.all.extend(resumes.map(Need::Storage));
    for GroupSpec {
        tasks,
        name: _,
        count: _,
        constraints: _,
        spread: _,
        max_per_node: _,
        near: _,
        avoid: _,
        packs: _,
        rebalances: _,
        order: _,
        prefers: _,
        source_node: _,
        // It applies only to bind mounts.
        sources_to_create: _,
        sources_without_data: _,
        // Only admins may use the host paths that need a grant.
        host_grant: _,
        unknown: _,
    } in groups
    {
        tasks.iter().for_each(|task| needs.task(task));
    }
    needs.all
}

/// What a document takes by itself, without a job.
pub(super) fn of_document(document: &Document) -> Vec<Need> {
    let mut needs = Needs { namespace: &document.namespace, all: Vec::new() };
    match &document.content {
        Content::Endpoint(service) => {
            for port in service.ports(None) {
                needs.all.extend(
                    port.published.iter().flat_map(|number| Need::ingress(*number, port.udp)),
                );
            }
        }
        Content::Routes { rules, created: _ } => {
            for rule in rules {
                needs.route(&rule.route, rule.is_proxied);
                needs.all.push(Need::Service(object_name(
                    Resource::Service,
                    &document.namespace,
                    &rule.service,
                )));
            }
        }
        Content::Attachment(attachment) => {
            attachment.networking.iter().for_each(|own| needs.networks(own))
        }
        Content::Container(_) | Content::Policy(_) | Content::Project(_) | Content::Other => {}
    }
    needs.all
}

impl Needs<'_> {
    fn admin_if(&mut self, condition: bool, why: &str) {
        self.all.extend(condition.then(|| Need::Admin(why.to_owned())));
    }

    fn node_ports(&mut self, ports: &Ports) {
        self.all.push(Need::NodePorts(ports.ranges().to_vec()));
    }

    fn task(&mut self, task: &TaskSpec) {
        let TaskSpec {
            run,
            limits,
            oom_score_adj,
            object_refs,
            amounts,
            framework,
            pod,
            unknown,
            name: _,
            env: _,
            resources: _,
            gpus: _,
            time_limit_ms: _,
            ulimits: _,
            streams: _,
            stop_signal: _,
            backup_command: _,
            // They run as `exec` does, within its container's user namespace and capabilities.
            hooks: _,
            stop_grace_ms: _,
            restart: _,
            health: _,
            readiness: _,
            log: _,
            discards_output: _,
            attached: _,
            has_image_volumes: _,
            // `fixed_app_ports`, `downloads` and `mounts` cover these.
            marathon: _,
            sandbox: _,
        } = task;
        self.all.extend(
            task.fixed_app_ports()
                .map(|port| Need::Port(Port { number: port.host, udp: port.udp })),
        );
        // A plain process copies the files of its node.
        if task.downloads().iter().any(|download| download.is_local()) {
            self.all.push(Need::Process { user: None });
        }
        let TaskLimits {
            memory_bytes,
            swap_bytes,
            cpu_milli: _,
            pids: _,
            memory_reservation: _,
            memory_high: _,
            cpuset_cpus: _,
            io_weight: _,
            io: _,
            cpu_shares: _,
        } = limits;
        self.admin_if(
            oom_score_adj.is_some_and(|score| score < 0),
            "it is exempt from the out-of-memory killer",
        );
        self.admin_if(unknown.contains_key(OPTIONS), "it has options in their stored form");
        self.admin_if(unknown.contains_key(PINS), "it overrides the content of its image");
        self.all.extend(object_refs.iter().map(|used| Need::Object(used.object(self.namespace))));
        pod.iter().for_each(|pod| self.pod(pod));
        if let Some(framework) = framework {
            self.node_ports(&framework.resources.total().ports);
        }
        if amounts.contains_key(&pool::ports().0) {
            self.node_ports(&pool::ports().1.ports());
        }
        if task.host().is_some() {
            // It has no process of its own, and its executor is admitted with it.
            return;
        }
        self.all.extend(
            (memory_bytes.is_none() || *swap_bytes == Some(u64::MAX))
                .then_some(Need::UnlimitedMemory),
        );
        match run {
            Program::Process { user, files, argv: _, directory: _ } => {
                self.all.push(Need::Process { user: user.clone() });
                files.iter().for_each(|files| self.files(files));
                task.mounts().iter().for_each(|mount| self.mount(mount));
            }
            Program::Container(container) => self.container(container, framework.is_some()),
        }
    }

    fn pod(&mut self, pod: &PodTask) {
        let PodTask {
            account,
            // `sources` covers these.
            variables: _,
            files: _,
            // These apply within its own volumes and network.
            sub_paths: _,
            fs_group: _,
            startup: _,
            liveness: _,
            readiness: _,
            post_start: _,
            pre_stop: _,
            role: _,
            has_sandbox: _,
            expands_command: _,
            refuses_root: _,
            affinity: _,
            overlaps: _,
            full_name: _,
        } = pod;
        self.all.extend(account.clone().map(Need::Account));
        self.all.extend(pod.sources().map(|source| {
            Need::Object(object_name(resource_of(source), self.namespace, &source.name))
        }));
    }

    fn container(&mut self, container: &ContainerSpec, has_offer: bool) {
        let ContainerSpec {
            root,
            network,
            ports,
            mounts,
            devices,
            networking,
            provided,
            live_paths,
            tmpfs_volumes,
            project_volume,
            cap_add,
            // `needs_trust` covers this.
            trust: _,
            // The memory limits of its replica cap these.
            memory_scratch: _,
            // Its ports are in `ports` by the time of the commit.
            publish_all: _,
            // These apply within its own user namespace.
            user: _,
            cap_drop: _,
            sysctls: _,
            group_add: _,
            no_new_privileges: _,
            argv: _,
            entrypoint: _,
            directory: _,
            hostname: _,
            names: _,
            read_only: _,
            init: _,
            own_clocks: _,
            shm_bytes: _,
            replica_env: _,
            runs_first: _,
            held: _,
        } = container;
        self.all.extend(container.needs_trust().map(Need::Admin));
        let may_remount = cap_add.iter().any(|name| {
            matches!(name.to_ascii_uppercase().trim_start_matches("CAP_"), "ALL" | "SYS_ADMIN")
        });
        self.admin_if(
            may_remount && mounts.iter().any(|mount| matches!(mount, MountSpec::Bind { .. })),
            "it mounts a path of its host and has CAP_SYS_ADMIN",
        );
        self.admin_if(!devices.is_empty(), "it uses a device of its host");
        self.admin_if(live_paths.is_some(), "it mounts a path of its host");
        self.admin_if(!tmpfs_volumes.is_empty(), "it keeps a volume in its host's memory");
        match root {
            RootSpec::Path(_) => self.admin_if(true, "its root file system is a path of its host"),
            // Pinning verifies the ids against the name, and protects tags.
            RootSpec::Image(ImageSpec {
                name,
                id: _,
                pins: _,
                pull: _,
                bytes: _,
                layers: _,
                platform: _,
            }) => {
                let is_id =
                    name.trim_start_matches("sha256:").bytes().all(|byte| byte.is_ascii_hexdigit());
                self.all.push(Need::Image(name.parse().ok().filter(|_| !is_id)));
            }
        }
        match network {
            NetworkSpec::Host => self.all.push(Need::HostNetwork),
            NetworkSpec::Job(name) => {
                self.all.push(Need::Joins(self.namespace.to_owned(), name.clone()))
            }
            NetworkSpec::Bridge | NetworkSpec::None => {}
        }
        let count: usize = container.published_ports().map(|port| usize::from(port.count)).sum();
        self.admin_if(count > PORTS_MAX, &format!("it publishes more than {PORTS_MAX} ports"));
        let singles = ports.iter().flat_map(PortSpec::singles).take(PORTS_MAX);
        for PortSpec { host, udp, host_ip: _, container: _, count: _ } in singles {
            if host == 0 {
                self.node_ports(&pool::ports().1.ports());
            } else if has_offer {
                self.all.push(Need::OfferedPort(Port { number: host, udp }));
            } else {
                self.all.push(Need::Port(Port { number: host, udp }));
            }
        }
        self.all.extend(
            project_volume.iter().flat_map(|volume| Need::volume(self.namespace, &volume.name)),
        );
        mounts.iter().for_each(|mount| self.mount(mount));
        for ProvidedMount { source, target: _, read_only: _ } in provided {
            match source {
                Provided::DockerApi(ApiAccess::Deployer) => self.all.push(Need::DeployerSocket),
                Provided::DockerApi(ApiAccess::Admin) => {
                    self.admin_if(true, "its Docker socket may change the cluster")
                }
                Provided::Files(files) => self.files(files),
                Provided::DockerApi(ApiAccess::Viewer) | Provided::Scratch(_) => {}
            }
        }
        let Networking {
            ingress,
            routes,
            networks: _,
            aliases: _,
            links: _,
            publish_not_ready: _,
            alias_networks: _,
            addresses: _,
            macs: _,
            lans: _,
        } = networking;
        self.networks(networking);
        for port in ingress.iter().flat_map(|range| PortSpec::from(range).singles()).take(PORTS_MAX)
        {
            self.all.extend(Need::ingress(port.host, port.udp));
        }
        routes.iter().for_each(|route| self.route(route, true));
    }

    fn mount(&mut self, mount: &MountSpec) {
        let MountOptions { must_exist: _, propagate: _, no_copy: _, no_exec: _, uid: _, gid: _ } =
            mount.options();
        match mount {
            MountSpec::Bind { source, target: _, read_only, options: _ } => {
                let is_time_zone = *read_only && TIME_ZONE_FILES.contains(&source.as_str());
                self.admin_if(!is_time_zone, "it mounts a path of its host")
            }
            MountSpec::Volume { name, target: _, read_only: _, options: _ } => {
                self.all.extend(Need::volume(self.namespace, name).filter(|_| !name.is_empty()))
            }
            MountSpec::Share { share, target: _, read_only, options: _ } => {
                self.all.push(Need::Share { share: share.clone(), writes: !read_only })
            }
            MountSpec::Tmpfs { target: _, bytes: _, mode: _, options: _ } => {}
        }
    }

    fn files(&mut self, files: &ImageSpec) {
        self.all.extend(files.id.is_none().then_some(Need::UnpinnedFiles));
    }

    /// Every job may join the default network of its own namespace.
    fn networks(&mut self, networking: &Networking) {
        self.admin_if(
            !networking.addresses.is_empty(),
            "it has a fixed address, which could hide another host",
        );
        self.admin_if(!networking.lans.is_empty(), "it is on the LAN of its host");
        let mut all = networking.networks_in(self.namespace);
        all.retain(|network| {
            network.namespace != self.namespace || network.name != DEFAULT_NETWORK
        });
        self.all.extend(all.into_iter().map(Need::Network));
    }

    fn route(&mut self, route: &Route, is_proxied: bool) {
        self.all.push(Need::route(route, is_proxied));
        match &route.tls {
            Some(Tls::Secret(name)) => {
                self.all.push(Need::Object(ObjectName::new(Kind::Secret, self.namespace, name)))
            }
            Some(Tls::Acme | Tls::Cluster) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_read_only_time_zone_mounts_need_no_admin() {
        for (source, read_only, needs_admin) in [
            ("/etc/localtime", true, false),
            ("/etc/timezone", true, false),
            ("/etc/localtime", false, true),
            ("/etc/timezone/../shadow", true, true),
            ("/etc/ssl/certs", true, true),
        ] {
            let root = RootSpec::Image(ImageSpec::named("app:1".to_owned()));
            let mut container = ContainerSpec::new(root, Vec::new());
            container.mounts.push(MountSpec::Bind {
                source: source.into(),
                target: "/etc/localtime".into(),
                read_only,
                options: MountOptions::default(),
            });
            let mut needs = Needs { namespace: "shop", all: Vec::new() };
            needs.container(&container, false);
            let found = needs.all.iter().any(|need| matches!(need, Need::Admin(_)));
            assert_eq!(found, needs_admin, "{source}, read-only: {read_only}");

            // This capability could make the mount writable.
            container.cap_add.insert("cap_sys_admin".to_owned());
            needs.container(&container, false);
            assert!(needs.all.iter().any(|need| matches!(need, Need::Admin(_))), "{source}");
        }
    }
}
