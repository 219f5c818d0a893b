//! Fuzz targets for what other systems' clients send: Compose, Kubernetes, Mesos and Marathon.

use std::path::Path;

use gossip_core::moment::WallTime;
use gossip_core::spec::JobSpec;
use serde_json::{Value, json};
use starling_api::file::{self, compose};
use starling_api::frameworks::kubernetes::machinery::managed::{self, Manager};
use starling_api::frameworks::kubernetes::selector::Selector;
use starling_api::frameworks::kubernetes::{self, Resource, admission, machinery, workloads};
use starling_api::frameworks::mesos::calls;
use starling_api::frameworks::mesos::proto::{Encoding, scheduler};
use starling_api::frameworks::{Subscribed, zookeeper};
use starling_api::types::Complaint;

use super::ensure;
use crate::fuzz::{Fate, Input, Kind};

const SUBSCRIBE: &str =
    r#"{"type":"SUBSCRIBE","subscribe":{"framework_info":{"user":"u","name":"n"}}}"#;
const TEXTS: [(Kind, &str); 11] = [
    (
        Kind::Compose,
        "name: p\nx-a: &a {restart: always}\nservices:\n  web:\n    <<: *a\n    image: \
         app:${TAG:-1}\n    \
         ports: [8080:80, '127.0.0.1:53:53/udp']\n    volumes: [./conf:/conf:ro, data:/data]\n    \
         healthcheck: {test: 'true', interval: 1m30s}\n    depends_on: [db]\n  \
         db: {extends: {service: base}, deploy: {replicas: 2}}\n  base: {image: db}\n\
         volumes: {data: }\n#env\nexport A='x'\nTAG=\"${A}2\" # note\n",
    ),
    (
        Kind::Manifest,
        "apiVersion: batch/v1\nkind: Job\nmetadata: {name: a}\nspec:\n  completions: 3\n  \
         template:\n    \
         spec:\n      restartPolicy: Never\n      containers:\n      - {name: a, image: b, args: \
         [$(A)], \
         env: [{name: A, value: x}], resources: {limits: {cpu: 500m, memory: 1Gi}}}\n",
    ),
    (
        Kind::Manifest,
        "apiVersion: v1\nkind: Service\nmetadata: {name: a}\n\
         spec: {type: NodePort, selector: {a: b}, ports: [{port: 80, targetPort: http}]}\n",
    ),
    (
        Kind::Patch,
        r#"{"spec":{"$setElementOrder/ports":[{"port":82}],"selector":null,
        "ports":[{"port":80,"$patch":"delete"},{"port":82}]}}"#,
    ),
    (Kind::Patch, r#"[{"op":"move","from":"/spec/ports/0","path":"/spec/ports/-"}]"#),
    (
        Kind::Apply,
        r#"{"apiVersion":"v1","kind":"Service","metadata":{"name":"a","labels":{"a":"b"}},
        "spec":{"selector":{"c":"d"},"ports":[{"port":82},{"port":80,"name":"b"}]}}"#,
    ),
    (Kind::Selector, "a=1,b!=2,c in (3, 4),!d"),
    (Kind::MesosCall, SUBSCRIBE),
    (
        Kind::MesosCall,
        r#"{"type":"ACCEPT","framework_id":{"value":"f"},"accept":{"offer_ids":[{"value":"o"}],
        "operations":[{"type":"LAUNCH","launch":{"task_infos":[{"name":"t","task_id":{"value":"1"},
        "agent_id":{"value":"a"},"command":{"value":"true"},
        "resources":[{"name":"cpus","type":"SCALAR","scalar":{"value":0.5}}]}]}}]}}"#,
    ),
    (
        Kind::MarathonApp,
        r#"{"id":"/a/b","cmd":"sleep 9","cpus":0.5,"mem":32,"instances":2,"constraints":[["hostname","UNIQUE"]]}"#,
    ),
    (Kind::ZooKeeper, "\0\0\0\x01\0\0\0\x08\0\0\0\x06/mesos\0"),
];

