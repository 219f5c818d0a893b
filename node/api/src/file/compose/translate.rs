//! Turns a loaded project into jobs, and lists what must exist before they start.
//!
//! A service becomes the job `PROJECT-SERVICE`, with its own name as a network alias.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::PathBuf;

use gossip_core::container::{NetworkSpec, Trust};
use gossip_core::id::ContentHash;
use gossip_core::object::Kind;
use gossip_core::spec::{JobSpec, PROJECT_LABEL, Program};
use serde_json::Value;

use super::canonical::text;
use super::keys::Keys;
use super::mounts::LocalMount;
use super::service;
use super::{Project, Site, entries, invalid, items, networks, protection};
use crate::file::project::{
    Condition, Home, Hostnames, NETWORK_LABEL, Replace, ServiceRequest, UpRequest, VOLUME_LABEL,
    start_order,
};
use crate::file::resources::{NeededVolume, Prerequisites, ProfileNeeds};
use crate::file::storage::Parts;
use crate::file::{Files, REQUEST_BYTES_MAX};
use crate::network::CreateNetwork;
use crate::objects::{Base64, CreateObject, VALUE_BYTES_MAX, check_size, too_large};
use crate::types::Complaint;
use crate::volumes::replication::ReplicationRequest;

const JOB_NAME_MAX: usize = 63;
pub(super) const OBJECT_NAME_MAX: usize = 64;

/// A longer name ends in a hash of all of it.
pub(crate) fn shortened(name: &str, most: usize) -> String {
    if name.len() <= most {
        return name.to_owned();
    }
    format!("{name:.*}-{:.8}", most - 9, ContentHash::of(name.as_bytes()).to_string())
}

/// A project in Starling's terms.
#[derive(Debug, Default)]
pub struct Stack {
    pub networks: Vec<CreateNetwork>,
    pub volumes: Vec<NeededVolume>,
    /// The names of the volumes that are in the project volume instead, by their keys.
    pub replicated: BTreeMap<String, String>,
    /// `None` for an agent that knows no project volumes.
    pub copies: Option<u8>,
    pub objects: Vec<StackObject>,
    pub profiles: ProfileNeeds,
    /// Each comes after those that it depends on.
    pub jobs: Vec<StackJob>,
    /// The imported host names that its jobs have.
    pub hostnames: Hostnames,
    pub warnings: Vec<String>,
}

/// A secret or a config that the project defines.
#[derive(Debug)]
pub struct StackObject {
    pub kind: Kind,
    pub name: String,
    pub content: Content,
}

pub enum Content {
    File(PathBuf),
    Text(String),
    /// The value that the project has.
    Stored(Base64),
}

impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("<redacted>")
    }
}

#[derive(Debug)]
pub struct StackJob {
    pub service: String,
    pub spec: JobSpec,
    /// By service name.
    pub dependencies: BTreeMap<String, Condition>,
    pub build: Option<Build>,
    pub local: Vec<LocalMount>,
    pub parts: Parts,
    /// The targets of its mounts that opt out of the project volume.
    pub unreplicated: BTreeSet<String>,
    /// Whether it stays on one node.
    pub is_pinned: bool,
}

impl StackJob {
    /// Gives the service this host name, unless it has one or needs one for each replica. Returns
    /// whether it did.
    pub fn keep_hostname(&mut self, name: &str) -> bool {
        let is_single = !self.spec.global && self.spec.groups.iter().all(|group| group.count <= 1);
        let task = self.spec.groups.first().and_then(|group| group.tasks.first());
        let Some(container) = task.and_then(|task| task.run.container()) else { return false };
        let has_name = container.hostname.is_some()
            || container.has_trust(Trust::HostUts)
            || matches!(container.network, NetworkSpec::Host);
        if is_single && !has_name {
            self.set_hostname(Some(name));
        }
        is_single && !has_name
    }

    pub fn set_hostname(&mut self, name: Option<&str>) {
        if let Some(task) = self.spec.tasks_mut().next()
            && let Program::Container(container) = &mut task.run
        {
            container.hostname = name.map(str::to_owned);
        }
    }
}

