//! The `/v1` job routes, driven with curl alone.

use std::process::Command;

use serde_json::{Map, Value, json};

use crate::support::{Host, Told, cluster, until};

fn curl(host: &Host, path: &str, flags: &[&str]) -> (u16, Value) {
    let mut command = Command::new("curl");
    command.args(["-sS", "--noproxy", "*", "--max-time", "60", "-w", "\n%{http_code}"]);
    command.arg("--unix-socket").arg(host.data().join("api.sock"));
    command.args(flags).arg(format!("http://localhost/v1/{path}"));
    let output = Told::from(command.output().expect("curl is installed")).ok();
    let (body, status) = output.rsplit_once('\n').expect("a status line");
    (status.parse().expect("a status"), serde_json::from_str(body).expect("JSON"))
}

fn get(host: &Host, path: &str) -> Value {
    let (status, body) = curl(host, path, &[]);
    assert_eq!(status, 200, "{path}: {body}");
    body
}

fn post(host: &Host, path: &str, body: Value, expected: u16) -> Value {
    let (status, reply) =
        curl(host, path, &["-H", "content-type: application/json", "-d", &body.to_string()]);
    assert_eq!(status, expected, "{path}: {reply}");
    reply
}

fn web(level: &str) -> Value {
    json!({ "jobs": { "web": {
        "exec": true, "command": ["sleep", "1000"], "replicas": 2.0, "memory": null,
        "env": { "LEVEL": level, "VERSION": 2.0 }, "update_monitor": "100ms",
    }}})
}

#[test]
fn curl_deploys_changes_and_rolls_back_a_service() {
    let hosts = cluster(1);
    let host = &hosts[0];
    let spec = || get(host, "jobs/web")["spec"].take();
    let env = || spec()["groups"][0]["tasks"][0]["env"].take();
    let act = |verb: &str| {
        let (status, reply) = curl(host, &format!("jobs/web/{verb}"), &["-X", "POST"]);
        assert_eq!(status, 202, "{verb}: {reply}");
    };
    let settle = |replicas: u32| {
        until("the rollout ends", || {
            let job = get(host, "jobs/web");
            job["running"] == replicas && job["updating"].is_null()
        })
    };

    assert_eq!(post(host, "apply", web("info"), 200)["items"][0]["done"], "started");
    settle(2);
    assert_eq!(post(host, "apply", web("info"), 200)["items"][0]["done"], "unchanged");
    let changes = json!([{ "field": "env.LEVEL", "from": "<redacted>", "to": "<redacted>" }]);
    assert_eq!(post(host, "diff", web("debug"), 200)["items"][0]["changes"], changes);
    assert_eq!(env(), json!({ "LEVEL": "info", "VERSION": "2.0" }));

    act("pause");
    assert_eq!(post(host, "apply", web("debug"), 200)["items"][0]["done"], "updated");
    assert_eq!(spec()["update"]["canaries"], 0);
    act("resume");
    settle(2);
    assert_eq!(env()["LEVEL"], "debug");
    act("rollback");
    assert_eq!(env()["LEVEL"], "info");

    post(host, "jobs/web/scale", json!({ "replicas": 3.0 }), 202);
    settle(3);
    let before = spec();
    act("restart");
    assert!(spec()["update"]["anew"].as_u64() > before["update"]["anew"].as_u64());
    assert_eq!(post(host, "jobs/web/dispatch", json!({}), 409)["error"]["code"], "not_a_batch");
}

#[test]
fn curl_dispatches_a_batch_and_pages_through_the_jobs() {
    let hosts = cluster(1);
    let host = &hosts[0];
    let command = ["sh", "-c", "exit $((BASE + $0))"];
    let template = json!({ "name": "sum", "exec": true, "cron": "@never", "command": command });
    post(host, "jobs", template, 202);
    let run = json!({ "name": "run", "env": { "BASE": "40" }, "args": ["2"] });
    post(host, "jobs/sum/dispatch", run, 202);
    assert_eq!(get(host, "jobs/run/wait")["exit_code"], 42);

    let (first, second) = (get(host, "jobs?limit=1"), get(host, "jobs?limit=1&offset=1"));
    assert_eq!((&first["next_offset"], &second["next_offset"]), (&json!(1), &Value::Null));
    assert_eq!(second["items"][0]["id"], get(host, "jobs")["items"][1]["id"]);
    assert_ne!(first["items"][0]["id"], second["items"][0]["id"]);
    assert_eq!(curl(host, "jobs?limit=0", &[]).0, 400);
}

#[test]
fn a_bad_field_is_refused_with_its_path_and_nothing_is_applied() {
    let hosts = cluster(1);
    for (field, mention) in [("memroy", "memory"), ("replicas", "many"), ("env_file", "env_file")] {
        let mut file = web("info");
        file["jobs"]["worker"] = json!({ "exec": true, "command": ["true"], field: "many" });
        let error = post(&hosts[0], "apply", file, 422).to_string();
        assert!(error.contains(&format!("jobs.worker.{field}")), "{error}");
        assert!(error.contains(mention), "{error}");
    }
    assert_eq!(get(&hosts[0], "jobs")["items"], json!([]));
}

#[test]
fn a_posted_spec_takes_both_spellings_and_reports_unknown_fields() {
    let hosts = cluster(1);
    let task = json!({
        "name": "main", "run": { "process": { "argv": ["true"] } }, "stop-grace-ms": 1234,
        "limits": { "memory_bytes": 33_554_432, "pidz": 5 },
    });
    let group = json!({ "name": "main", "count": 1, "tasks": [task] });
    let spec = json!({ "name": "a", "kind": "batch", "groups": [group] });
    let reply = post(&hosts[0], "jobs", json!({ "key": "k", "spec": spec }), 202);
    assert_eq!(reply["warnings"].as_array().map(Vec::len), Some(1), "{reply}");
    assert!(reply.to_string().contains("spec.groups[0].tasks[0].limits.pidz"), "{reply}");
    let stored = get(&hosts[0], "jobs/a")["spec"]["groups"][0]["tasks"][0].take();
    assert_eq!(stored["limits"]["memory-bytes"], 33_554_432);
    assert_eq!(stored["stop_grace_ms"], 1234);
}

#[test]
fn two_hundred_jobs_are_planned_together() {
    let hosts = cluster(1);
    let job = json!({ "exec": true, "command": ["true"], "reserve_cpu": 0.4 });
    let jobs: Map<String, Value> = (0..200).map(|n| (format!("job{n}"), job.clone())).collect();

    let report = post(&hosts[0], "diff", json!({ "jobs": jobs }), 200);

    let items = report["items"].as_array().expect("items");
    let with_open = |open: u32| items.iter().filter(|it| it["forecast"]["open"] == open).count();
    assert_eq!((with_open(0), with_open(1)), (2, 198), "one core fits two of them");
}

#[test]
fn every_reference_of_the_openapi_document_resolves() {
    let hosts = cluster(1);
    let document = get(&hosts[0], "openapi.json");
    assert_eq!(document["paths"]["/v1/apply"]["post"]["operationId"], "apply");
    assert!(document["components"]["schemas"]["JobRequest"]["properties"]["read_only"].is_object());
    for rest in document.to_string().split("\"$ref\":\"#").skip(1) {
        let pointer = rest.split('"').next().expect("a reference");
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
}