pub(super) fn seeds() -> Vec<Input> {
    let protobuf = b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09Namespace\x12\x05\x0a\x03\x0a\x01a";
    let texts = TEXTS.into_iter().map(|(kind, text)| Input { kind, bytes: text.into() });
    // A ping, and two bytes for the first stream.
    let frames = b"\x80\x03\0\x06\0\0\0\x04\0\0\0\x01\0\0\0\x01\0\0\0\x02hi";
    let calls =
        TEXTS.into_iter().filter(|(kind, _)| *kind == Kind::MesosCall).filter_map(|(_, text)| {
            let call = Encoding::Json.decode(text.as_bytes()).ok()?;
            Some(Input {
                kind: Kind::MesosProtobuf,
                bytes: Encoding::Protobuf.encode::<scheduler::Call>(&call),
            })
        });
    texts
        .chain(calls)
        .chain([
            Input { kind: Kind::Protobuf, bytes: protobuf.into() },
            Input { kind: Kind::Spdy, bytes: frames.into() },
        ])
        .collect()
}

fn fate(is_taken: bool) -> Result<Fate, String> {
    Ok(if is_taken { Fate::Taken } else { Fate::Refused })
}

fn check(spec: &JobSpec) -> Result<(), Complaint> {
    spec.check().map_err(|bad| Complaint::new("bad_spec", bad.to_string()))
}

pub(crate) fn compose(text: &str) -> Result<Fate, String> {
    let (main, env) = text.split_once("#env\n").unwrap_or((text, ""));
    let options = compose::Options {
        files: vec!["/p/c.yaml".into()],
        directory: "/p".into(),
        ..Default::default()
    };
    let load = |main: &str| {
        let read = |path: &Path, limit| {
            let files = [("/p/c.yaml", main), ("/p/.env", env)];
            let file = files.into_iter().find(|(name, _)| path == Path::new(name));
            runtime::input::read(file.ok_or(std::io::ErrorKind::NotFound)?.1.as_bytes(), limit)
        };
        compose::Project::load(&options, &read)
    };
    let Ok(project) = load(main) else { return Ok(Fate::Refused) };
    if !main.starts_with('\u{feff}') {
        let marked = load(&format!("\u{feff}{main}")).map(|it| it.config());
        ensure(marked == Ok(project.config()), "a byte order mark changes the project")?;
    }
    let home = starling_api::file::project::Home {
        node: gossip_core::id::NodeId::new([1; 32]),
        directory: Some("/srv/app".into()),
        files: Vec::new(),
    };
    let site = compose::Site::new("default", &home, check);
    let Ok(stack) = project.translate(&site) else { return Ok(Fate::Refused) };
    ensure(stack.jobs.len() == project.services().count(), "a service has no job")
        .map(|()| Fate::Taken)
}

fn object(sent: &Value) -> Result<Fate, String> {
    let Some(resource) = Resource::of_object(sent) else { return Ok(Fate::Refused) };
    let admit = |sent, old| {
        admission::admit(resource, "default", sent, old, None, (WallTime(0), 1)).map(|it| it.object)
    };
    let Ok(stored) = admit(sent, None) else { return Ok(Fate::Refused) };
    ensure(
        admit(&stored, Some(&stored)).as_ref() == Ok(&stored),
        "a stored object is not accepted as it is",
    )?;
    fate(!resource.is_workload() || workloads::translate(resource, &stored, &[]).is_ok())
}

pub(crate) fn manifest(text: &str) -> Result<Fate, String> {
    let fates =
        kubernetes::manifests(text).iter().flatten().map(object).collect::<Result<Vec<_>, _>>()?;
    fate(fates.contains(&Fate::Taken))
}

pub(crate) fn protobuf(bytes: &[u8]) -> Result<Fate, String> {
    machinery::protobuf::decode(bytes).map_or(Ok(Fate::Refused), |decoded| object(&decoded))
}

fn service() -> Value {
    let spec = json!({ "selector": { "a": "b" }, "ports": [{ "port": 80 }, { "port": 81 }] });
    let metadata = json!({ "name": "a", "labels": { "untouched-label": "1" } });
    json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec })
}

pub(crate) fn patch(bytes: &[u8]) -> Result<Fate, String> {
    let Ok(sent) = serde_json::from_slice::<Value>(bytes) else { return Ok(Fate::Refused) };
    let may_change = sent.is_array()
        || ["$retainKeys", "$patch", "metadata"].iter().any(|name| sent.get(name).is_some());
    let (old, mut is_taken) = (service(), false);
    for format in ["json", "merge", "strategic-merge"] {
        let content_type = format!("application/{format}-patch+json");
        if let Some(Ok(new)) =
            machinery::patch::apply(Resource::Service, &content_type, &old, bytes)
        {
            let is_kept = new["metadata"] == old["metadata"];
            ensure(may_change || is_kept, "a patch changes a field that it does not name")?;
            is_taken = true;
        }
    }
    fate(is_taken)
}

