//! Each place that may hold a password loses it, and keeps its name.

use gossip_core::container::{
    ContainerSpec, Hook, Hooks, ImageSpec, MountSpec, RootSpec, Share, ShareKind,
};
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use serde_json::json;

use super::*;
use crate::frameworks::DEFINITION_LABELS;

fn job() -> JobSpec {
    let root = RootSpec::Image(ImageSpec::named("app:1".to_owned()));
    let mut container = ContainerSpec::new(root, vec!["hunter2".to_owned()]);
    container.entrypoint = Some(vec!["serve".to_owned(), "-phunter2".to_owned()]);
    container.mounts.push(MountSpec::Share {
        share: Share {
            kind: ShareKind::Cifs,
            device: "//nas/data".to_owned(),
            options: "username=ann,password=a,,hunter2".to_owned(),
        },
        target: "/data".to_owned(),
        read_only: false,
        options: Default::default(),
    });
    let mut task = TaskSpec::of(Program::Container(Box::new(container)));
    task.env.insert("WORD".to_owned(), "hunter2".to_owned());
    task.backup_command = Some("WORD='a hunter2' dump".to_owned());
    let (argv, env) = (vec!["save".into(), "hunter2".into()], task.env.clone());
    let pre_stop = vec![Hook { argv, env, ..Hook::default() }];
    task.hooks = Some(Box::new(Hooks { post_start: pre_stop.clone(), pre_stop }));
    let tests = vec![
        HealthTest::Shell("redis-cli -a hunter2 ping".to_owned()),
        HealthTest::Port { port: 80, path: Some("/up?key=hunter2".to_owned()) },
    ];
    task.health = Some(HealthSpec { test: Some(HealthTest::All(tests)), ..HealthSpec::default() });
    let mut job = JobSpec::of_task("web".to_owned(), JobKind::Service, 1, task);
    for label in DEFINITION_LABELS {
        job.labels.insert(label.to_owned(), json!({ "env": { "WORD": "hunter2" } }).to_string());
    }
    job.labels.insert("traefik.enable".to_owned(), "shown".to_owned());
    job
}

#[test]
fn only_a_viewer_loses_the_values_of_a_job() {
    assert_eq!(job().shown_to(Role::Deployer), job());
    let text = format!("{:?}", job().shown_to(Role::Viewer));
    assert!(!text.contains("hunter2"), "{text}");
    for kept in ["WORD", "serve", "redis-cli", "/up", "username=ann", "shown"] {
        assert!(text.contains(kept), "{kept} in {text}");
    }
}

#[test]
fn a_redacted_job_is_recognized() {
    assert_eq!(placeholder_in(&job()), None);
    assert!(placeholder_in(&job().redacted()).is_some_and(|field| field.contains("WORD")));
}

#[test]
fn definitions_lose_their_values() {
    let pod = json!({ "containers": [{ "env": [{ "name": "kept", "value": "hunter2" }] }] });
    for definition in [
        json!({ "Env": ["kept=hunter2"], "Cmd": ["hunter2"], "Entrypoint": "run hunter2" }),
        json!({ "Healthcheck": { "Test": ["kept", "hunter2"] } }),
        json!({ "DriverConfig": { "Options": { "o": "addr=kept,user=ann%hunter2" } } }),
        json!({ "TaskTemplate": { "ContainerSpec": { "Command": ["kept"], "Args": ["hunter2"] } } }),
        json!({ "history": [{ "created_by": "kept WORD=hunter2 make" }] }),
        json!({ "cmd": "kept hunter2", "healthChecks": [{ "command": { "value": "hunter2" } }] }),
        json!({ "fetch": [{ "uri": "https://ann:a/?hunter2@kept/file?sig=hunter2" }] }),
        json!({ "docker": { "parameters": [{ "key": "kept", "value": "WORD=hunter2" }] } }),
        json!({ "driver_options": { "parameter": [{ "key": "kept", "value": "hunter2" }] } }),
        json!({ "httpGet": { "httpHeaders": [{ "name": "kept", "value": "hunter2" }] } }),
        json!({ "mountOptions": ["kept", "password=hunter2"] }),
        json!({ "metadata": { "annotations": { "last-applied": pod.to_string() } } }),
        json!({ "kind": "ControllerRevision", "data": pod }),
    ] {
        let text = definition.redacted().to_string();
        assert!(text.contains("kept") && !text.contains("hunter2"), "{text}");
    }
}

#[test]
fn labels_configs_and_references_stay() {
    for definition in [
        json!({ "Labels": { "cmd": "a b" }, "Entrypoint": [""], "Cmd": [], "Env": ["UNSET"] }),
        json!({ "kind": "ConfigMap", "data": { "command": "a b" } }),
        json!({ "env": [{ "name": "A", "valueFrom": { "secretKeyRef": { "key": "a" } } }] }),
    ] {
        assert_eq!(definition.clone().redacted(), definition);
    }
}