/// An image to build from a Dockerfile.
#[derive(Clone, Debug, Default)]
pub struct Build {
    pub context: PathBuf,
    pub dockerfile: PathBuf,
    /// The Dockerfile's text, instead of its path.
    pub inline: Option<String>,
    /// Never empty.
    pub tags: Vec<String>,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    pub target: Option<String>,
    pub platform: Option<String>,
    /// The values of `--secret`.
    pub secrets: Vec<String>,
    /// More entries of `/etc/hosts`, each as `NAME:ADDRESS`.
    pub hosts: Vec<String>,
    pub no_cache: bool,
    pub pull: bool,
    /// Whether an image of this name does not make the build unnecessary.
    pub always: bool,
}

impl Project {
    /// The name of a service's job.
    pub fn job_name(&self, service: &str) -> String {
        shortened(&format!("{}-{service}", self.name).replace('.', "-"), JOB_NAME_MAX)
    }

    /// The cluster's name for a network, volume, secret or config of the project.
    pub(super) fn resource_name(&self, kind: &str, key: &str) -> String {
        shortened(
            self.document.value[kind][key]["name"].as_str().unwrap_or_default(),
            OBJECT_NAME_MAX,
        )
    }

    pub(super) fn volume_options(&self, key: &str) -> BTreeMap<String, String> {
        let given = entries(&self.document.value["volumes"][key]["driver_opts"]);
        let mut all: BTreeMap<_, _> =
            given.filter_map(|(name, value)| Some((name.clone(), text(value).ok()?))).collect();
        if all.contains_key("copies") {
            return BTreeMap::new();
        }
        let is_share = all
            .get("type")
            .is_some_and(|kind| gossip_core::container::ShareKind::named(kind).is_some());
        if let Some(device) = all.get_mut("device").filter(|device| !device.is_empty() && !is_share)
        {
            *device = super::resolve(&self.directory, device).to_string_lossy().into_owned();
        }
        all
    }

    /// The job of a service, and its warnings.
    fn service(
        &self,
        name: &str,
        value: &Value,
        site: &Site<'_>,
    ) -> Result<(StackJob, Vec<String>), Complaint> {
        let mut keys = Keys::new(self, format!("services.{name}"), value);
        Ok((service::job(&mut keys, name, site)?, keys.finish()?))
    }

    pub fn translate(&self, site: &Site<'_>) -> Result<Stack, Complaint> {
        let profiles =
            ProfileNeeds { namespace: site.namespace.to_owned(), ..self.profile_needs.clone() };
        let mut stack = Stack { profiles, copies: Some(site.copies), ..Stack::default() };
        self.resources(site, &mut stack)?;
        let mut left = BTreeMap::new();
        for (name, value) in self.services() {
            let (mut job, warnings) = self.service(name, value, site)?;
            if let Some(hostname) = site.hostnames.get(name)
                && job.keep_hostname(hostname)
            {
                stack.hostnames.insert(name.clone(), hostname.clone());
            }
            left.insert(name, job);
            stack.warnings.extend(warnings);
        }
        let order = start_order(&self.dependencies())
            .map_err(|why| invalid(self.document.locate("services", &why)))?;
        stack.jobs.extend(order.iter().flatten().filter_map(|name| left.remove(name)));
        stack.pin_network_owners();
        stack.group_volumes();
        Ok(stack)
    }

