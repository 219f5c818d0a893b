//! Turns a loaded project into jobs, and lists what must exist before they start.
//!
//! A service becomes the job `PROJECT-SERVICE`, with its own name as a network alias.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use gossip_core::object::Kind;
use gossip_core::spec::{JobKind, JobSpec};
use serde_json::Value;

use super::mounts::LocalMount;
use super::service::{self, Keys};
use super::{Project, entries, invalid, items};
use crate::file::resources::{NeededVolume, Prerequisites, ProfileNeeds};
use crate::job::Check;
use crate::network::CreateNetwork;
use crate::objects::{Base64, CreateObject, check_size};
use crate::types::Complaint;

pub use gossip_core::spec::PROJECT_LABEL;
pub const SERVICE_LABEL: &str = "com.docker.compose.service";

/// Where and by whom a project is brought up.
pub struct Site<'a> {
    pub namespace: &'a str,
    /// The id of the node that the request goes to.
    pub node: &'a str,
    /// Whether a container on that node can write to this path of the caller.
    pub can_bind: &'a dyn Fn(&Path) -> bool,
    /// Whether this path of the caller is a regular file.
    pub is_file: &'a dyn Fn(&Path) -> bool,
    /// The present spec of the job with this name.
    pub deployed: &'a dyn Fn(&str) -> Option<JobSpec>,
    /// The names of the volumes that exist in the namespace.
    pub volumes: &'a BTreeSet<String>,
    pub check: Check,
}

impl std::fmt::Debug for Site<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Site").field("node", &self.node).finish_non_exhaustive()
    }
}

