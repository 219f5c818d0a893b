//! Translates between a Swarm service's spec and a job.

use gossip_core::container::ImageSpec;
use gossip_core::container::PortSpec;
use gossip_core::spec::{JobKind, JobSpec, Streams};
use serde_json::{Value, json};
use starling_agent::host::launch::request::check_flags;
use starling_api::frameworks::docker::translate::{Translation, capitalize, is_unset, set_fields};
use starling_api::frameworks::docker::{SPEC_LABEL, user_labels};
use starling_api::frameworks::docker::{TEMPLATE_HINT, has_template};
use starling_api::frameworks::rebase::{REPLACED_WHOLE, rebase, unpin_images, unpin_values};

use crate::docker::{Call, Refusal, entries, items, networks, text, words};

const IMAGE: &str = "/TaskTemplate/ContainerSpec/Image";
const REPLICAS: &str = "/Mode/Replicated/Replicas";
const FORCE: &str = "/TaskTemplate/ForceUpdate";

/// Fields of a service's container, and their places in the configuration of a plain one.
const CONTAINER: [(&str, &str); 13] = [
    ("Image", "Image"),
    ("Args", "Cmd"),
    ("Command", "Entrypoint"),
    ("Env", "Env"),
    ("Dir", "WorkingDir"),
    ("User", "User"),
    ("Hostname", "Hostname"),
    ("TTY", "Tty"),
    ("OpenStdin", "OpenStdin"),
    ("StopSignal", "StopSignal"),
    ("Healthcheck", "Healthcheck"),
    ("Labels", "Labels"),
    ("Mounts", "Mounts"),
];
const HOST: [(&str, &str); 11] = [
    ("ReadOnly", "ReadonlyRootfs"),
    ("Init", "Init"),
    ("Groups", "GroupAdd"),
    ("Sysctls", "Sysctls"),
    ("CapabilityAdd", "CapAdd"),
    ("CapabilityDrop", "CapDrop"),
    ("Ulimits", "Ulimits"),
    ("OomScoreAdj", "OomScoreAdj"),
    ("DNSConfig/Nameservers", "Dns"),
    ("DNSConfig/Search", "DnsSearch"),
    ("DNSConfig/Options", "DnsOptions"),
];
/// These fields of `Privileges` confine a container, so a warning is not enough.
const PROFILES: [&str; 5] = [
    "SELinuxContext/User",
    "SELinuxContext/Role",
    "SELinuxContext/Type",
    "SELinuxContext/Level",
    "Seccomp/Profile",
];

/// What was sent, with what can also be changed elsewhere as it is now. A service that was not
/// created through this API shows only those parts and its ports.
pub(super) fn spec_of(call: &Call, job: &JobSpec) -> Value {
    let (group, sent) = (
        job.groups.first(),
        job.labels.get(SPEC_LABEL).and_then(|it| serde_json::from_str::<Value>(it).ok()),
    );
    let task = group.and_then(|it| it.tasks.first());
    let ingress = group.and_then(|it| it.networking()).into_iter().flat_map(|it| &it.ingress);
    let ports = ingress.flat_map(|range| PortSpec::from(range).singles()).map(|it| {
        json!({
            "Protocol": if it.udp { "udp" } else { "tcp" },
            "TargetPort": it.container,
            "PublishedPort": it.host,
            "PublishMode": "ingress",
        })
    });
    let is_sound = |it: &Value| it["TaskTemplate"]["ContainerSpec"].is_object();
    let mut spec = sent.filter(is_sound).unwrap_or_else(|| {
        json!({
            "Labels": user_labels(&job.labels),
            "EndpointSpec": { "Mode": "vip", "Ports": ports.collect::<Vec<_>>() },
        })
    });
    spec["Name"] = call.shown(&job.namespace, &job.name).into();
    spec["Mode"] = if job.global {
        json!({ "Global": {} })
    } else if job.kind == JobKind::Batch {
        json!({ "ReplicatedJob": { "MaxConcurrent": job.max_concurrent, "TotalCompletions": group.map(|it| it.count) } })
    } else {
        json!({ "Replicated": { "Replicas": group.map(|it| it.count) } })
    };
    spec["TaskTemplate"]["ContainerSpec"]["Image"] =
        task.and_then(|it| it.run.image()).map_or("<process>", |it| &it.name).into();
    spec["TaskTemplate"]["ForceUpdate"] = job.update.anew.into();
    spec
}

