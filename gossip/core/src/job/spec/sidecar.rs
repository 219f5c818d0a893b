//! Sidecars: the tasks of a group after its first, which run beside that one and in its network.
//!
//! A copy is its first task: that one's end is the copy's, and what is the copy's own (ports, GPUs,
//! named resources, checks) is said of it. Nothing here looks at a node.

use std::collections::BTreeSet;

use super::{BadSpec, GroupSpec, Program, TaskSpec};
use crate::job::container::NetworkSpec;
use crate::job::labels::shown;
use crate::job::slot::check_name;

/// What a group's first task is called, and no sidecar.
pub const MAIN: &str = "main";

/// The most sidecars of a group.
pub const SIDECARS_MAX: usize = 8;

/// A name is part of what a task is called on its node, where there is room for so much.
const NAME_BYTES_MAX: usize = 24;

/// Whether a sidecar may be called so.
pub fn is_sidecar_name(name: &str) -> bool {
    name != MAIN && name.len() <= NAME_BYTES_MAX && check_name(name).is_ok()
}

impl GroupSpec {
    /// Its sidecars as they are started, in a job of that name: in the first task's network, or in the
    /// node's where that one is.
    pub fn sidecars<'a>(&'a self, job: &'a str) -> impl Iterator<Item = TaskSpec> + 'a {
        let is_own = self.tasks.first().is_some_and(|main| main.run.has_network());
        self.tasks.iter().skip(1).filter(|it| !runs_first(it)).cloned().map(move |mut task| {
            if let Program::Container(it) = &mut task.run {
                it.network = if is_own { NetworkSpec::Job(job.into()) } else { NetworkSpec::Host };
            }
            task
        })
    }

    /// The tasks that run to completion, in order, before each start of the main task.
    pub fn init_tasks(&self) -> impl Iterator<Item = &TaskSpec> {
        self.tasks.iter().skip(1).filter(|it| runs_first(it) && !it.has_sandbox())
    }

    /// How long a copy may take to end, in milliseconds: its sidecars are told after its first task.
    pub fn grace_ms(&self) -> u64 {
        let mut graces =
            self.tasks.iter().map(|task| task.stop_grace_ms.saturating_add(task.pre_stop_ms()));
        graces.next().unwrap_or(0).saturating_add(graces.max().unwrap_or(0))
    }

    pub(super) fn check_tasks(&self) -> Result<(), BadSpec> {
        let all = self.tasks.split_first().filter(|(_, others)| others.len() <= SIDECARS_MAX);
        let Some((main, sidecars)) = all else {
            return Err(BadSpec::Tasks { group: self.name.clone(), tasks: self.tasks.len() });
        };
        let mut names = BTreeSet::new();
        for task in sidecars {
            let flaw = flaw(task, main).or((!names.insert(&task.name)).then_some("duplicate name"));
            if let Some(why) = flaw {
                return Err(BadSpec::Sidecar { name: shown(&task.name), why });
            }
        }
        self.tasks.iter().try_for_each(TaskSpec::check)
    }
}

fn flaw(task: &TaskSpec, main: &TaskSpec) -> Option<&'static str> {
    Some(match &task.run {
        _ if !is_sidecar_name(&task.name) => {
            "its name must be up to 24 characters from a-z, 0-9 and -, and not main"
        }
        Program::Process { .. } if main.run.has_network() => {
            "a plain process cannot be in a container's network"
        }
        Program::Container(it) if it.network != NetworkSpec::default() || !it.ports.is_empty() => {
            "a sidecar shares the main task's network; set the network and ports there"
        }
        Program::Container(it) if main.run.has_network() && !it.names.is_empty() => {
            "DNS and host entries can be set only on the main task"
        }
        _ if task.resources.gpus > 0 || !task.amounts.is_empty() => {
            "only the main task can request GPUs and named resources"
        }
        _ if task.health.is_some() || task.readiness.is_some() => {
            "only the main task can have a check, which can reach the sidecar at localhost"
        }
        _ if task.hooks.is_some() => "only the main task can have hooks",
        _ if task.has_sandbox() != main.has_sandbox() => {
            "all containers of a pod share its sandbox"
        }
        _ if task.restart.is_some() => "a sidecar always restarts; remove its restart policy",
        _ => return None,
    })
}

fn runs_first(task: &TaskSpec) -> bool {
    task.run.container().is_some_and(|it| it.runs_first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::container::{ContainerSpec, ImageSpec, RootSpec};
    use crate::job::spec::{JobKind, JobSpec};

    fn task(name: &str, network: Option<NetworkSpec>) -> TaskSpec {
        let argv = vec!["serve".to_owned()];
        let root = RootSpec::Image(ImageSpec::named("app".to_owned()));
        let container =
            |network| ContainerSpec { network, ..ContainerSpec::new(root, argv.clone()) };
        let run = network.map(|it| Program::Container(Box::new(container(it))));
        TaskSpec {
            name: name.to_owned(),
            ..TaskSpec::of(run.unwrap_or(Program::process(argv, None)))
        }
    }

    #[test]
    fn a_sidecar_is_where_the_first_task_is_or_is_refused() {
        use NetworkSpec::{Bridge, Host, Job};
        for (main, name, own, is) in [
            (Some(Bridge), "log", Some(Bridge), Ok(Some(Job("web".into())))),
            (Some(Host), "log", Some(Bridge), Ok(Some(Host))),
            (None, "log", Some(Bridge), Ok(Some(Host))),
            (None, "log", None, Ok(None)),
            (Some(Bridge), "log", None, Err("a plain process")),
            (Some(Bridge), "log", Some(Host), Err("network")),
            (None, "main", None, Err("its name")),
            (None, "../x", None, Err("its name")),
        ] {
            let mut spec = JobSpec::of_task("web".into(), JobKind::Service, 1, task(MAIN, main));
            spec.groups[0].tasks.push(task(name, own));
            match is {
                Ok(network) => {
                    let read =
                        JobSpec::from_blob(&spec.to_blob().expect("a blob").1).expect("good");
                    assert_eq!(read.version, 17);
                    assert!(read.groups[0].sidecars("web").eq([task(name, network)]));
                }
                Err(why) => {
                    assert!(spec.check().is_err_and(|it| it.to_string().contains(why)), "{why}")
                }
            }
        }
    }
}
