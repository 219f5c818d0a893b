//! Manifests, from their text to their jobs.

use gossip_core::container::Pull;
use gossip_core::moment::WallTime;
use gossip_core::spec::{JobKind, OnLoss};
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::selector::Selector;
use super::workloads::{Translated, translate};
use super::*;
use crate::frameworks::json::Bad;

const WEB: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {zone: attic}
      initContainers: [{name: fill, image: tools, volumeMounts: [{name: html, mountPath: /html}]}]
      containers:
      - name: web
        image: nginx
        args: ['$(GREETING)', '$$(GREETING)', '$(UNSET)']
        envFrom: [{configMapRef: {name: settings}}]
        env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
        ports: [{name: http, containerPort: 80}]
        resources: {requests: {cpu: 250m, memory: 64Mi}, limits: {cpu: 1}}
        readinessProbe: {httpGet: {port: http}}
        volumeMounts: [{name: html, mountPath: /html}]
      volumes: [{name: html, emptyDir: {}}]
";

fn job(object: &Value, others: &[&Value]) -> Result<Translated, Bad> {
    let resource = Resource::of_object(object).unwrap_or(Resource::Deployment);
    translate(
        resource,
        &admission::admit(resource, "shop", object, None, None, (WallTime(0), 1))?.object,
        others,
    )
}

fn web() -> Value {
    manifests(WEB).expect("valid").remove(0)
}

#[test]
fn a_deployment_becomes_a_service_once_its_config_map_exists() {
    assert!(job(&web(), &[]).expect("valid").missing.is_some());
    let settings = json!({
        "kind": "ConfigMap",
        "metadata": { "name": "settings" },
        "data": { "GREETING": "hi" },
    });
    let Translated { spec, missing, warnings } = job(&web(), &[&settings]).expect("valid");
    assert_eq!((missing, warnings.len()), (None, 0));
    assert!(
        spec.pod().is_some_and(|pod| pod.has_sandbox && pod.expands_command && pod.defines("IP"))
    );
    assert_eq!(
        spec,
        job(&web(), &[]).expect("valid").spec,
        "the job has no value of the ConfigMap"
    );
    let (group, main) = (&spec.groups[0], &spec.groups[0].tasks[0]);
    assert_eq!(
        (spec.reference().as_str(), spec.kind, group.count),
        ("shop/web", JobKind::Service, 4)
    );
    assert_eq!(
        (main.resources.cpu_milli, main.resources.memory_bytes, main.limits.cpu_milli),
        (250, 64 << 20, Some(1000))
    );
    let container = main.run.container().expect("a container");
    assert_eq!(container.argv, ["$(GREETING)", "$$(GREETING)", "$(UNSET)"]);
    let containers = group.tasks.iter().filter_map(|task| task.run.container());
    assert_eq!(Vec::from_iter(containers.map(|container| container.runs_first)), [false, true]);
    assert_eq!(group.constraints[0].to_string(), "node.labels.zone==attic");
}

#[test]
fn unknown_and_unsupported_fields_are_named() {
    for (field, value) in [("replicaz", json!(1)), ("runtimeClassName", json!("gvisor"))] {
        let mut object = web();
        object["spec"]["template"]["spec"][field] = value;
        assert!(
            job(&object, &[])
                .expect_err(field)
                .to_string()
                .contains(&format!("spec.template.spec.{field}"))
        );
    }
}

#[test]
fn a_stored_secret_has_no_value() {
    let applied = json!({ "stringData": { "a": "hunter2" } }).to_string();
    let sent = json!({
        "metadata": {
            "name": "s",
            "annotations": { "kubectl.kubernetes.io/last-applied-configuration": applied },
        },
        "stringData": { "a": "hunter2" },
    });
    let mut object =
        admission::admit(Resource::Secret, "shop", &sent, None, None, (WallTime(0), 1))
            .expect("valid")
            .object;
    assert_eq!(secrets::contents(&object), [("a".to_owned(), Some(b"hunter2".to_vec()))]);
    secrets::redact(&mut object);
    assert!(["hunter2", "aHVudGVyMg"].iter().all(|it| !object.to_string().contains(it)));
    assert_eq!(secrets::contents(&object), [("a".to_owned(), None)]);
}

