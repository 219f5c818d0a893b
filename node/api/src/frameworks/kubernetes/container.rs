//! Translates one container of a pod into a task.

use std::collections::BTreeMap;

use gossip_core::container::{
    MountOptions, MountSpec, Provided, ProvidedMount, ReplicaField, normalize_path,
};
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::object::Kind;
use gossip_core::object_ref::ObjectRef;
use gossip_core::spec::{Program, TaskSpec};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::pod::Translation;
use super::workloads::template;
use super::{entries, items, meta, value_name};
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
    env: BTreeMap<String, String>,
    replica_env: BTreeMap<String, ReplicaField>,
    objects: BTreeMap<String, ObjectRef>,
    mounts: Vec<MountSpec>,
    provided: Vec<ProvidedMount>,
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
        it.environment(context, field)?;
        let expanded = |name| {
            Ok::<_, Bad>(field.texts(name)?.iter().map(|word| it.expand(word)).collect::<Vec<_>>())
        };
        let (entrypoint, arguments) = (expanded("command")?, expanded("args")?);
        if it.replica_env.keys().chain(it.objects.keys()).any(|name| {
            entrypoint
                .iter()
                .chain(&arguments)
                .chain(it.env.values())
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
            it.mount(context, pod, &mount)?;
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
        it.health =
            live.or(Some(HealthSpec { test: Some(HealthTest::None), ..HealthSpec::default() }));
        it.readiness = probe(field, "readinessProbe")?
            .or(startup)
            .map(|it| HealthSpec { start_period_ms: None, ..it });
        Ok(it)
    }

    pub(super) fn has_volume(&self) -> bool {
        self.mounts.iter().any(|it| matches!(it, MountSpec::Volume { .. }))
    }

    pub(super) fn finish(&self, task: &mut TaskSpec) {
        task.env.extend(self.env.clone());
        task.object_refs = self.objects.values().cloned().collect();
        (task.health, task.readiness) = (self.health.clone(), self.readiness.clone().map(Box::new));
        if let Program::Container(it) = &mut task.run {
            (it.entrypoint, it.replica_env) = (self.entrypoint.clone(), self.replica_env.clone());
            (it.mounts, it.provided) = (self.mounts.clone(), self.provided.clone());
        }
    }

    fn set(&mut self, field: &str, value: impl Serialize) {
        self.fields
            .extend(Some(json!(value)).filter(|it| !it.is_null()).map(|it| (field.to_owned(), it)));
    }

    /// Replaces `$(NAME)` by a variable that is defined so far, and `$$` by `$`.
    fn expand(&self, text: &str) -> String {
        let (mut done, mut rest) = (String::new(), text);
        while let Some((before, after)) =
            rest.split_once('$').filter(|_| done.len() <= gossip_core::spec::SPEC_BYTES_MAX)
        {
            let known = after
                .strip_prefix('(')
                .and_then(|it| it.split_once(')'))
                .and_then(|(name, tail)| Some((self.env.get(name)?.as_str(), tail)));
            let (value, tail) = known.unwrap_or(("$", after.strip_prefix('$').unwrap_or(after)));
            done.extend([before, value]);
            rest = tail;
        }
        done + rest
    }

    /// A later definition replaces an earlier one of any kind.
    fn forget(&mut self, name: &str) {
        self.env.remove(name);
        self.replica_env.remove(name);
        self.objects.remove(name);
    }

    fn variable_from(&mut self, name: String, object: &Value, key: &str) {
        self.forget(&name);
        match object["data"][key].as_str().filter(|_| object["kind"] == "ConfigMap") {
            Some(value) => _ = self.env.insert(name, value.to_owned()),
            None => self.grant(object, key, name, true),
        }
    }

    fn grant(&mut self, object: &Value, key: &str, target: String, env: bool) {
        let kind = if object["kind"] == "Secret" { Kind::Secret } else { Kind::Config };
        self.objects.insert(
            target.clone(),
            ObjectRef { kind, source: value_name(meta(object, "name"), key), target, env },
        );
    }

    fn environment(
        &mut self,
        context: &mut Translation<'_>,
        container: &Field<'_>,
    ) -> Result<(), Bad> {
        for source in container.list("envFrom")? {
            let (kind, from) = if source.get("secretRef")?.is_set() {
                ("Secret", source.get("secretRef")?)
            } else {
                ("ConfigMap", source.require("configMapRef")?)
            };
            let Some(object) = context.find(
                kind,
                from.require("name")?.as_text()?,
                from.value["optional"] == true,
            ) else {
                continue;
            };
            for (key, _) in entries(&object["data"]) {
                self.variable_from(
                    format!("{}{key}", source.text("prefix")?.unwrap_or_default()),
                    object,
                    key,
                );
            }
        }
        for variable in container.list("env")? {
            let (name, from) =
                (variable.require("name")?.as_text()?.to_owned(), variable.get("valueFrom")?);
            from.allow(&["fieldRef", "secretKeyRef", "configMapKeyRef"])?;
            let keyed = [
                ("Secret", from.get("secretKeyRef")?),
                ("ConfigMap", from.get("configMapKeyRef")?),
            ]
            .into_iter()
            .find(|it| it.1.is_set());
            if let Some((kind, from)) = keyed {
                let (of, key, is_optional) = (
                    from.require("name")?.as_text()?,
                    from.require("key")?.as_text()?,
                    from.value["optional"] == true,
                );
                match context.find(kind, of, is_optional).filter(|it| keys(it).any(|it| it == key))
                {
                    Some(object) => self.variable_from(name, object, key),
                    None if is_optional => {}
                    None => context.lacks(format!("{kind} {of:?} has no key {key:?}")),
                }
                continue;
            }
            let (object, path) = (context.object, from.get("fieldRef")?.get("fieldPath")?);
            let value = match path.value.as_str() {
                None => Ok(self.expand(variable.text("value")?.unwrap_or_default())),
                Some("status.podIP" | "status.podIPs") => Err(ReplicaField::Address),
                Some("spec.nodeName") => Err(ReplicaField::NodeName),
                Some("metadata.name") if object["kind"] != "Pod" => Err(ReplicaField::Name),
                Some("metadata.uid") if object["kind"] == "Pod" => {
                    Ok(meta(object, "uid").to_owned())
                }
                Some(it @ ("metadata.name" | "metadata.namespace")) => {
                    Ok(meta(object, &it["metadata.".len()..]).to_owned())
                }
                Some(other) => {
                    let parts = other
                        .strip_prefix("metadata.")
                        .and_then(|it| it.strip_suffix("']")?.split_once("['"));
                    let (map, key) =
                        parts.ok_or_else(|| path.invalid("this value is not supported"))?;
                    Ok(template(object)["metadata"][map][key]
                        .as_str()
                        .unwrap_or_default()
                        .to_owned())
                }
            };
            self.forget(&name);
            match value {
                Ok(text) => _ = self.env.insert(name, text),
                Err(on_node) => _ = self.replica_env.insert(name, on_node),
            }
        }
        Ok(())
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

    fn mount(
        &mut self,
        context: &mut Translation<'_>,
        pod: &Field<'_>,
        mount: &Field<'_>,
    ) -> Result<(), Bad> {
        mount.allow(&["name", "mountPath", "readOnly", "subPath"])?;
        let (name, target) = (
            mount.require("name")?.as_text()?,
            normalize_path(mount.require("mountPath")?.as_text()?),
        );
        let volume = pod
            .list("volumes")?
            .into_iter()
            .find(|it| it.value["name"] == name)
            .ok_or_else(|| mount.invalid(format!("there is no volume {name:?}")))?;
        volume.allow(&[
            "name",
            "emptyDir",
            "configMap",
            "secret",
            "persistentVolumeClaim",
            "hostPath",
        ])?;
        let (read_only, options) = (mount.value["readOnly"] == true, MountOptions::default());
        let keyed = [
            ("Secret", "secretName", volume.get("secret")?),
            ("ConfigMap", "name", volume.get("configMap")?),
        ]
        .into_iter()
        .find(|it| it.2.is_set());
        if let Some((kind, field, source)) = keyed {
            if source.value["defaultMode"]
                .as_u64()
                .is_some_and(|mode| mode & 0o111 != 0 || mode & 0o004 == 0)
            {
                context.warn(&source.get("defaultMode")?, "the files have mode 0444");
            }
            let Some(object) = context.find(
                kind,
                source.require(field)?.as_text()?,
                source.value["optional"] == true,
            ) else {
                return Ok(());
            };
            let chosen = items(&source.value["items"])
                .filter_map(|it| it["key"].as_str().zip(it["path"].as_str()));
            let files: Vec<_> = if source.get("items")?.is_empty() {
                keys(object).map(|it| (it.as_str(), it.as_str())).collect()
            } else {
                chosen.collect()
            };
            let only = mount.text("subPath")?.filter(|it| !it.is_empty());
            if only.is_some_and(|only| files.iter().all(|it| it.1 != only))
                || files.iter().any(|it| keys(object).all(|key| key != it.0))
            {
                context.lacks(format!(
                    "{kind} {:?} lacks a key that the volume {name:?} names",
                    meta(object, "name")
                ));
            }
            for (key, path) in files.into_iter().filter(|it| only.is_none_or(|only| it.1 == only)) {
                self.grant(
                    object,
                    key,
                    if only.is_some() {
                        target.clone()
                    } else {
                        normalize_path(&format!("{target}/{path}"))
                    },
                    false,
                );
            }
            // It hides what the image has in that directory.
            self.mounts.extend(only.is_none().then_some(MountSpec::Tmpfs {
                target,
                bytes: Some(1 << 20),
                mode: Some(0o755),
                options,
            }));
            return Ok(());
        }
        mount.refuse(&["subPath"])?;
        if let Some(claim) = volume.get("persistentVolumeClaim")?.text("claimName")? {
            context.find("PersistentVolumeClaim", claim, false);
            let read_only = read_only || volume.value["persistentVolumeClaim"]["readOnly"] == true;
            self.mounts.push(MountSpec::Volume {
                name: claim.to_owned(),
                target,
                read_only,
                options,
            });
        } else if let Some(path) = volume.get("hostPath")?.text("path")? {
            let must_exist = volume.value["hostPath"]["type"]
                .as_str()
                .is_some_and(|it| !["", "DirectoryOrCreate"].contains(&it));
            self.mounts.push(MountSpec::Bind {
                source: normalize_path(path),
                target,
                read_only,
                options: MountOptions { must_exist, ..options },
            });
        } else if volume.value["emptyDir"]["medium"] == "Memory"
            && items(&pod.value["containers"]).chain(items(&pod.value["initContainers"])).count()
                == 1
        {
            let bytes = volume.value["emptyDir"]["sizeLimit"]
                .as_str()
                .and_then(quantity)
                .map(|it| it as u64);
            self.mounts.push(MountSpec::Tmpfs { target, bytes, mode: None, options });
        } else {
            context.warn_of(&volume.get("emptyDir")?, &["medium", "sizeLimit"])?;
            self.provided.push(ProvidedMount {
                target,
                read_only,
                source: Provided::Scratch(name.to_owned()),
            });
        }
        Ok(())
    }
}

fn probe(container: &Field<'_>, name: &str) -> Result<Option<HealthSpec>, Bad> {
    let Some(probe) = Some(container.get(name)?).filter(Field::is_set) else { return Ok(None) };
    probe.allow(&[
        "exec",
        "httpGet",
        "tcpSocket",
        "initialDelaySeconds",
        "periodSeconds",
        "timeoutSeconds",
        "failureThreshold",
        "successThreshold",
    ])?;
    let (http, tcp) = (probe.get("httpGet")?, probe.get("tcpSocket")?);
    http.allow(&["path", "port", "scheme"])?;
    tcp.allow(&["port"])?;
    if http.text("scheme")?.is_some_and(|it| it != "HTTP")
        || probe.integer::<u32>("successThreshold")?.is_some_and(|it| it > 1)
    {
        return Err(probe.invalid("only the scheme HTTP and a successThreshold of 1 are supported"));
    }
    let port = |of: &Field<'_>| {
        let field = of.require("port")?;
        let named = items(&container.value["ports"])
            .find(|it| it["name"] == *field.value)
            .map_or(field.value, |it| &it["containerPort"]);
        named
            .as_u64()
            .and_then(|it| u16::try_from(it).ok())
            .ok_or_else(|| field.invalid("use a number or the name of a port of this container"))
    };
    let test = match (http.is_set(), tcp.is_set()) {
        (true, _) => HealthTest::Port {
            port: port(&http)?,
            path: Some(format!(
                "/{}",
                http.text("path")?.unwrap_or_default().trim_start_matches('/')
            )),
        },
        (_, true) => HealthTest::Port { port: port(&tcp)?, path: None },
        _ => HealthTest::Command(probe.require("exec")?.texts("command")?),
    };
    let ms = |name: &str, default: u64| {
        Ok::<_, Bad>(
            Some(
                probe.integer::<u32>(name)?.filter(|it| *it > 0).map_or(default, u64::from) * 1000,
            )
            .filter(|it| *it > 0),
        )
    };
    Ok(Some(HealthSpec {
        test: Some(test),
        interval_ms: ms("periodSeconds", 10)?,
        timeout_ms: ms("timeoutSeconds", 1)?,
        start_period_ms: ms("initialDelaySeconds", 0)?,
        retries: Some(probe.integer("failureThreshold")?.filter(|it| *it > 0).unwrap_or(3)),
        spares: false,
    }))
}
