//! Redacts job specifications.

use std::collections::BTreeMap;

use gossip_core::container::MountSpec;
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::pod::{Action, Content, File, PodTask, Variable};
use gossip_core::spec::{JobSpec, Program, TaskSpec};

use super::{
    REDACTED, Redact, arguments, command, command_line, definition, hide, mount_options, url,
};
use crate::frameworks::DEFINITION_LABELS;

/// Names a field that holds the placeholder instead of a value.
pub fn placeholder_in(spec: &JobSpec) -> Option<String> {
    spec.groups.iter().flat_map(|group| &group.tasks).find_map(|task| {
        let of_pod = task.pod.iter().flat_map(|pod| &pod.variables).filter_map(|one| match one {
            Variable::One { name, value: Content::Text(text) } => Some((name, text)),
            Variable::One { .. } | Variable::All { .. } => None,
        });
        let variable = task.env.iter().chain(of_pod).find(|(_, value)| *value == REDACTED);
        let is_in_command = task.run.argv().last().is_some_and(|word| word == REDACTED);
        variable
            .map(|(name, _)| format!("the variable {name}"))
            .or_else(|| is_in_command.then(|| "the command".to_owned()))
    })
}

/// Redacts the labels in which front ends keep a whole definition.
pub(super) fn labels(labels: &mut BTreeMap<String, String>) {
    for name in DEFINITION_LABELS {
        if let Some(text) = labels.get_mut(name) {
            definition::embedded(text);
        }
    }
}

impl Redact for JobSpec {
    fn redact(&mut self) {
        labels(&mut self.labels);
        self.groups.iter_mut().for_each(|group| group.tasks.redact());
    }
}

impl Redact for TaskSpec {
    fn redact(&mut self) {
        self.env.values_mut().for_each(hide);
        match &mut self.run {
            Program::Process { argv, .. } => command(argv),
            Program::Container(container) => {
                container.entrypoint.iter_mut().for_each(command);
                arguments(&mut container.argv);
                container.mounts.redact();
            }
        }
        self.health.redact();
        self.readiness.redact();
        self.backup_command.iter_mut().for_each(command_line);
        let hooks =
            self.hooks.iter_mut().flat_map(|hooks| [&mut hooks.post_start, &mut hooks.pre_stop]);
        for hook in hooks.flatten() {
            command(&mut hook.argv);
            hook.env.values_mut().for_each(hide);
        }
        self.pod.redact();
        if let Some(sandbox) = &mut self.sandbox {
            sandbox.downloads.iter_mut().for_each(|download| url(&mut download.source));
            sandbox.volumes.redact();
        }
        // A newer version's fields may hold anything.
        self.unknown.clear();
    }
}

impl Redact for MountSpec {
    fn redact(&mut self) {
        if let Self::Share { share, .. } = self {
            mount_options(&mut share.options);
        }
    }
}

impl Redact for HealthSpec {
    fn redact(&mut self) {
        self.test.redact();
    }
}

impl Redact for HealthTest {
    fn redact(&mut self) {
        match self {
            Self::None => {}
            Self::Command(words) => command(words),
            Self::Shell(line) => command_line(line),
            Self::Port { path, .. } => path.iter_mut().for_each(url),
            Self::Http(test) => url(&mut test.path),
            Self::All(tests) => tests.redact(),
            Self::AtPort { test, .. } => test.redact(),
        }
    }
}

impl Redact for PodTask {
    fn redact(&mut self) {
        for variable in &mut self.variables {
            if let Variable::One { value, .. } = variable {
                value.redact();
            }
        }
        for file in self.files.iter_mut().flat_map(|mount| &mut mount.files) {
            if let File::One { content, .. } = file {
                content.redact();
            }
        }
        let probes = [&mut self.startup, &mut self.liveness, &mut self.readiness];
        probes.into_iter().flatten().for_each(|probe| probe.action.redact());
        self.post_start.redact();
        self.pre_stop.redact();
    }
}

impl Redact for Content {
    fn redact(&mut self) {
        if let Self::Text(text) | Self::Template(text) = self {
            hide(text);
        }
    }
}

impl Redact for Action {
    fn redact(&mut self) {
        match self {
            Self::Exec(words) => command(words),
            Self::Http { path, headers, .. } => {
                url(path);
                headers.iter_mut().for_each(|(_, value)| hide(value));
            }
            Self::Tcp { .. } | Self::Grpc { .. } | Self::Sleep { .. } => {}
        }
    }
}