#[test]
fn selectors_follow_kubernetes() {
    let object = json!({ "metadata": { "name": "p", "labels": { "a/b": "1", "c": "2" } } });
    for (labels, expected) in [
        ("a/b=1,c==2", true),
        ("d!=true", true),
        ("c!=2", false),
        ("c in (1, 2),a/b", true),
        ("c notin (2)", false),
        ("!d", true),
        ("d", false),
    ] {
        assert_eq!(
            Selector::parse(labels, "metadata.name=p").expect(labels).matches(&object),
            expected,
            "{labels}"
        );
    }
    assert!(Selector::parse("a in 1", "").is_err() && Selector::parse("", "spec.other=1").is_err());
}

#[test]
fn a_damaged_manifest_is_refused_or_makes_a_valid_job() {
    let mut random = rand::rngs::StdRng::seed_from_u64(42);
    let mut accepted = 0;
    for _ in 0..1000 {
        let (mut text, at) = (WEB.to_owned(), random.random_range(0..WEB.len() - 4));
        text.replace_range(
            at..at + random.random_range(0..4),
            ["", "0", "-1", "[]", "{}", "null", "x", "$("][random.random_range(0..8)],
        );
        for done in manifests(&text).into_iter().flatten().filter_map(|it| job(&it, &[]).ok()) {
            assert!(done.spec.check().is_ok(), "{text}");
            accepted += 1;
        }
    }
    assert!((1..1000).contains(&accepted), "{accepted}");
}

#[test]
fn a_manifest_may_have_any_line_ending() {
    for ending in ["\r\n", "\r"] {
        let text = WEB.replace('\n', ending);
        assert!(is_manifest(&text));
        assert_eq!(manifests(&text), Ok(vec![web()]));
    }
}

#[test]
fn a_pod_from_kube_node_is_admitted() {
    let check = |immutable: Value| {
        let spec = json!({ "containers": [{ "name": "main", "image": "app:1" }] });
        let pod = json!({ "metadata": { "name": "copy" }, "spec": spec, "immutable": immutable });
        super::admission::check_new(Resource::Pod, "default", &pod)
    };
    assert_eq!(check(Value::Null), Ok(()));
    assert!(check(true.into()).is_err());
}

#[test]
fn only_the_tag_latest_without_a_policy_is_checked_at_its_registry() {
    let pull = |object: &Value| {
        let spec = job(object, &[]).expect("valid").spec;
        spec.groups[0].tasks[0].run.image().expect("an image").pull
    };
    let with = |image: &str, policy: Option<&str>| {
        let mut object = web();
        let container = &mut object["spec"]["template"]["spec"]["containers"][0];
        container["image"] = image.into();
        policy.into_iter().for_each(|policy| container["imagePullPolicy"] = policy.into());
        object
    };
    for (image, policy, expected) in [
        ("nginx", None, Pull::Newer),
        ("registry.local:5000/nginx:latest", None, Pull::Newer),
        ("nginx:1", None, Pull::Missing),
        ("nginx", Some("IfNotPresent"), Pull::Missing),
        ("nginx", Some("Always"), Pull::Always),
    ] {
        assert_eq!(pull(&with(image, policy)), expected, "{image} {policy:?}");
    }
    let (mut unchanged, stored) = (with("nginx", None), with("nginx", Some("IfNotPresent")));
    machinery::defaults::keep_pull_policies(&mut unchanged, &stored);
    assert_eq!(unchanged, stored);
}

#[test]
fn a_bare_pod_waits_for_its_node_unless_its_claim_decides() {
    let on_loss = |patch: &Value| {
        let mut pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": { "name": "once" },
            "spec": { "containers": [{ "name": "main", "image": "app:1" }] },
        });
        json_patch::merge(&mut pod, patch);
        job(&pod, &[]).expect("valid").spec.on_loss
    };
    let claim = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data" } });
    for (patch, expected) in [
        (json!({}), OnLoss::Wait),
        (json!({ "spec": { "restartPolicy": "OnFailure" } }), OnLoss::Wait),
        (json!({ "spec": { "volumes": [claim] } }), OnLoss::Replace),
        (json!({ "metadata": { "annotations": { HEALS_ANNOTATION: "true" } } }), OnLoss::Replace),
    ] {
        assert_eq!(on_loss(&patch), expected, "{patch}");
    }
    assert_eq!(job(&web(), &[]).expect("valid").spec.on_loss, OnLoss::Replace);
}
