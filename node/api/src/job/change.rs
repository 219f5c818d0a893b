//! What `update` changes of a job's spec: what is named, in the words of `run`. The rest stays.
//!
//! ```text
//! one thing          the new one takes its place         --image, -u, --cpus
//! several by name    added, or put over the one so named  -e, -l, -p, -v, --device
//!                    taken away                           --env-rm, --publish-rm, --mount-rm
//! ```
//!
//! Pure, but for the files that are named.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use gossip_core::constraint::Constraint;
use gossip_core::container::PortSpec;
use gossip_core::object::Kind;
use gossip_core::spec::{JobSpec, Program, TaskSpec};
use gossip_core::spread::Spread;

use super::container::ContainerOptions;
use super::health::{HealthOptions, ReadyOptions};
use super::listed::{self, Pair};
use super::log_options::LogOptions;
use super::objects::{self, ObjectOptions};
use super::placement::PlacementOptions;
use super::resources::ResourceOptions;
use super::rollout::RollOptions;
use super::{Outside, variables};
use crate::types::Complaint;

/// All that can be changed.
#[derive(Clone, Debug, Default)]
pub struct JobChange {
    pub image: Option<String>,
    pub replicas: Option<u32>,
    pub constraint: Vec<Constraint>,
    pub constraint_rm: Vec<Constraint>,
    pub placement_pref: Vec<Spread>,
    pub placement_pref_rm: Vec<Spread>,
    pub replicas_max_per_node: Option<u32>,
    pub near_rm: Vec<String>,
    pub avoid_rm: Vec<String>,
    pub priority: Option<u8>,
    pub label: Vec<Pair>,
    pub label_rm: Vec<String>,
    pub ulimit: Vec<(String, String)>,
    pub env: Vec<Pair>,
    pub env_file: Vec<PathBuf>,
    pub env_rm: Vec<String>,
    pub workdir: Option<String>,
    pub user: Option<String>,
    pub stop_signal: Option<String>,
    /// An empty one removes it.
    pub backup_command: Option<String>,
    pub stop_timeout: Option<Duration>,
    pub publish_rm: Vec<(u16, bool)>,
    pub mount_rm: Vec<String>,
    /// Each is `HOST[/PATH]`.
    pub route_rm: Vec<String>,
    pub network_alias_rm: Vec<String>,
    pub command: Vec<String>,
    pub placement: PlacementOptions,
    pub resources: ResourceOptions,
    pub log: LogOptions,
    pub objects: ObjectOptions,
    pub secret_rm: Vec<String>,
    pub config_rm: Vec<String>,
    pub health: HealthOptions,
    pub ready: ReadyOptions,
    pub roll: RollOptions,
    pub container: ContainerOptions,
}

impl JobChange {
    /// Changes the spec of a job of one group.
    pub fn change(self, spec: &mut JobSpec, outside: &Outside<'_>) -> Result<(), Complaint> {
        let [group] = spec.groups.as_mut_slice() else {
            return Err(refused(
                "it has several groups, and these options apply to a single group",
            ));
        };
        group.near.retain(|job| !self.near_rm.contains(job));
        group.avoid.retain(|job| !self.avoid_rm.contains(job));
        self.placement.change(group);
        let Some(task) = group.tasks.first_mut() else {
            return Err(refused("its group has no task"));
        };
        group.count = self.replicas.unwrap_or(group.count);
        alter(&mut group.constraints, &self.constraint_rm, self.constraint);
        alter(&mut group.spread, &self.placement_pref_rm, self.placement_pref);
        if let Some(most) = self.replicas_max_per_node {
            group.max_per_node = NonZeroU32::new(most);
        }
        self.roll.change(&mut spec.update)?;
        spec.priority = self.priority.unwrap_or(spec.priority);
        // What goes goes first, so that something else may take its place.
        spec.labels.retain(|name, _| !self.label_rm.contains(name));
        let labels = self.label.into_iter();
        spec.labels.extend(labels.map(|(name, value)| (name, value.unwrap_or_default())));
        let env = listed::all("--env-file", &self.env_file, self.env, outside.file)?;
        task.env.retain(|name, _| !self.env_rm.contains(name));
        task.env.extend(variables(env, outside.variable));
        self.resources.change(task)?;
        task.ulimits.extend(self.ulimit);
        task.log = self.log.over(task.log);
        task.discards_output = self.log.discards_output().unwrap_or(task.discards_output);
        objects::remove(&mut task.object_refs, Kind::Secret, &self.secret_rm)?;
        objects::remove(&mut task.object_refs, Kind::Config, &self.config_rm)?;
        task.object_refs = self.objects.over(std::mem::take(&mut task.object_refs));
        // The agent finds this out again.
        task.has_image_volumes = false;
        task.backup_command = self
            .backup_command
            .or(task.backup_command.take())
            .filter(|command| !command.is_empty());
        if let Some(signal) = self.stop_signal {
            task.stop_signal = Some(signal);
        }
        if let Some(grace) = self.stop_timeout {
            task.stop_grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        }
        self.health.change(&mut task.health);
        task.readiness = self.ready.over(task.readiness.take());
        remove_networking(task, &self.route_rm, &self.network_alias_rm)?;
        let program = ProgramWords {
            image: self.image,
            directory: self.workdir,
            user: self.user,
            container: self.container,
            publish_rm: self.publish_rm,
            mount_rm: self.mount_rm,
            command: self.command,
        };
        program.change(task)
    }
}