/// A project in Starling's terms.
#[derive(Debug, Default)]
pub struct Stack {
    pub networks: Vec<CreateNetwork>,
    pub volumes: Vec<NeededVolume>,
    pub objects: Vec<StackObject>,
    pub profiles: ProfileNeeds,
    /// Each comes after those that it depends on.
    pub jobs: Vec<StackJob>,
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
    /// Whether it must run on the node that the request goes to.
    pub is_pinned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Started,
    Healthy,
    Completed,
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
        format!("{}-{service}", self.name).replace('.', "-")
    }

    /// The cluster's name for a network, volume, secret or config of the project.
    pub(super) fn resource_name(&self, kind: &str, key: &str) -> &str {
        self.document.value[kind][key]["name"].as_str().unwrap_or_default()
    }

    pub fn translate(&self, site: &Site<'_>) -> Result<Stack, Complaint> {
        let profiles =
            ProfileNeeds { namespace: site.namespace.to_owned(), ..self.profile_needs.clone() };
        let mut stack = Stack { profiles, ..Stack::default() };
        self.resources(site, &mut stack)?;
        let mut left = Vec::new();
        for (name, value) in self.services() {
            let mut keys = Keys::new(self, format!("services.{name}"), value);
            left.push(service::job(&mut keys, name, site)?);
            stack.warnings.extend(keys.finish()?);
        }
        while !left.is_empty() {
            let waiting: BTreeSet<_> = left.iter().map(|it| it.service.clone()).collect();
            stack.jobs.extend(
                left.extract_if(.., |it| !it.dependencies.keys().any(|it| waiting.contains(it))),
            );
            if left.len() == waiting.len() {
                let why = format!(
                    "the dependencies of {} form a cycle",
                    Vec::from_iter(waiting).join(", ")
                );
                return Err(invalid(self.document.locate("services", &why)));
            }
        }
        stack.group_volumes();
        Ok(stack)
    }

    fn resources(&self, site: &Site<'_>, stack: &mut Stack) -> Result<(), Complaint> {
        for kind in super::RESOURCES {
            for (key, value) in entries(&self.document.value[kind]) {
                let mut keys = Keys::new(self, format!("{kind}.{key}"), value);
                let (name, is_external) =
                    (keys.text("name").unwrap_or_default(), keys.take("external") == true);
                let mut labels = keys.texts("labels");
                // These are the defaults of Docker and Swarm. The overlay is always encrypted.
                keys.take_if("driver", |it| {
                    ["local", "bridge", "overlay"].iter().any(|driver| it == driver)
                });
                keys.take_if("driver_opts", |it| entries(it).all(|(key, _)| key == "encrypted"));
                keys.take("attachable");
                match kind {
                    "volumes"
                        if !keys.take("driver").is_null()
                            || !keys.take("driver_opts").is_null() =>
                    {
                        return Err(keys.fail(
                            "driver",
                            "volume drivers and their options are not \
                            supported; mount the storage on the nodes and bind it",
                        ));
                    }
                    "volumes" => stack.volumes.push(NeededVolume {
                        name: format!("{}/{name}", site.namespace),
                        external: is_external,
                        beside: None,
                    }),
                    _ if is_external => {}
                    "networks" => {
                        labels.insert(PROJECT_LABEL.to_owned(), self.name.clone());
                        let (name, internal) =
                            (format!("{}/{name}", site.namespace), keys.take("internal") == true);
                        stack.networks.push(CreateNetwork {
                            name,
                            internal,
                            labels: std::mem::take(&mut labels),
                        });
                    }
                    _ => {
                        let variable = keys
                            .text("environment")
                            .map(|it| self.variables.get(&it).cloned().ok_or(it));
                        let variable = variable
                            .transpose()
                            .map_err(|it| keys.fail("environment", &format!("{it} is not set")))?;
                        let text = keys.text("content").or(variable).map(Content::Text);
                        let content = keys.text("file").map(|it| Content::File(it.into())).or(text);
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
                    keys.warn("labels", "only networks and services keep labels");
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

fn volumes_of(job: &StackJob) -> BTreeSet<String> {
    job.spec.groups.iter().flat_map(|it| it.volumes()).map(|(name, _)| name.to_owned()).collect()
}

impl Stack {
    /// Volumes that are connected through the services that share them must be on one node. With a
    /// single volume the scheduler sees to that, unless one of those services is pinned.
    fn group_volumes(&mut self) {
        let mut groups: Vec<(BTreeSet<String>, Vec<&StackJob>)> = Vec::new();
        for job in self.jobs.iter().filter(|it| !it.spec.global) {
            let (mut volumes, mut jobs) = (volumes_of(job), vec![job]);
            let own = volumes.clone();
            for (more, others) in groups.extract_if(.., |it| !it.0.is_disjoint(&own)) {
                volumes.extend(more);
                jobs.extend(others);
            }
            groups.push((volumes, jobs));
        }
        for (volumes, jobs) in groups {
            let is_constrained = |it: &&StackJob| {
                !it.is_pinned && it.spec.groups.iter().any(|it| !it.constraints.is_empty())
            };
            let must_meet =
                jobs.len() > 1 && (volumes.len() > 1 || jobs.iter().any(|it| it.is_pinned));
            if must_meet && !jobs.iter().any(is_constrained) {
                let members = self
                    .volumes
                    .iter_mut()
                    .filter(|it| it.name.split_once('/').is_some_and(|it| volumes.contains(it.1)));
                members.for_each(|it| it.beside = Some(volumes.clone()));
            }
        }
    }

    /// `read` returns the content of a secret's or config's file.
    pub fn prerequisites(
        &self,
        read: &dyn Fn(&Path) -> std::io::Result<Vec<u8>>,
    ) -> Result<Prerequisites, Complaint> {
        let mut all = Prerequisites {
            networks: self.networks.clone(),
            volumes: self.volumes.clone(),
            ..Prerequisites::default()
        };
        for StackObject { kind, name, content } in &self.objects {
            let value = match content {
                Content::Text(text) => text.clone().into_bytes(),
                Content::File(path) => read(path).map_err(|error| {
                    invalid(format!("{name}: cannot read {}: {error}", path.display()))
                })?,
            };
            check_size(&value).map_err(|it| it.because(name))?;
            let list = if *kind == Kind::Secret { &mut all.secrets } else { &mut all.configs };
            list.push(CreateObject { name: name.clone(), data: Base64::of(&value) });
        }
        Ok(all)
    }

    /// The specs, for a caller that cannot wait between them: dependencies become `after`, where
    /// that means the same or is stricter.
    pub fn into_specs(self) -> Vec<JobSpec> {
        let kinds: BTreeMap<_, _> = self
            .jobs
            .iter()
            .map(|it| (it.service.clone(), (it.spec.name.clone(), it.spec.kind)))
            .collect();
        let spec = |mut job: StackJob| {
            let awaited = job.dependencies.iter().filter_map(|(other, condition)| {
                let (name, kind) = kinds.get(other)?;
                ((*kind == JobKind::Service) != (*condition == Condition::Completed))
                    .then(|| name.clone())
            });
            job.spec.after = awaited.collect();
            job.spec
        };
        self.jobs.into_iter().map(spec).collect()
    }
}