pub(crate) fn apply(bytes: &[u8]) -> Result<Fate, String> {
    let Ok(config) = serde_json::from_slice::<Value>(bytes) else { return Ok(Fate::Refused) };
    let manager = Manager { name: "fuzz".to_owned(), subresource: None };
    let force = |live: &Value, config: &Value| {
        managed::apply(
            Resource::Service,
            Some(live),
            config,
            &manager,
            true,
            "2026-01-01T00:00:00Z",
        )
    };
    let Ok(applied) = force(&service(), &config) else { return Ok(Fate::Refused) };
    let withdrawn = force(&applied, &json!({ "apiVersion": "v1", "kind": "Service" }))
        .map_err(|error| format!("an empty configuration is refused: {error:?}"))?;
    let is_kept = withdrawn["metadata"]["labels"]["untouched-label"] == "1";
    ensure(is_kept, "an apply removes a field of another manager").map(|()| Fate::Taken)
}

pub(crate) fn spdy(bytes: &[u8]) -> Result<Fate, String> {
    let [whole, pieces] =
        [bytes.len(), 3].map(|size| kubernetes::spdy::decode_all(bytes, size).ok());
    ensure(whole == pieces, "the frames depend on how their bytes arrive")?;
    fate(whole.is_some())
}

pub(crate) fn selector(text: &str) -> Result<Fate, String> {
    let Ok(selector) = Selector::parse(text, "") else { return Ok(Fate::Refused) };
    let object = json!({ "metadata": { "labels": { "a": "1", "c": "3" } } });
    let narrowed = Selector::parse(&format!("a=1,{text}"), "")?;
    ensure(
        narrowed.matches(&object) == selector.matches(&object),
        "a term that holds changes the result",
    )
    .map(|()| Fate::Taken)
}

pub(crate) fn mesos_call(encoding: Encoding, bytes: &[u8]) -> Result<Fate, String> {
    let as_executor =
        encoding.decode(bytes).and_then(|call| calls::executor_calls(call, WallTime(0))).is_ok();
    // Only a large JSON call is decoded in pieces.
    let padded =
        [bytes, &vec![b' '; if encoding == Encoding::Json { 64 << 10 } else { 0 }]].concat();
    let pieced = starling_api::frameworks::mesos::proto::pieces::decode(encoding, &padded);
    let Ok(call) = encoding.decode::<scheduler::Call>(bytes) else { return fate(as_executor) };
    ensure(
        pieced.ok().is_none_or(|pieced| pieced.to_json() == call.to_json()),
        "a call changes in pieces",
    )?;
    let again = Encoding::Protobuf.decode::<scheduler::Call>(&Encoding::Protobuf.encode(&call));
    ensure(
        again.is_ok_and(|again| again.to_json() == call.to_json()),
        "a call changes in protobuf",
    )?;
    let first = Encoding::Json.decode(SUBSCRIBE.as_bytes()).unwrap_or_default();
    let Ok(calls::Envelope::Subscribe(info)) = calls::envelope(&first) else {
        return Err("the seed is refused".to_owned());
    };
    let framework = Subscribed { id: "f".to_owned(), namespace: "default".to_owned(), info: *info };
    fate(
        as_executor
            | calls::envelope(&call).is_ok()
            | calls::scheduler_call(call, &framework, |_| true, WallTime(0)).is_ok(),
    )
}

pub(crate) fn marathon_app(text: &str) -> Result<Fate, String> {
    let Some(Ok(job)) = file::marathon_app(text) else { return Ok(Fate::Refused) };
    ensure(job.shipment.is_none(), "an app ships the agent's files").map(|()| Fate::Taken)
}

pub(crate) fn zookeeper(bytes: &[u8]) -> Result<Fate, String> {
    let _session = zookeeper::connected(bytes, 1);
    let Some((reply, _)) =
        zookeeper::reply(bytes, &zookeeper::Master { number: 1, info: "{}".to_owned() })
    else {
        return Ok(Fate::Refused);
    };
    ensure(reply.len() <= 1024, "a reply grows with its request").map(|()| Fate::Taken)
}