/// Adds the update settings that are in effect. A rollback uses them too.
pub(super) fn insert_defaults(spec: &mut Value, job: &JobSpec) {
    let it = &job.update;
    for (field, rolls_back) in [("UpdateConfig", it.rolls_back), ("RollbackConfig", false)] {
        if spec[field].is_null() {
            spec[field] = json!({
                "Parallelism": it.parallelism,
                "Monitor": it.monitor_ms.saturating_mul(1_000_000),
                "FailureAction": if rolls_back { "rollback" } else { "pause" },
                "Order": if it.starts_first { "start-first" } else { "stop-first" },
            });
        }
    }
}

fn take(spec: &mut Value, pointer: &str) -> Value {
    spec.pointer_mut(pointer).map(Value::take).unwrap_or_default()
}

/// Changes the replicas, the image or the restart counter of a service that was not created here.
fn adjust(call: &Call, mut wanted: Value, old: &JobSpec) -> Result<JobSpec, Refusal> {
    let (mut shown, mut job) = (spec_of(call, old), old.as_asked());
    let [(replicas, _), (image, old_image), (force, _)] =
        [REPLICAS, IMAGE, FORCE].map(|it| (take(&mut wanted, it), take(&mut shown, it)));
    let value =
        |of: &Value, path: &String| of.pointer(&format!("/{}", path.replace('.', "/"))).cloned();
    let is_same = |path: &String| {
        path.starts_with("Labels.")
            || value(&wanted, path) == value(&shown, path)
            || ["TaskTemplate.Runtime", "TaskTemplate.ContainerSpec.Isolation"]
                .contains(&path.as_str())
    };
    if !set_fields(&wanted).iter().chain(&set_fields(&shown)).all(is_same)
        || entries(&wanted["Labels"]).ne(entries(&shown["Labels"]))
    {
        return Err(Refusal::unsupported(
            "this change of a service that was not created through the Docker API",
            "use `starling update`",
        ));
    }
    job.groups.iter_mut().for_each(|it| {
        it.count = replicas.as_u64().and_then(|it| it.try_into().ok()).unwrap_or(it.count)
    });
    job.update.anew = force.as_u64().and_then(|it| it.try_into().ok()).unwrap_or(0);
    job.tasks_mut()
        .take(1)
        .filter_map(|it| it.run.image_mut())
        .filter(|_| image != old_image)
        .for_each(|it| *it = ImageSpec::named(text(&image).to_owned()));
    Ok(job)
}

/// An update keeps what another front end has changed and the Swarm spec does not show.
pub(super) async fn update(
    call: &Call,
    sent: Value,
    current: &JobSpec,
) -> Result<(JobSpec, Vec<String>), Refusal> {
    let (new, mut warnings) = job(call, sent, Some(current)).await?;
    let old = job(call, spec_of(call, current), Some(current)).await.ok();
    let Some((old, _)) = old.filter(|_| current.labels.contains_key(SPEC_LABEL)) else {
        warnings.extend(current.labels.contains_key(SPEC_LABEL).then(|| REPLACED_WHOLE.to_owned()));
        return Ok((new, warnings));
    };
    let mut merged = rebase(&old, &new, current)?;
    let is_scaled = old.groups.iter().zip(&new.groups).any(|(old, new)| old.count != new.count);
    if !is_scaled || !old.runs_like(&new) || old.update.anew != new.update.anew {
        unpin_images(&mut merged, &new);
        unpin_values(&mut merged);
    }
    Ok((merged, warnings))
}

