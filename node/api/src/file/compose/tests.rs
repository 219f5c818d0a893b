//! Loading and translating small projects from memory.

use gossip_core::container::{Hook, MountSpec, Provided, Pull};
use gossip_core::id::NodeId;
use gossip_core::spec::{JobKind, JobSpec, TaskSpec};

use super::*;
use crate::file::project::Home;

fn load(files: &[(&str, &str)]) -> Result<Project, Complaint> {
    let names = files.iter().map(|it| Path::new("/app").join(it.0));
    let options = Options {
        files: names.filter(|it| it.to_string_lossy().starts_with("/app/compose")).collect(),
        directory: "/app".into(),
        variables: [("SET".to_owned(), "outer".to_owned())].into(),
        ..Options::default()
    };
    let read = |path: &Path, _| {
        let file = files.iter().find(|it| Path::new("/app").join(it.0) == path);
        Ok(file.ok_or(io::ErrorKind::NotFound)?.1.into())
    };
    Project::load(&options, &read)
}

fn translate(text: &str, can_bind: bool, volumes: &[&str]) -> Result<Stack, Complaint> {
    let home = Home {
        node: NodeId::new([0xab; 32]),
        directory: can_bind.then(|| "/app".into()),
        files: vec!["/app/compose.yaml".into()],
    };
    let site = Site {
        is_at_home: can_bind,
        inspect: &|path| {
            Some(LocalPath { is_file: path.extension().is_some(), access: Default::default() })
        },
        can_ship: &|_| true,
        volumes: &volumes.iter().map(|it| (*it).to_owned()).collect(),
        ..Site::new("default", &home, |spec| spec.check().map_err(invalid))
    };
    load(&[("compose.yaml", text)])?.translate(&site)
}

#[test]
fn variables_follow_the_rules_of_compose() {
    let known = |name: &str| {
        [("A", "a"), ("EMPTY", "")].iter().find(|it| it.0 == name).map(|it| it.1.to_owned())
    };
    for (text, expected) in [
        ("$A ${A}b $$A $1 $", Some("a ab $A $1 $")),
        ("${EMPTY:-x}|${EMPTY-x}|${NO-${A}}", Some("x||a")),
        ("${A:+y}|${EMPTY:+y}|${EMPTY+y}", Some("y||y")),
        ("${NO:-{\"k\":1}}", Some("{\"k\":1}")),
        ("${EMPTY:?}", None),
        ("${A", None),
        ("${A/x}", None),
    ] {
        assert_eq!(interpolate(text, &known, &mut Vec::new()).ok().as_deref(), expected, "{text}");
    }
    let text =
        "\u{feff}# c\r\nexport B=$A # c\r\nC='$A\\n'\nD=\"$B\\n\\$\n2\" # c\nE: x#y\nA\nNO\n";
    let expected = [("A", "a"), ("B", "a"), ("C", "$A\\n"), ("D", "a\n$\n2"), ("E", "x#y")];
    assert_eq!(
        dotenv(text.as_bytes(), &known),
        Ok(expected.map(|(a, b)| (a.to_owned(), b.to_owned())).into())
    );
}

#[test]
fn overrides_extends_and_includes_merge_by_key() {
    let project = load(&[
        (
            "compose.yaml",
            "include: [sub/db.yaml]\nservices:\n  web:\n    extends: {file: sub/db.yaml, \
             service: db}\n    ports: [80:80, 22:22]\n    command: a\n    dns: 1.1.1.1\n",
        ),
        (
            "compose.override.yaml",
            "services:\n  web:\n    ports: [81:80]\n    command: b c\n    dns: !reset\n    \
             environment: [X=$SET]\n",
        ),
        ("sub/db.yaml", "services:\n  db: {image: x, environment: {Y: 1}, volumes: [./d:/d]}\n"),
    ]);
    let config = project.expect("loads").config();
    let web = &config["services"]["web"];
    assert_eq!(
        items(&web["ports"]).map(|it| &it["published"]).collect::<Vec<_>>(),
        ["80", "22", "81"]
    );
    assert_eq!((&web["command"], &web["dns"]), (&json!(["b", "c"]), &Value::Null));
    assert_eq!(web["environment"], json!({ "X": "outer", "Y": "1" }));
    assert_eq!(web["volumes"][0]["source"], "/app/sub/d");
    assert_eq!(config["services"]["db"]["image"], "x");
}

