//! Translates one container of a pod into a task.

mod environment;
mod probe;
mod storage;

use gossip_core::container::MountSpec;
use gossip_core::health::HealthSpec;
use gossip_core::object::Kind;
use gossip_core::object_ref::ObjectRef;
use gossip_core::spec::{Program, TaskSpec};
use serde::Serialize;
use serde_json::{Map, Value, json};

use self::environment::Environment;
use self::probe::probe;
use self::storage::Storage;
use super::pod::Translation;
use super::{entries, items, meta, value_name};
use crate::frameworks::health_check::HealthCheck;
use crate::frameworks::json::{Bad, Field};

const FIELDS: [&str; 22] = [
    "name",
    "image",
    "imagePullPolicy",
    "command",
    "args",
    "workingDir",
    "env",
    "envFrom",
    "ports",
    "resources",
    "resizePolicy",
    "restartPolicy",
    "volumeMounts",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "securityContext",
    "stdin",
    "stdinOnce",
    "tty",
    "terminationMessagePath",
    "terminationMessagePolicy",
];

/// The fields of a `JobRequest`, and what has no such field.
#[derive(Debug, Default)]
pub(super) struct Container {
    pub(super) fields: Map<String, Value>,
    environment: Environment,
    storage: Storage,
    entrypoint: Option<Vec<String>>,
    health: Option<HealthSpec>,
    readiness: Option<HealthSpec>,
}

/// A quantity such as `500m`, `1.5Gi` or `1e6`, as a number.
pub(super) fn quantity(text: &str) -> Option<f64> {
    const SUFFIXES: [(&str, f64); 11] = [
        ("Ki", 1024.0),
        ("Mi", 1_048_576.0),
        ("Gi", 1_073_741_824.0),
        ("Ti", 1_099_511_627_776.0),
        ("m", 1e-3),
        ("k", 1e3),
        ("M", 1e6),
        ("G", 1e9),
        ("T", 1e12),
        ("u", 1e-6),
        ("", 1.0),
    ];
    let (number, factor) =
        SUFFIXES.iter().find_map(|(suffix, factor)| Some((text.strip_suffix(suffix)?, factor)))?;
    number.parse::<f64>().ok().map(|it| it * factor).filter(|it| (0.0..1e18).contains(it))
}

fn keys(object: &Value) -> impl Iterator<Item = &String> {
    entries(&object["data"]).chain(entries(&object["binaryData"])).map(|it| it.0)
}

/// Gives a task one key of a ConfigMap or Secret, as a variable or a file.
fn grant(object: &Value, key: &str, target: String, env: bool) -> ObjectRef {
    let kind = if object["kind"] == "Secret" { Kind::Secret } else { Kind::Config };
    ObjectRef {
        version: None,
        access: None,
        kind,
        source: value_name(meta(object, "name"), key),
        target,
        env,
    }
}

impl Container {
    pub(super) fn read(
        context: &mut Translation<'_>,
        pod: &Field<'_>,
        field: &Field<'_>,
        is_main: bool,
    ) -> Result<Self, Bad> {
        field.allow(&FIELDS)?;
        let mut it = Self::default();
        it.set("image", field.require("image")?.as_text()?);
        // An image that was loaded into the cluster has no registry, so `latest` does not imply
        // Always.
        it.set(
            "pull",
            field.text("imagePullPolicy")?.map(|it| {
                if it == "IfNotPresent" { "missing".to_owned() } else { it.to_lowercase() }
            }),
        );
        it.set("workdir", field.text("workingDir")?);
        it.set(
            "stop_timeout",
            format!("{}s", pod.integer::<u32>("terminationGracePeriodSeconds")?.unwrap_or(30)),
        );
        it.set("interactive", field.flag("stdin")?);
        it.set("tty", field.flag("tty")?);
        it.environment.read(context, field)?;
        let expanded = |name| {
            field
                .texts(name)?
                .iter()
                .map(|word| it.environment.expand(word))
                .collect::<Result<Vec<_>, Bad>>()
        };
        let (entrypoint, arguments) = (expanded("command")?, expanded("args")?);
        if it.environment.on_node.keys().chain(it.environment.objects.keys()).any(|name| {
            entrypoint
                .iter()
                .chain(&arguments)
                .chain(it.environment.values.values())
                .any(|it| it.contains(&format!("$({name})")))
        }) {
            return Err(field.invalid(
                "$(NAME) cannot refer to a Secret or to a field of the \
                running pod; let a shell expand $NAME",
            ));
        }
        it.entrypoint = Some(entrypoint).filter(|it| !it.is_empty());
        it.set("command", arguments);
        it.resources(context, &field.get("resources")?)?;
        it.security(context, pod, &field.get("securityContext")?)?;
        for mount in field.list("volumeMounts")? {
            it.storage.add(context, pod, &mount)?;
        }
        if !is_main {
            return field
                .refuse(&["livenessProbe", "readinessProbe", "startupProbe"])
                .map(|()| it)
                .map_err(|bad| {
                    Bad::Invalid(format!("{bad} (only the first container can have probes)"))
                });
        }
        let (mut live, startup) = (probe(field, "livenessProbe")?, probe(field, "startupProbe")?);
        if let Some((live, startup)) = live.as_mut().zip(startup.as_ref()) {
            live.start_period_ms = Some(
                startup.start_period_ms.unwrap_or(0)
                    + startup.interval_ms.unwrap_or(0) * u64::from(startup.retries.unwrap_or(0)),
            );
        }
        if field.get("readinessProbe")?.integer::<u32>("initialDelaySeconds")? > Some(0) {
            context.warn(
                &field.get("readinessProbe")?.get("initialDelaySeconds")?,
                "readiness is checked from the start",
            );
        }
        // Kubernetes does not run an image's own health check.
        it.health = live.or(Some(HealthCheck::disabled()));
        it.readiness = probe(field, "readinessProbe")?
            .or(startup)
            .map(|it| HealthSpec { start_period_ms: None, ..it });
        Ok(it)
    }