    fn resources(&self, site: &Site<'_>, stack: &mut Stack) -> Result<(), Complaint> {
        for kind in super::RESOURCES {
            for (key, value) in entries(&self.document.value[kind]) {
                let mut keys = Keys::new(self, format!("{kind}.{key}"), value);
                keys.take("name");
                let (name, is_external) =
                    (self.resource_name(kind, key), keys.take("external") == true);
                let mut labels = keys.texts("labels");
                // These are the defaults of Docker and Swarm. The overlay is always encrypted.
                keys.take_if("driver", |it| {
                    ["local", "bridge", "overlay"].iter().any(|driver| it == driver)
                });
                keys.take_if("driver_opts", |it| entries(it).all(|(key, _)| key == "encrypted"));
                keys.take("attachable");
                match kind {
                    "volumes" if !keys.take("driver").is_null() => {
                        return Err(keys.fail("driver", "volume drivers are not supported; mount the storage on the nodes and bind it"));
                    }
                    "volumes"
                        if !keys.take("driver_opts").is_null()
                            && !self.volume_options(key).is_empty() =>
                    {
                        crate::file::volume_options::mount(
                            &self.volume_options(key),
                            "/data",
                            false,
                        )
                        .map_err(|why| keys.fail("driver_opts", &why))?;
                    }
                    "volumes" if self.replicates(site, key) => {
                        labels.clear();
                        stack.replicated.insert(key.clone(), name);
                    }
                    "volumes" => {
                        labels.extend([
                            (PROJECT_LABEL.to_owned(), self.name.clone()),
                            (VOLUME_LABEL.to_owned(), key.clone()),
                        ]);
                        let table = [keys.take("x-starling"), value["driver_opts"].clone()]
                            .into_iter()
                            .find(|table| entries(table).any(|(key, _)| key != "encrypted"));
                        let replication = table
                            .as_ref()
                            .map(ReplicationRequest::from_table)
                            .transpose()
                            .map_err(|bad| keys.fail("x-starling", &bad.why.join("; ")))?;
                        if is_external && replication.is_some_and(|own| own.copies != Some(1)) {
                            return Err(keys.fail(
                                "x-starling",
                                "change an external volume with `starling volume update`",
                            ));
                        }
                        let replication = match is_external {
                            true => {
                                self.external_copies(site, key).filter(|_| replication.is_none())
                            }
                            false => replication,
                        };
                        stack.volumes.push(NeededVolume {
                            replication,
                            name: format!("{}/{name}", site.namespace),
                            external: is_external,
                            beside: None,
                            labels: std::mem::take(&mut labels),
                        });
                    }
                    _ if is_external => {}
                    "networks" => {
                        protection::check_network(&keys)?;
                        labels.insert(PROJECT_LABEL.to_owned(), self.name.clone());
                        labels.insert(NETWORK_LABEL.to_owned(), key.clone());
                        let (name, internal) =
                            (format!("{}/{name}", site.namespace), keys.take("internal") == true);
                        stack.networks.push(CreateNetwork {
                            name,
                            internal,
                            lan: networks::lan(&mut keys)?,
                            subnets: networks::subnets(&mut keys)?,
                            labels: std::mem::take(&mut labels),
                        });
                    }
                    _ => {
                        if let Some(key) = ["template_driver", "driver"]
                            .into_iter()
                            .find(|key| keys.text(key).is_some())
                        {
                            let next = "put the final value in `file` or `environment`";
                            return Err(protection::unsupported::refusal(&keys, key, next));
                        }
                        let variable = keys.text("environment");
                        let value = variable.as_ref().and_then(|name| self.variables.get(name));
                        let text = keys.text("content").or(value.cloned()).map(Content::Text);
                        let file = keys.text("file").map(|it| Content::File(it.into()));
                        let stored = site.stored.filter(|_| text.is_none() || file.is_some());
                        let stored = stored.and_then(|own| self.stored_value(own, (kind, key)));
                        if let (Some(name), None, None) = (&variable, value, &stored) {
                            return Err(keys.fail("environment", &format!("{name} is not set")));
                        }
                        let content = stored.map(Content::Stored).or(file).or(text);
                        let content = content.ok_or_else(|| {
                            keys.fail("file", "it needs a file, environment, content or external")
                        })?;
                        let kind = if kind == "secrets" { Kind::Secret } else { Kind::Config };
                        stack.objects.push(StackObject {
                            kind,
                            name: format!("{}/{name}", site.namespace),
                            content,
                        });
                    }
                }
                if !labels.is_empty() {
                    keys.warn("labels", "only networks, volumes and services keep labels");
                }
                stack.warnings.extend(keys.finish()?);
            }
        }
        Ok(())
    }