pub(super) async fn job(
    call: &Call,
    mut sent: Value,
    old: Option<&JobSpec>,
) -> Result<(JobSpec, Vec<String>), Refusal> {
    capitalize(&mut sent);
    if old.is_some_and(|it| it.kind == JobKind::Batch) {
        return Err(Refusal::unsupported("updating a job", "remove it and create it again"));
    }
    if let Some(old) = old.filter(|it| !it.labels.contains_key(SPEC_LABEL)) {
        return adjust(call, sent, old).map(|it| (it, Vec::new()));
    }
    // `docker service update --network-rm` looks for a network by its id.
    for pointer in ["/TaskTemplate/Networks", "/Networks"] {
        let Some(all) = sent.pointer_mut(pointer).and_then(Value::as_array_mut) else { continue };
        for attachment in all {
            let Some(target) = attachment.get_mut("Target") else { continue };
            let mut network = networks::find(call, text(target)).await?;
            *target = network["Id"].take();
        }
    }
    let (mut left, mut config) = (sent.clone(), json!({ "HostConfig": {} }));
    let mut of_container =
        |name: &str| take(&mut left, &format!("/TaskTemplate/ContainerSpec/{name}"));
    CONTAINER.into_iter().for_each(|(from, to)| config[to] = of_container(from));
    HOST.into_iter().for_each(|(from, to)| config["HostConfig"][to] = of_container(from));
    if let Some(field) =
        ["Hostname", "Env", "Mounts"].into_iter().find(|field| has_template(&config[field]))
    {
        return Err(Refusal::unsupported(format!("templates in {field}"), TEMPLATE_HINT));
    }
    config["HostConfig"]["Mounts"] = config["Mounts"].take();
    let hosts = words(&of_container("Hosts")).into_iter().filter_map(|line| {
        line.split_once(' ').map(|(ip, names)| {
            names.split_whitespace().map(|it| format!("{it}:{ip}")).collect::<Vec<_>>()
        })
    });
    config["HostConfig"]["ExtraHosts"] = hosts.flatten().collect();
    config["StopTimeout"] =
        json!(of_container("StopGracePeriod").as_u64().map(|it| it.div_ceil(1_000_000_000)));
    config["HostConfig"]["SecurityOpt"] = json!(
        (of_container("Privileges/NoNewPrivileges") == true).then_some(["no-new-privileges"])
    );
    for name in PROFILES {
        if !is_unset(&of_container(&format!("Privileges/{name}"))) {
            let field = format!("Privileges.{}", name.replace('/', "."));
            return Err(Refusal::unsupported(field, "remove it to use the default confinement"));
        }
    }
    let (grants, _isolation) = (
        [
            ("secret", "SecretName", of_container("Secrets")),
            ("config", "ConfigName", of_container("Configs")),
        ],
        of_container("Isolation"),
    );
    for (from, to) in [("NanoCPUs", "NanoCpus"), ("MemoryBytes", "Memory"), ("Pids", "PidsLimit")] {
        config["HostConfig"][to] =
            take(&mut left, &format!("/TaskTemplate/Resources/Limits/{from}"));
    }
    let driver = take(&mut left, "/TaskTemplate/LogDriver");
    config["HostConfig"]["LogConfig"] =
        json!({ "Type": driver["Name"], "Config": driver["Options"] });
    config["Labels"] = entries(&take(&mut left, "/Labels"))
        .chain(entries(&config["Labels"]))
        .map(|(key, it)| (key.clone(), it.clone()))
        .collect();
    for network in items(&take(&mut left, "/TaskTemplate/Networks"))
        .chain(items(&take(&mut left, "/Networks")))
    {
        let name = networks::reference(call, text(&network["Target"])).await?;
        config["HostConfig"]["NetworkMode"] = name.clone().into();
        config["NetworkingConfig"]["EndpointsConfig"][name] =
            json!({ "Aliases": network["Aliases"], "DriverOpts": network["DriverOpts"] });
    }
    // A request for replicas cannot have these, because `starling run` would attach to them.
    let streams = match (config["Tty"].take() == true, config["OpenStdin"].take() == true) {
        (true, _) => Streams::Terminal,
        (false, true) => Streams::Input,
        (false, false) => Streams::Closed,
    };
    let mut it = Translation::new(&config);
    for (field, name, grant) in
        grants.iter().flat_map(|(field, name, all)| items(all).map(move |it| (field, name, it)))
    {
        let file = &grant["File"];
        let [uid, gid] =
            ["UID", "GID"].map(|id| file[id].as_str().filter(|id| !id.is_empty()).unwrap_or("0"));
        let mode = file["Mode"].as_u64().filter(|mode| *mode != 0).unwrap_or(0o444);
        it.push(
            field,
            format!(
                "source={},target={},uid={uid},gid={gid},mode={mode:o}",
                text(&grant[name]),
                file["Name"].as_str().unwrap_or(text(&grant[name]))
            ),
        );
    }
    let name = take(&mut left, "/Name")
        .as_str()
        .filter(|it| !it.is_empty())
        .map_or_else(|| format!("service-{:08x}", rand::random::<u32>()), str::to_owned);
    it.set("name", old.map_or(name, |it| it.name.clone()).into());
    it.set("namespace", old.map_or(call.namespace(), |it| &it.namespace).into());
    scheduling(&mut it, &mut left)?;
    let force = take(&mut left, FORCE).as_u64().and_then(|it| it.try_into().ok()).unwrap_or(0);
    let mut job = it.finish(None, check_flags)?;
    it.warnings.extend(
        set_fields(&left)
            .iter()
            .map(|it| format!("{it} is not supported by Starling and has no effect")),
    );
    // Swarm creates a source only with `CreateMountpoint`.
    for group in &mut job.groups {
        let created = group.mounts().filter_map(|mount| match mount {
            gossip_core::container::MountSpec::Bind { source, options, .. }
                if !options.must_exist =>
            {
                Some(source.clone())
            }
            _ => None,
        });
        group.sources_to_create = created.collect();
    }
    job.update.anew = force;
    job.tasks_mut().for_each(|it| it.streams = streams);
    let sent = sent.to_string();
    // Docker's client would resolve the tag for a creation, a new image and a repeated deployment,
    // but not for a scaling.
    let is_repeated = old.is_some_and(|old| old.labels.get(SPEC_LABEL) == Some(&sent));
    for image in job.tasks_mut().filter_map(|task| task.run.image_mut()) {
        let is_known = old.is_some_and(|old| old.images().any(|own| own.name == image.name));
        if is_repeated || !is_known {
            image.pull = gossip_core::container::Pull::Newer;
        }
    }
    job.labels.insert(SPEC_LABEL.to_owned(), sent);
    Ok((job, it.warnings))
}