#[test]
fn bad_files_are_refused_with_their_line() {
    let bomb: String = (1..30).map(|n| format!("x-{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
    for (text, place) in [
        ("services:\n  a:\n    image: x\n    prots: []\n", "compose.yaml:4"),
        ("services:\n  a:\n    image: x\n    ports: [x]\n", "compose.yaml:4"),
        ("services:\n  a:\n    image: x\n    image: y\n", "compose.yaml:4"),
        ("services:\n  a:\n    image: x\n    cap_add: [[1]]\n", "compose.yaml:4"),
        ("services:\n  a: {extends: b}\n  b: {extends: a}\n", "nests at most"),
        ("services:\n  a: {image: x, depends_on: [a]}\n", "cycle"),
        ("include: [compose.yaml]\n", "nest at most"),
        (&format!("x-0: &a0 x\n{bomb}"), "16 MiB"),
        (&format!("services: {}{}", "[".repeat(100), "]".repeat(100)), "compose.yaml:1"),
    ] {
        let error = translate(text, true, &[]).expect_err(text);
        assert!(
            error.code == "bad_file" && error.why.concat().contains(place),
            "{text}: {error:?}"
        );
    }
    let stack = translate("services:\n  a:\n    image: x\n    cpu_count: 5\n", true, &[])
        .expect("translates");
    assert!(
        matches!(&stack.warnings[..], [only] if only.contains("compose.yaml:4")),
        "{:?}",
        stack.warnings
    );
}

#[test]
fn a_local_path_is_shipped_bound_or_seeded_and_keeps_its_volume() {
    let text = "services:\n  a:\n    image: x\n    restart: always\n    volumes: \
        [./conf:/conf:ro, ./data:/data]\n";
    let job = |can_bind, volumes: &[&str]| {
        translate(text, can_bind, volumes).expect("translates").jobs.remove(0)
    };
    let (local, remote) = (job(true, &[]), job(false, &[]));
    assert_eq!(
        (local.spec.kind, &local.local[0].how, &local.local[1].how),
        (JobKind::Service, &LocalUse::Bound, &LocalUse::Bound)
    );
    assert!(local.is_pinned && !remote.is_pinned);
    let LocalUse::Seeded(volume) = &remote.local[1].how else { panic!("not seeded") };
    let again = job(true, &[volume]);
    let container = again.spec.groups[0].tasks[0].run.container().expect("a container");
    assert!(matches!(&container.mounts[..], [MountSpec::Volume { name, .. }] if name == volume));
    assert!(matches!(container.provided[0].source, Provided::Files(_)));
    assert_eq!(container.live_paths.as_ref().expect("live").sources["/conf"], "/app/conf");
}

#[test]
fn a_service_that_fails_over_reads_only_shipped_copies() {
    for (keys, how) in [
        ("", LocalUse::Live),
        ("deploy: {mode: global},", LocalUse::Live),
        ("x-starling: {on-loss: wait},", LocalUse::Live),
        ("x-starling: {on-loss: replace},", LocalUse::Shipped),
        ("deploy: {replicas: 1},", LocalUse::Shipped),
        ("deploy: {replicas: 2},", LocalUse::Shipped),
        ("deploy: {placement: {constraints: [node.hostname!=h1]}},", LocalUse::Shipped),
    ] {
        let text = format!(
            "services: {{a: {{image: x, restart: always, {keys} volumes: ['./conf:/conf:ro']}}}}"
        );
        let job = translate(&text, true, &[]).expect("translates").jobs.remove(0);
        assert_eq!(job.local[0].how, how, "{keys}");
        assert_eq!(job.spec.live_paths().count(), usize::from(how == LocalUse::Live), "{keys}");
    }
}

#[test]
fn a_service_that_follows_a_replicated_volume_reads_only_shipped_copies() {
    for (volume, how) in [
        ("{}", LocalUse::Live),
        ("{x-starling: {copies: 2, size: 1G}}", LocalUse::Shipped),
        ("{driver_opts: {copies: '2', size: 1G}}", LocalUse::Shipped),
    ] {
        let service = "{image: x, restart: always, volumes: ['./conf:/conf:ro', 'data:/data']}";
        let text = format!("services: {{a: {service}}}\nvolumes: {{data: {volume}}}");
        let job = translate(&text, true, &[]).expect("translates").jobs.remove(0);
        assert_eq!(job.local[0].how, how, "{volume}");
    }
}

#[test]
fn volumes_that_services_connect_are_created_together() {
    let text = "services:\n  a: {image: x, volumes: [v1:/1]}\n  b: {image: x, volumes: \
        [v2:/2]}\n  c: {image: x, volumes: [v1:/1, v2:/2]}\n  d: {image: x, volumes: \
        [v3:/3]}\nvolumes: {v1: , v2: , v3: }\n";
    let stack = translate(text, true, &[]).expect("translates");
    let sizes: Vec<_> =
        stack.volumes.iter().map(|it| it.beside.as_ref().map(BTreeSet::len)).collect();
    assert_eq!(sizes, [Some(2), Some(2), Some(1)]);
}

#[test]
fn comments_repeats_and_zeros_are_read_as_docker_compose_reads_them() {
    let text = "# a\nservices: # b\n  a:\n    # c\n    image: x\n    shm_size: 0\n    ports:\n      \
        - 80:80 # d\n      # e\n      - 80:80\n    environment: {ID: 12345678901234567890}\n";
    let config = load(&[("compose.yaml", text)]).expect("valid").config();
    let service = &config["services"]["a"];
    assert_eq!(items(&service["ports"]).count(), 1);
    assert_eq!(service["environment"]["ID"], "12345678901234567890");
    assert_eq!(service.get("shm_size"), None);
}

fn replicated(service: &str, top: &str) -> Result<StackJob, Complaint> {
    let home =
        Home { node: NodeId::new([0xab; 32]), directory: Some("/app".into()), files: Vec::new() };
    let project =
        load(&[("compose.yaml", &format!("services: {{web: {{image: a, {service}}}}}\n{top}"))])?;
    let site = Site {
        is_at_home: true,
        can_ship: &|path| !path.ends_with("large"),
        copies: project.copies()?.unwrap_or(2),
        ..Site::new("default", &home, |spec| spec.check().map_err(invalid))
    };
    Ok(project.translate(&site)?.jobs.remove(0))
}

#[test]
fn the_project_volume_gets_what_can_move() {
    for (service, top, parts, is_pinned) in [
        ("volumes: ['.:/a', '../b:/b']", "", Some("files files-1/b"), false),
        ("volumes: ['./conf:/a:ro', './large:/b:ro']", "", Some("files/large"), false),
        ("volumes: ['db:/a']", "volumes: {db: }", Some("volumes/app_db"), false),
        ("volumes: ['db:/a']", "volumes: {db: {x-starling: {copies: 1}}}", None, false),
        ("volumes: ['db:/a']", "volumes: {db: {external: true}}", None, false),
        ("volumes: ['./a:/a']", "x-starling: {copies: 1}", None, true),
        (
            "volumes: [{type: bind, source: ./a, target: /a, x-starling: {copies: 1}}]",
            "",
            None,
            true,
        ),
        ("volumes: ['./a:/a', '/srv:/b']", "", Some("files/a"), true),
        ("volumes: ['/etc/localtime:/etc/localtime'], network_mode: host", "", Some(""), false),
        ("ports: ['127.0.0.1:80:80', '81']", "", Some(""), false),
        ("ports: ['192.0.2.1:80:80']", "", None, true),
        ("devices: [/dev/ttyUSB0]", "", None, true),
        ("deploy: {replicas: 2}", "", None, false),
    ] {
        let job = replicated(service, top).expect(service);
        let paths = job.spec.groups[0]
            .project_volume()
            .map(|volume| Vec::from_iter(volume.paths.values().cloned()).join(" "));
        assert_eq!((paths.as_deref(), job.is_pinned), (parts, is_pinned), "{service} {top}");
    }
}

#[test]
fn bad_copies_are_refused() {
    for (service, top) in [
        ("", "x-starling: {copies: 4}"),
        ("", "x-starling: {copy: 2}"),
        ("", "x-starling: 2"),
        ("volumes: [{type: volume, target: /a, x-starling: {copies: 2}}]", ""),
        (
            "volumes: ['./a:/a', {type: bind, source: ./a/b, target: /b, x-starling: {copies: 1}}]",
            "",
        ),
    ] {
        assert_eq!(replicated(service, top).expect_err(top).code, "bad_file", "{service}");
    }
}

fn task_of(service: &str, top: &str) -> Result<TaskSpec, Complaint> {
    let text = format!("services: {{web: {{image: a, {service}}}}}\n{top}");
    Ok(translate(&text, true, &[])?.jobs.remove(0).spec.groups.remove(0).tasks.remove(0))
}

#[test]
fn hooks_keep_their_order_and_options() {
    let service = "pre_stop: [{command: save 'a b', user: 0, working_dir: /d, environment: [A=1]}, \
        {command: [sync]}], post_start: [{command: init, privileged: false}]";
    let task = task_of(service, "").expect("valid");
    let plain = |program: &str| Hook { argv: vec![program.to_owned()], ..Hook::default() };
    let save = Hook {
        argv: vec!["save".to_owned(), "a b".to_owned()],
        env: [("A".to_owned(), "1".to_owned())].into(),
        directory: Some("/d".to_owned()),
        user: Some("0".to_owned()),
    };
    assert_eq!(task.pre_stop(), [save, plain("sync")]);
    assert_eq!(task.post_start(), [plain("init")]);
    let spec = JobSpec::of_task("web".to_owned(), JobKind::Batch, 1, task);
    let stored = JobSpec::from_blob(&spec.to_blob().expect("valid").1).expect("readable");
    assert_eq!((stored.version, &stored.groups), (27, &spec.groups));
}

#[test]
fn what_cannot_be_run_or_enforced_is_refused() {
    let bridge = |option: &str| {
        format!("networks: {{default: {{driver_opts: {{com.docker.network.bridge.{option}}}}}}}")
    };
    for service in [
        "pre_stop: {command: a}",
        "pre_stop: [a]",
        "pre_stop: [{user: root}]",
        "pre_stop: [{command: a, timeout: 1}]",
        "post_start: [{command: a, privileged: true}]",
        "post_start: [{command: a, working_dir: relative}]",
        "runtime: runsc",
        "isolation: hyperv",
        "cgroup_parent: small.slice",
        "storage_opt: {size: 1G}",
        "ipc: none",
        "build: {context: ., network: none}",
        "volumes: [{type: bind, source: /srv, target: /a, bind: {recursive: disabled}}]",
    ] {
        assert!(task_of(service, "").is_err(), "{service}");
    }
    for option in
        ["enable_icc: 'false'", "enable_ip_masquerade: false", "host_binding_ipv4: 127.0.0.1"]
    {
        assert!(task_of("", &bridge(option)).is_err(), "{option}");
    }
    assert!(task_of("runtime: runc, ipc: shareable", &bridge("enable_icc: 'true'")).is_ok());
}

#[test]
fn restrictions_and_pull_policies_reach_the_task() {
    let service = "logging: {driver: none}, cpu_quota: 25000, cpu_period: 50000, \
        blkio_config: {device_write_bps: [{path: /dev/sda, rate: 1mb}]}";
    let task = task_of(service, "").expect("valid");
    assert!(task.discards_output);
    assert_eq!((task.limits.cpu_milli, task.limits.io.len()), (Some(500), 1));
    for (policy, pull) in
        [("missing", Pull::Missing), ("daily", Pull::Newer), ("every_12h", Pull::Newer)]
    {
        let task = task_of(&format!("pull_policy: {policy}"), "").expect("valid");
        assert_eq!(task.run.image().map(|image| image.pull), Some(pull), "{policy}");
    }
}

#[test]
fn an_imported_host_name_goes_only_to_a_single_container_without_one() {
    let home = Home { node: NodeId::new([0xab; 32]), directory: None, files: Vec::new() };
    let hostnames = [("web".to_owned(), "0123456789ab".to_owned())].into();
    let site = Site { hostnames: &hostnames, ..Site::new("default", &home, |_| Ok(())) };
    for (service, expected) in [
        ("", Some("0123456789ab")),
        ("hostname: own", Some("own")),
        ("network_mode: host", None),
        ("network_mode: 'service:vpn'", Some("0123456789ab")),
        ("deploy: {replicas: 2}", None),
    ] {
        let text = format!("services: {{vpn: {{image: a}}, web: {{image: a, {service}}}}}");
        let project = load(&[("compose.yaml", &text)]).expect("valid");
        let stack = project.translate(&site).expect("translates");
        let web = stack.jobs.iter().find(|job| job.service == "web").expect("a job");
        let container = web.spec.groups[0].tasks[0].run.container().expect("a container");
        assert_eq!(container.hostname.as_deref(), expected, "{service}");
    }
}