    pub(super) fn has_volume(&self) -> bool {
        self.storage.mounts.iter().any(|it| matches!(it, MountSpec::Volume { .. }))
    }

    pub(super) fn finish(&self, task: &mut TaskSpec) {
        task.env.extend(self.environment.values.clone());
        task.object_refs =
            self.environment.objects.values().chain(&self.storage.files).cloned().collect();
        (task.health, task.readiness) = (self.health.clone(), self.readiness.clone().map(Box::new));
        if let Program::Container(it) = &mut task.run {
            (it.entrypoint, it.replica_env) =
                (self.entrypoint.clone(), self.environment.on_node.clone());
            (it.mounts, it.provided) = (self.storage.mounts.clone(), self.storage.provided.clone());
        }
    }

    fn set(&mut self, field: &str, value: impl Serialize) {
        self.fields
            .extend(Some(json!(value)).filter(|it| !it.is_null()).map(|it| (field.to_owned(), it)));
    }

    fn resources(
        &mut self,
        context: &mut Translation<'_>,
        resources: &Field<'_>,
    ) -> Result<(), Bad> {
        resources.allow(&["requests", "limits"])?;
        for (list, cpu, memory) in
            [("requests", "reserve_cpu", "reserve_memory"), ("limits", "cpus", "memory")]
        {
            let amounts = resources.get(list)?;
            for (name, _) in entries(amounts.value) {
                let field = amounts.get(name)?;
                let amount = quantity(field.as_text()?)
                    .ok_or_else(|| field.invalid("use a quantity such as 500m or 1Gi"))?;
                match name.as_str() {
                    _ if amount == 0.0 => {}
                    "cpu" => self.set(cpu, format!("{:.3}", amount.max(0.001))),
                    "memory" => self.set(memory, amount.ceil() as u64),
                    "nvidia.com/gpu" => self.set("gpus", amount.ceil() as u64),
                    "ephemeral-storage" => context.warn(&field, "this field has no effect"),
                    _ => {
                        return Err(
                            field.invalid("only cpu, memory and nvidia.com/gpu are supported")
                        );
                    }
                }
            }
        }
        Ok(())
    }

    fn security(
        &mut self,
        context: &mut Translation<'_>,
        pod: &Field<'_>,
        own: &Field<'_>,
    ) -> Result<(), Bad> {
        let shared = pod.get("securityContext")?;
        shared.allow(&[
            "runAsUser",
            "runAsGroup",
            "runAsNonRoot",
            "seccompProfile",
            "fsGroup",
            "supplementalGroups",
        ])?;
        own.allow(&[
            "runAsUser",
            "runAsGroup",
            "runAsNonRoot",
            "seccompProfile",
            "capabilities",
            "privileged",
            "readOnlyRootFilesystem",
            "allowPrivilegeEscalation",
        ])?;
        let either = |name: &str| {
            Ok::<_, Bad>(Some(own.get(name)?).filter(Field::is_set).unwrap_or(shared.get(name)?))
        };
        let (user, group) = (either("runAsUser")?.value.as_u64(), either("runAsGroup")?);
        match (user, either("runAsNonRoot")?) {
            (Some(0), field) if field.value == true => return Err(field.invalid("runAsUser is 0")),
            (None, field) if field.value == true => context.warn(
                &field,
                "without runAsUser, the image's user is not checked; it is never root on the node",
            ),
            (None, _) if group.is_set() => return Err(group.invalid("it needs runAsUser")),
            _ => {}
        }
        self.set(
            "user",
            user.map(|user| {
                group.value.as_u64().map_or(user.to_string(), |group| format!("{user}:{group}"))
            }),
        );
        self.set(
            "group_add",
            items(&shared.value["supplementalGroups"])
                .chain(shared.value.get("fsGroup"))
                .collect::<Vec<_>>(),
        );
        if shared.value.get("fsGroup").is_some() {
            context.warn(
                &shared.get("fsGroup")?,
                "the group is added to the process, but the files of volumes keep their owners",
            );
        }
        let mut options = Vec::from_iter(
            (own.flag("allowPrivilegeEscalation")? == Some(false)).then_some("no-new-privileges"),
        );
        match either("seccompProfile")?.text("type")? {
            None | Some("RuntimeDefault") => {}
            Some("Unconfined") => options.push("seccomp=unconfined"),
            Some(_) => {
                return Err(either("seccompProfile")?.invalid("use RuntimeDefault or Unconfined"));
            }
        }
        self.set("security_opt", options);
        self.set("cap_add", own.get("capabilities")?.texts("add")?);
        self.set("cap_drop", own.get("capabilities")?.texts("drop")?);
        self.set("privileged", own.flag("privileged")?);
        self.set("read_only", own.flag("readOnlyRootFilesystem")?);
        self.set("pid", (pod.value["hostPID"] == true).then_some("host"));
        self.set("ipc", (pod.value["hostIPC"] == true).then_some("host"));
        Ok(())
    }
}