    pub(super) fn build(&self, keys: &mut Keys<'_>, image: &str) -> Build {
        let context = PathBuf::from(keys.text("build.context").unwrap_or_default());
        let tags = items(&keys.take("build.tags"))
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect::<Vec<_>>();
        let secret = |it: &Value| {
            let (source, defined) = (it["source"].as_str()?, &self.document.value["secrets"]);
            let from = |key: &str, option| {
                defined[source][key].as_str().map(|it| format!("{option}={it}"))
            };
            Some(format!(
                "id={},{}",
                it["target"].as_str().unwrap_or(source),
                from("file", "src").or(from("environment", "env"))?
            ))
        };
        Build {
            dockerfile: context.join(keys.text("build.dockerfile").unwrap_or_default()),
            inline: keys.text("build.dockerfile_inline"),
            tags: [vec![image.to_owned()], tags].concat(),
            args: keys.texts("build.args"),
            labels: keys.texts("build.labels"),
            target: keys.text("build.target"),
            platform: None,
            secrets: items(&keys.take("build.secrets")).filter_map(secret).collect(),
            hosts: items(&keys.take("build.extra_hosts"))
                .filter_map(Value::as_str)
                .map(|it| it.replacen('=', ":", 1))
                .collect(),
            no_cache: keys.take("build.no_cache") == true,
            pull: keys.take("build.pull") == true,
            always: false,
            context,
        }
    }
}

impl Stack {
    /// `read` returns the content of a secret's or config's file.
    pub fn prerequisites(&self, read: Files<'_>) -> Result<Prerequisites, Complaint> {
        let mut all = Prerequisites {
            networks: self.networks.clone(),
            volumes: self.volumes.clone(),
            ..Prerequisites::default()
        };
        let mut encoded_bytes = 0;
        for StackObject { kind, name, content } in &self.objects {
            let value = match content {
                Content::Text(text) => text.clone().into_bytes(),
                Content::Stored(value) => {
                    data_encoding::BASE64.decode(value.0.as_bytes()).map_err(invalid)?
                }
                Content::File(path) => {
                    read(path, VALUE_BYTES_MAX).map_err(|error| match error.kind() {
                        ErrorKind::FileTooLarge => {
                            too_large().because(format!("{name}: {}", path.display()))
                        }
                        _ => invalid(format!("{name}: cannot read {}: {error}", path.display())),
                    })?
                }
            };
            check_size(&value).map_err(|it| it.because(name))?;
            let data = Base64::of(&value);
            encoded_bytes += data.0.len();
            if encoded_bytes > REQUEST_BYTES_MAX {
                return Err(Complaint::new("too_large", "the project's secrets and configs exceed 12 MiB")
                    .hint("create some with `starling secret create` or `starling config create`, and mark them `external`"));
            }
            let list = if *kind == Kind::Secret { &mut all.secrets } else { &mut all.configs };
            list.push(CreateObject { name: name.clone(), data });
        }
        Ok(all)
    }

    pub fn parts(&self) -> Parts {
        self.jobs.iter().flat_map(|job| job.parts.clone()).collect()
    }

    /// The request that starts all of its jobs, and replaces those that have changed.
    pub fn into_request(self, home: Home, prerequisites: Prerequisites) -> UpRequest {
        let request = |job: StackJob| {
            (
                job.service,
                ServiceRequest {
                    spec: job.spec,
                    dependencies: job.dependencies,
                    replace: Replace::Changed,
                    until: Condition::Started,
                    unreplicated: job.unreplicated,
                },
            )
        };
        let parts = self.parts();
        let mut hostnames = self.hostnames;
        hostnames.retain(|service, _| self.jobs.iter().any(|job| job.service == *service));
        let services = self.jobs.into_iter().map(request).collect();
        UpRequest {
            hostnames,
            services,
            prerequisites,
            profiles: self.profiles,
            copies: self.copies,
            parts,
            ..UpRequest::new(home)
        }
    }
}
