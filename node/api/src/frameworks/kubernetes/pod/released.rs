//! A pod's job in the form that released agents run and have stored.
//!
//! It has copies of its ConfigMaps' values, and no token, file modes or `fsGroup`. A job keeps this
//! form until its template changes in a cluster without released agents.

use std::collections::BTreeMap;

use gossip_core::container::{MountOptions, MountSpec, ReplicaField, normalize_path};
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::object::Kind;
use gossip_core::object_ref::ObjectRef;
use gossip_core::pod::{Action, Content, File, PodTask, Probe, Source, Variable, expand};
use gossip_core::spec::{JobSpec, Program, SPEC_BYTES_MAX, TaskSpec};
use serde_json::Value;

use super::{find, keys, resource_of};
use crate::frameworks::health_check::HealthCheck;
use crate::frameworks::kubernetes::container::files::ACCOUNT_PATH;
use crate::frameworks::kubernetes::{entries, value_name};

/// `None` if it has something that released agents refused.
pub fn convert(job: &JobSpec, others: &[&Value]) -> Option<JobSpec> {
    let mut job =
        Some(job.clone()).filter(|job| !job.groups.iter().any(|group| group.has_affinity()))?;
    for task in job.tasks_mut() {
        let pod =
            task.pod.take().filter(|pod| pod.post_start.is_none() && pod.pre_stop.is_none())?;

        variables(task, &pod, others)?;
        files(task, &pod, others)?;
        let [startup, liveness, readiness] = [&pod.startup, &pod.liveness, &pod.readiness]
            .map(|probe| probe.as_ref().map_or(Some(None), |probe| check(probe).map(Some)));
        if let Some(mut liveness) = liveness? {
            let allowance = pod.startup.map(|probe| {
                (u64::from(probe.delay_s) + u64::from(probe.period_s) * u64::from(probe.failures))
                    .saturating_mul(1000)
            });
            liveness.start_period_ms = allowance.or(liveness.start_period_ms);
            task.health = Some(liveness);
        }
        task.readiness = readiness?
            .or(startup?)
            .map(|check| HealthSpec { start_period_ms: None, ..check }.into());
    }
    job.check().is_ok().then_some(job)
}

fn check(probe: &Probe) -> Option<HealthSpec> {
    let test = match probe.action.clone() {
        _ if probe.successes > 1 => return None,
        Action::Exec(argv) => HealthTest::Command(argv),
        Action::Tcp { host: None, port } => HealthTest::Port { port, path: None },
        Action::Http { host: None, tls: false, port, path, headers } if headers.is_empty() => {
            HealthTest::Port { port, path: Some(path) }
        }
        _ => return None,
    };
    let ms = |seconds: u32| (seconds > 0).then(|| u64::from(seconds) * 1000);
    Some(
        HealthCheck::new(test)
            .interval(ms(probe.period_s))
            .timeout(ms(probe.timeout_s))
            .start_period(ms(probe.delay_s))
            .failures(u64::from(probe.failures))
            .build(),
    )
}

fn object<'a>(others: &[&'a Value], source: &Source) -> &'a Value {
    find(others, resource_of(source), &source.name).unwrap_or(&Value::Null)
}

fn reference(source: &Source, key: &str, target: String, env: bool) -> ObjectRef {
    ObjectRef {
        kind: source.kind,
        source: value_name(&source.name, key),
        target,
        env,
        version: None,
        access: None,
    }
}

fn variables(task: &mut TaskSpec, pod: &PodTask, others: &[&Value]) -> Option<()> {
    let Program::Container(container) = &mut task.run else { return None };
    let (literals, mut secrets, mut room) = (task.env.clone(), BTreeMap::new(), SPEC_BYTES_MAX);
    let all = pod.variables.iter().flat_map(|variable| match variable {
        Variable::One { name, value } => vec![(name.clone(), value.clone())],
        Variable::All { prefix, source } => entries(&object(others, source)["data"])
            .map(|(key, _)| (format!("{prefix}{key}"), Content::Key(source.clone(), key.clone())))
            .collect(),
    });
    for (name, value) in all.filter(|(name, _)| !literals.contains_key(name)) {
        let (mut field, mut secret, mut text) = (None, None, None);
        match value {
            Content::Key(source, key) => match object(others, &source)["data"][&key].as_str() {
                None => continue,
                Some(value) if source.kind == Kind::Config => text = Some(value.to_owned()),
                Some(_) => secret = Some(reference(&source, &key, name.clone(), true)),
            },
            Content::Text(value) => text = Some(value),
            Content::Template(value) => {
                text = Some(expand(&value, room, |name| task.env.get(name).map(String::as_str))?)
            }
            Content::Address => field = Some(ReplicaField::Address),
            Content::Name => field = Some(ReplicaField::Name),
            Content::NodeName => field = Some(ReplicaField::NodeName),
            Content::Uid | Content::NodeAddress | Content::Token | Content::Certificate => {
                return None;
            }
        }
        room = room.checked_sub(name.len() + text.as_ref().map_or(0, String::len))?;
        set(&mut task.env, &name, text);
        set(&mut secrets, &name, secret);
        set(&mut container.replica_env, &name, field);
    }
    for word in container
        .entrypoint
        .iter_mut()
        .flatten()
        .chain(&mut container.argv)
        .filter(|_| pod.expands_command)
    {
        *word = expand(word, room, |name| task.env.get(name).map(String::as_str))?;
        room = room.checked_sub(word.len())?;
    }
    let texts =
        || container.entrypoint.iter().flatten().chain(&container.argv).chain(task.env.values());
    let is_open = secrets
        .keys()
        .chain(container.replica_env.keys())
        .any(|name| texts().any(|text| text.contains(&format!("$({name})"))));
    task.object_refs = secrets.into_values().collect();
    (!is_open).then_some(())
}

fn set<T>(map: &mut BTreeMap<String, T>, name: &str, value: Option<T>) {
    map.remove(name);
    map.extend(value.map(|value| (name.to_owned(), value)));
}

fn files(task: &mut TaskSpec, pod: &PodTask, others: &[&Value]) -> Option<()> {
    let Program::Container(container) = &mut task.run else { return None };
    for mount in &mut container.mounts {
        if let MountSpec::Volume { options, .. } = mount {
            options.no_copy = false;
        }
    }
    for mount in pod.files.iter().filter(|mount| mount.target != ACCOUNT_PATH) {
        let (target, only) = (&mount.target, pod.sub_paths.get(&mount.target));
        for file in &mount.files {
            let (source, chosen) = match file {
                File::All { source, .. } => (source, None),
                File::One { content: Content::Key(source, key), path, .. } => {
                    (source, Some((key, path)))
                }
                File::One { .. } => return None,
            };
            for key in
                keys(object(others, source)).filter(|key| chosen.is_none_or(|(own, _)| own == *key))
            {
                let path = chosen.map_or(key, |(_, path)| path);
                let target = only.map_or_else(
                    || Some(normalize_path(&format!("{target}/{path}"))),
                    |only| (only == path).then(|| target.clone()),
                );
                task.object_refs.extend(target.map(|target| reference(source, key, target, false)));
            }
        }
        container.mounts.extend(only.is_none().then(|| MountSpec::Tmpfs {
            target: target.clone(),
            bytes: Some(1 << 20),
            mode: Some(0o755),
            options: MountOptions::default(),
        }));
    }
    pod.sub_paths
        .keys()
        .all(|target| pod.files.iter().any(|mount| mount.target == *target))
        .then_some(())
}