fn scheduling(it: &mut Translation, left: &mut Value) -> Result<(), Refusal> {
    let mode = take(left, "/Mode");
    if mode.get("GlobalJob").is_some() {
        return Err(Refusal::unsupported("global jobs", "use the mode replicated-job"));
    }
    if let Some(job) = mode.get("ReplicatedJob") {
        let at_once = job["MaxConcurrent"].as_u64().unwrap_or(1);
        it.fields
            .insert("array".to_owned(), job["TotalCompletions"].as_u64().unwrap_or(at_once).into());
        it.set("max_concurrent", at_once.into());
        let policy = take(left, "/TaskTemplate/RestartPolicy");
        if policy["Condition"] == "none" {
            it.set("rerun", "never".into());
        } else {
            it.set(
                "restart",
                format!("on-failure:{}", policy["MaxAttempts"].as_u64().unwrap_or(0)).into(),
            );
        }
    } else if mode.get("Global").is_some() {
        it.set("global", true.into());
    } else {
        it.fields.insert(
            "replicas".to_owned(),
            mode["Replicated"]["Replicas"].as_u64().unwrap_or(1).into(),
        );
    }
    if left["TaskTemplate"]["RestartPolicy"]["Condition"] == "none" {
        return Err(Refusal::unsupported(
            "the restart condition none for a service",
            "use the mode replicated-job",
        ));
    }
    let defaults = [
        ("/TaskTemplate/RestartPolicy/Condition", "any"),
        ("/TaskTemplate/Runtime", "container"),
        ("/EndpointSpec/Mode", "vip"),
    ];
    for (pointer, default) in defaults {
        left.pointer_mut(pointer).filter(|it| *it == default).map(Value::take);
    }
    // Every node runs Linux, and the image decides the architectures.
    take(left, "/TaskTemplate/Placement/Platforms");
    // All nodes are managers.
    for constraint in words(&take(left, "/TaskTemplate/Placement/Constraints")) {
        match constraint.replace(' ', "").strip_prefix("node.role") {
            None => it.push("constraint", constraint),
            Some("==manager") => {}
            Some(_) => it
                .warnings
                .push("node.role has no effect: every node is manager and worker".to_owned()),
        }
    }
    for preference in items(&take(left, "/TaskTemplate/Placement/Preferences")) {
        let label = text(&preference["Spread"]["SpreadDescriptor"]);
        if label.starts_with("node.") {
            it.push("placement_pref", format!("spread={label}"));
        } else {
            it.warnings.push(format!("spreading over {label} has no effect; use node.labels.NAME"));
        }
    }
    it.set("replicas_max_per_node", take(left, "/TaskTemplate/Placement/MaxReplicas"));
    it.set("reserve_memory", take(left, "/TaskTemplate/Resources/Reservations/MemoryBytes"));
    it.set(
        "reserve_cpu",
        json!(
            take(left, "/TaskTemplate/Resources/Reservations/NanoCPUs")
                .as_f64()
                .filter(|it| *it > 0.0)
                .map(|it| format!("{:.3}", it / 1e9))
        ),
    );
    for resource in items(&take(left, "/TaskTemplate/Resources/Reservations/GenericResources"))
        .map(|it| &it["DiscreteResourceSpec"])
    {
        match text(&resource["Kind"]) {
            "" => return Err(Refusal::unsupported("named generic resources", "ask for an amount")),
            "gpu" | "NVIDIA-GPU" => it.set("gpus", resource["Value"].clone()),
            kind => it.push("generic_resource", format!("{kind}={}", resource["Value"])),
        }
    }
    it.fields.extend(
        take(left, "/UpdateConfig/Parallelism")
            .as_u64()
            .map(|count| ("update_parallelism".to_owned(), count.into())),
    );
    it.set("update_order", take(left, "/UpdateConfig/Order"));
    it.set(
        "update_monitor",
        json!(
            take(left, "/UpdateConfig/Monitor")
                .as_u64()
                .filter(|it| *it > 0)
                .map(|it| format!("{}ms", it / 1_000_000))
        ),
    );
    if left["UpdateConfig"]["FailureAction"] != "continue" {
        it.set("update_failure_action", take(left, "/UpdateConfig/FailureAction"));
    }
    for port in items(&take(left, "/EndpointSpec/Ports")) {
        let published = port["PublishedPort"]
            .as_u64()
            .filter(|it| *it > 0)
            .map_or(String::new(), |it| format!("published={it},"));
        let given = |name: &str, default: &'static str| {
            port[name].as_str().filter(|it| !it.is_empty()).unwrap_or(default)
        };
        it.push(
            "publish",
            format!(
                "{published}target={},protocol={},mode={}",
                port["TargetPort"],
                given("Protocol", "tcp"),
                given("PublishMode", "ingress")
            ),
        );
    }
    Ok(())
}
