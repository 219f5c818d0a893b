//! Translates one container of a pod into a task.

mod environment;
pub(super) mod files;
mod probe;
mod storage;

use gossip_core::container::Pull;
use gossip_core::pod::{Content, File, FsGroup, PodTask};
use gossip_core::spec::{Program, TaskSpec};
use serde::Serialize;
use serde_json::{Map, Value, json};

use self::environment::Environment;
use self::storage::Storage;
use super::machinery;
use super::pod::Translation;
use super::{entries, items};
use crate::frameworks::health_check::HealthCheck;
use crate::frameworks::json::{Bad, Field};

const FIELDS: [&str; 23] = [
    "lifecycle",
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
    pub(super) pod: PodTask,
}

fn quantity(text: &str) -> Option<f64> {
    machinery::quantity::parse(text).filter(|number| (0.0..1e18).contains(number))
}

impl Container {
    pub(super) fn read(
        context: &mut Translation<'_>,
        pod: &Field<'_>,
        field: &Field<'_>,
    ) -> Result<Self, Bad> {
        field.allow(&FIELDS)?;
        let mut it = Self::default();
        it.set("image", field.require("image")?.as_text()?);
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
        it.set("stop_signal", field.get("lifecycle")?.text("stopSignal")?);
        it.environment = Environment::read(context, field)?;
        let (mut entrypoint, mut arguments) = (field.texts("command")?, field.texts("args")?);
        let words =
            entrypoint.iter().chain(&arguments).map(|word| it.environment.expand(context, word));
        match words.collect::<Result<Option<Vec<_>>, Bad>>()? {
            Some(mut words) => (arguments, entrypoint) = (words.split_off(entrypoint.len()), words),
            None => it.pod.expands_command = true,
        }
        it.entrypoint = Some(entrypoint).filter(|it| !it.is_empty());
        it.set("command", arguments);
        it.resources(context, &field.get("resources")?)?;
        it.security(context, pod, &field.get("securityContext")?)?;
        for mount in field.list("volumeMounts")? {
            it.storage.add(context, pod, &mount)?;
        }
        let is_covered = |mount: &Value| {
            mount["mountPath"]
                .as_str()
                .is_some_and(|path| path.trim_end_matches('/') == files::ACCOUNT_PATH)
        };
        if context.mounts_token() && !items(&field.value["volumeMounts"]).any(is_covered) {
            it.storage.files.push(files::account(context));
        }
        let has_credentials = it.storage.files.iter().flat_map(|mount| &mount.files).any(|file| {
            matches!(file, File::One { content: Content::Token | Content::Certificate, .. })
        });
        it.pod.account = has_credentials.then(|| context.account().to_owned());
        for (name, default) in [
            ("terminationMessagePath", "/dev/termination-log"),
            ("terminationMessagePolicy", "File"),
        ] {
            if field.value[name] != default {
                context.warn_of(field, &[name])?;
            }
        }
        context.warn_of(field, &["resizePolicy"])?;
        probe::read(context, field, &mut it.pod)?;
        Ok(it)
    }

    pub(super) fn finish(&self, task: &mut TaskSpec) {
        task.env.extend(self.environment.literals.clone());
        // Kubernetes does not run an image's own health check.
        task.health = Some(HealthCheck::disabled());
        task.pod = Some(Box::new(PodTask {
            variables: self.environment.variables.clone(),
            files: self.storage.files.clone(),
            sub_paths: self.storage.sub_paths.clone(),
            ..self.pod.clone()
        }));
        if let Some(image) = task.run.image_mut()
            && !self.fields.contains_key("pull")
            && machinery::defaults::is_latest(&image.name)
        {
            image.pull = Pull::Newer;
        }
        if let Program::Container(it) = &mut task.run {
            it.entrypoint.clone_from(&self.entrypoint);
            (it.mounts, it.provided) = (self.storage.mounts.clone(), self.storage.provided.clone());
            it.memory_scratch.clone_from(&self.storage.memory_scratch);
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
            "fsGroupChangePolicy",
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
            (None, field) if field.value == true => {
                self.pod.refuses_root = true;
                if group.is_set() {
                    context.warn(&group, "it has no effect without runAsUser");
                }
            }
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
        let on_root_mismatch = shared.text("fsGroupChangePolicy")? == Some("OnRootMismatch");
        self.pod.fs_group = shared.integer("fsGroup")?.map(|gid| FsGroup { gid, on_root_mismatch });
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