/// What is said of what runs.
struct ProgramWords {
    image: Option<String>,
    directory: Option<String>,
    user: Option<String>,
    container: ContainerOptions,
    publish_rm: Vec<(u16, bool)>,
    mount_rm: Vec<String>,
    command: Vec<String>,
}

impl ProgramWords {
    fn change(self, task: &mut TaskSpec) -> Result<(), Complaint> {
        match &mut task.run {
            Program::Process { argv, directory, user, .. } => {
                let is_containers = self.image.is_some() || self.container.says_anything();
                if is_containers || !self.publish_rm.is_empty() || !self.mount_rm.is_empty() {
                    return Err(refused(
                        "it runs plain processes, and this option is for containers",
                    ));
                }
                if !self.command.is_empty() {
                    *argv = self.command;
                }
                *directory = self.directory.or(directory.take());
                *user = self.user.or(user.take());
            }
            Program::Container(spec) => {
                let without = |ports: Vec<PortSpec>| {
                    let singles = ports.iter().flat_map(PortSpec::singles);
                    PortSpec::compact(
                        singles.filter(|own| !self.publish_rm.contains(&(own.container, own.udp))),
                    )
                };
                if !self.publish_rm.is_empty() {
                    spec.ports = without(std::mem::take(&mut spec.ports));
                    let ingress =
                        without(spec.networking.ingress.iter().map(PortSpec::from).collect());
                    spec.networking.ingress = ingress.into_iter().map(Into::into).collect();
                }
                spec.mounts.retain(|it| !self.mount_rm.iter().any(|target| target == it.target()));
                let place = (self.directory, self.user);
                self.container.change(spec, self.image, self.command, place);
            }
        }
        Ok(())
    }
}

pub fn refused(why: &str) -> Complaint {
    Complaint::new("bad_spec", "invalid update")
        .because(why)
        .hint("starling update --help   lists the supported changes")
}

/// Takes some away, and adds others that are not there yet.
fn alter<T: PartialEq>(all: &mut Vec<T>, gone: &[T], new: Vec<T>) {
    all.retain(|it| !gone.contains(it));
    for it in new {
        if !all.contains(&it) {
            all.push(it);
        }
    }
}

/// A port of a container, and whether it is one of UDP.
pub fn port(text: &str) -> Result<(u16, bool), String> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let is_udp = match protocol {
        "tcp" => Some(false),
        "udp" => Some(true),
        _ => None,
    };
    let port = port.parse().ok().zip(is_udp);
    port.ok_or_else(|| "use the container's port, such as 80 or 53/udp".to_owned())
}

fn remove_networking(
    task: &mut TaskSpec,
    routes: &[String],
    aliases: &[String],
) -> Result<(), Complaint> {
    let mut none = gossip_core::container::Networking::default();
    let networking = match &mut task.run {
        Program::Container(it) => &mut it.networking,
        Program::Process { .. } => &mut none,
    };
    for text in routes {
        let location = |it: &gossip_core::container::Route| format!("{}{}", it.host, it.path);
        let is_it = |it: &mut _| {
            location(it).trim_end_matches('/').eq_ignore_ascii_case(text.trim_end_matches('/'))
        };
        if networking.routes.extract_if(.., is_it).count() == 0 {
            return Err(refused(&format!("the job has no route for {text}")));
        }
    }
    let missing = aliases.iter().find(|it| !networking.aliases.remove(*it));
    missing.map_or(Ok(()), |alias| Err(refused(&format!("the job has no alias {alias}"))))
}
