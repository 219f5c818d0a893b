//! Containers as users run them, with real agents: isolated, limited, refused with a
//! reason where a node does not trust its jobs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use crate::support;
use crate::support::archive;
use crate::support::image;
use crate::support::image::text;
use crate::support::spaces;
use crate::support::{Host, cluster, until};

/// A host and a root file system beside its data.
fn host_with_image() -> (Vec<Host>, PathBuf) {
    let hosts = cluster(1);
    let root = beside(&hosts[0], "image");
    image::make(&root);
    (hosts, root)
}

fn beside(host: &Host, name: &str) -> PathBuf {
    host.data().parent().expect("a home").join(name)
}

#[test]
fn a_container_has_its_own_root_ids_processes_and_name_and_gives_its_exit_code_back() {
    if !image::possible() {
        return;
    }
    let (hosts, root) = host_with_image();
    let script = "echo $(id -u) $$ $(hostname) $HOSTNAME; ls /; cat /proc/self/uid_map; echo x > /new; exit 3";
    let told = hosts[0].run(&[
        "run",
        "--name",
        "web",
        "--network",
        "none",
        "--rootfs",
        text(&root),
        "--",
        "sh",
        "-c",
        script,
    ]);
    assert_eq!(told.code, 3, "{told:?}");
    let mut lines = told.out.lines();
    assert_eq!(lines.next(), Some("0 1 web-1 web-1"), "{told:?}");
    assert!(told.out.contains("proc\n") && !told.out.contains("home\n"), "{told:?}");
    let map: Vec<&str> = told.out.lines().last().unwrap_or_default().split_whitespace().collect();
    assert!(matches!(map.as_slice(), ["0", base, "65536"] if *base != "0"), "{told:?}");
    assert!(!root.join("new").exists(), "the image was changed");
    let user = ["run", "-u", "app", "--network", "none", "--rootfs", text(&root), "--", "id"];
    assert!(hosts[0].run(&user).ok().starts_with("uid=7(app) gid=8"));
}

#[test]
fn a_container_s_uptime_is_its_own_where_it_asks_for_that() {
    if !image::possible() {
        return;
    }
    let (hosts, root) = host_with_image();
    let uptime = |flags: &[&str]| {
        let rest = ["--network", "none", "--rootfs", text(&root), "--", "cat", "/proc/uptime"];
        let told = hosts[0].run(&[&["run"], flags, &rest].concat()).ok();
        told.split(' ').next().and_then(|it| it.parse::<f64>().ok()).expect("seconds")
    };
    let of_host = uptime(&[]);
    assert!(uptime(&["--own-clocks"]) < of_host);
}

#[test]
fn volumes_keep_what_tasks_write_and_archives_are_roots_too() {
    if !image::possible() {
        return;
    }
    let (hosts, root) = host_with_image();
    let archive = beside(&hosts[0], "image.tar");
    let packed = std::process::Command::new("tar")
        .args(["-C", text(&root), "-cf", text(&archive), "."])
        .status();
    assert!(packed.expect("tar runs").success());
    let run = |script: &str| {
        hosts[0].run(&[
            "run",
            "--network",
            "none",
            "-v",
            "data:/data",
            "--rootfs",
            text(&archive),
            "--",
            "sh",
            "-c",
            script,
        ])
    };
    run("echo kept > /data/file").ok();
    assert_eq!(run("cat /data/file; id -u").ok(), "kept\n0\n");
}

#[test]
fn who_takes_more_memory_than_it_may_is_told_so_and_others_go_on() {
    let hosts = cluster(1);
    if hosts[0].json(&["nodes"])["items"][0]["enforces_limits"] != true {
        eprintln!("SKIPPED: no limits can be enforced here");
        return;
    }
    hosts[0].run(&["run", "-d", "--name", "calm", "--exec", "--", "sleep", "1000"]).ok();
    until("it runs", || hosts[0].running("calm") == 1);
    let alone = "x=$(head -c 100000000 /dev/zero | tr '\\0' x); echo ${#x}";
    let told = hosts[0].run(&["run", "-m", "20m", "--exec", "--", "sh", "-c", alone]);
    assert!(told.code == 137 && told.err.contains("out of memory"), "{told:?}");
    assert_eq!(hosts[0].running("calm"), 1);
}

#[test]
fn what_leads_to_the_node_itself_takes_trust_however_it_is_written() {
    if !image::possible() {
        return;
    }
    let (hosts, root) = host_with_image();
    let link = beside(&hosts[0], "innocent");
    symlink("/etc", &link).expect("a link");
    let volume = |source: &str| {
        let shown = format!("{source}:/shown:ro");
        hosts[0].run_without_grants(&[
            "run",
            "--timeout",
            "5s",
            "--network",
            "none",
            "-v",
            &shown,
            "--rootfs",
            text(&root),
            "--",
            "cat",
            "/shown/shadow",
        ])
    };
    // By its words every node declines it; behind a link the node that runs it refuses.
    let told = volume("/etc");
    assert!(told.code == 75 && told.err.contains("starling up --trust-jobs"), "{told:?}");
    assert!(!told.err.contains("fewer resources"), "that does not help: {told:?}");
    let told = volume(text(&link));
    assert!(told.code == 125 && told.err.contains("--trust-jobs"), "{told:?}");
    let told = volume(text(&hosts[0].data()));
    assert!(told.code == 125 && told.err.contains("agent's own data"), "{told:?}");
    let open = beside(&hosts[0], "open");
    fs::create_dir(&open).expect("a directory");
    fs::write(open.join("shadow"), "mine").expect("written");
    assert_eq!(volume(text(&open)).ok(), "mine");
}

#[test]
fn a_container_outlives_its_agent() {
    if !image::possible() {
        return;
    }
    let (hosts, root) = host_with_image();
    let script = "while [ ! -e /data/go ]; do sleep 0.05; done; echo gone on; exit 5";
    let shared = beside(&hosts[0], "shared");
    fs::create_dir(&shared).expect("a directory");
    let volume = format!("{}:/data", shared.display());
    hosts[0]
        .run(&[
            "run",
            "-d",
            "--name",
            "job",
            "--network",
            "none",
            "-v",
            &volume,
            "--rootfs",
            text(&root),
            "--",
            "sh",
            "-c",
            script,
        ])
        .ok();
    until("it runs", || hosts[0].running("job") == 1);
    hosts[0].crash_agent();
    fs::write(shared.join("go"), "").expect("written");
    hosts[0].up();
    let told = hosts[0].run(&["wait", "job"]);
    assert_eq!(told.code, 5, "{told:?}");
    assert!(hosts[0].run(&["logs", "job"]).ok().contains("gone on"));
}

#[test]
fn what_is_no_file_is_left_out_of_a_copy_which_fails_then() {
    if !image::possible() {
        return;
    }
    let (hosts, root) = host_with_image();
    let words = ["run", "-d", "--name", "t", "--network", "none", "--rootfs", text(&root)];
    hosts[0].run(&[&words[..], &["--", "sleep", "1000"]].concat()).ok();
    until("it runs", || hosts[0].running("t") == 1);
    let into = beside(&hosts[0], "into");
    fs::create_dir(&into).expect("a directory");
    let left_out = |words: &[&str]| {
        let told = hosts[0].run(&[&["--json"], words].concat());
        assert!(told.code == 1 && told.err.contains("devices and sockets"), "{told:?}");
        assert!(told.err.contains(r#""code":"copied_in_part""#), "{told:?}");
    };
    left_out(&["cp", "t:/dev/null", text(&into)]);
    assert!(!into.join("null").exists());
    left_out(&["cp", "t:/dev", text(&into)]);
    assert!(into.join("dev/shm").is_dir(), "the rest is there");
    left_out(&["cp", "/dev/null", "t:/"]);
    let told = hosts[0].run(&["cp", text(&root.join("etc/passwd")), "t:/proc/x"]);
    assert!(told.code == 1 && told.err.contains("virtual file system"), "{told:?}");
}

#[test]
fn what_would_be_done_for_an_image_is_told_with_and_without_an_agent() {
    let host = Host::new("one");
    let plan = ["runtime", "plan", "--network", "none", "app:1"];
    let alone = host.run(&[&plan[..], &["sh", "-c", "id"]].concat());
    assert!(alone.err.contains("no local agent has the image app:1"), "{alone:?}");
    let alone = alone.ok();
    assert!(alone.contains("open the layer /layers of app:1"), "{alone}");
    assert!(alone.lines().last().is_some_and(|last| last.contains("execute sh")), "{alone}");
    if !image::possible() {
        return;
    }
    host.up();
    let recipe = archive::Recipe::small("app:1");
    let (archive, _) = recipe.make(&image::beside(&host, "archive"));
    host.run(&["image", "load", text(&archive)]).ok();
    let told = host.run(&plan);
    assert_eq!(told.err, "");
    let told = told.ok();
    assert_eq!(told.matches("open the layer").count(), 3, "{told}");
    // What it opens is there: the agent would open the same.
    let opened = told.lines().filter_map(|line| line.split_once("open the layer "));
    for (_, path) in opened {
        let path = path.trim_end_matches(" read-only");
        assert!(PathBuf::from(path).is_dir(), "{path}");
    }
    // Its own command.
    assert!(told.lines().last().is_some_and(|last| last.contains("execute sh")), "{told}");
}

#[test]
fn a_container_finds_the_hosts_and_resolvers_that_its_job_names() {
    if !image::possible() {
        return;
    }
    let (hosts, root) = host_with_image();
    let run = |network: &str, words: &[&str]| {
        let begin = ["run", "--network", network, "--rootfs", text(&root)];
        let show = ["--", "cat", "/etc/hosts", "/etc/resolv.conf"];
        hosts[0].run(&[&begin[..], words, &show].concat())
    };
    let all = ["--add-host", "db:10.0.0.7", "--add-host=six=fd00::7", "--dns", "10.0.0.1"];
    let all = [&all[..], &["--dns-search", "corp.example", "--dns-opt", "ndots:2"]].concat();
    let own = "10.0.0.7\tdb\nfd00::7\tsix\n";
    let asked = "nameserver 10.0.0.1\nsearch corp.example\noptions ndots:2\n";
    let none = run("none", &all).ok();
    assert!(none.starts_with("127.0.0.1\tlocalhost\n"), "{none}");
    assert!(none.ends_with(&format!("{own}{asked}")), "{none}");
    let node = ["--add-host", "node:host-gateway"];
    let host = run("host", &[&all[..], &node].concat()).ok();
    let of_node = fs::read_to_string("/etc/hosts").expect("a host has one");
    assert!(host.starts_with(of_node.trim_end()), "{host}");
    assert!(host.contains(&format!("{own}127.0.0.1\tnode\n")), "{host}");
    assert!(host.contains("\nnameserver 10.0.0.1\n"), "{host}");
    let of_node = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let replaced = of_node.lines().filter(|line| line.starts_with("nameserver"));
    assert!(replaced.into_iter().all(|line| !host.contains(line)), "{host}");
    // What is no word of those files is refused before anybody has the job.
    for (words, why) in [
        (["--add-host", "db"], "such as db:10.0.0.7"),
        (["--add-host", "a b:10.0.0.7"], "names.hosts: "),
        (["--dns", "resolver"], "invalid IP address"),
        (["--dns-search", "a\nb"], "names.search: "),
        (["--dns-option", ""], "names.options: "),
        (node, "cannot be reached from the network `none`"),
    ] {
        let told = run("none", &words);
        assert!(told.code != 0 && told.err.contains(why), "{words:?}: {told:?}");
    }
    assert_eq!(hosts[0].run(&["-q", "jobs", "-a"]).ok().lines().count(), 2);
}

#[test]
fn a_script_that_is_stopped_does_not_go_on_as_if_its_last_line_were_done() {
    if !image::possible() {
        return;
    }
    let (hosts, root) = host_with_image();
    let words = ["run", "-d", "--name", "import", "--stop-timeout", "1s", "--network", "none"];
    let script = "echo begun; sleep 1000; echo published";
    let rest = ["--rootfs", text(&root), "--", "sh", "-c", script];
    hosts[0].run(&[&words[..], &rest].concat()).ok();
    until("it began", || hosts[0].run(&["logs", "import"]).out == "begun\n");
    hosts[0].run(&["stop", "import"]).ok();
    assert_ne!(hosts[0].run(&["wait", "import"]).code, 0);
    assert_eq!(hosts[0].run(&["logs", "import"]).ok(), "begun\n");
    let jobs = hosts[0].json(&["jobs", "-a"]);
    assert_eq!(jobs["items"][0]["state"], "stopped", "{jobs}");
}

#[test]
fn copies_share_the_network_of_another_jobs_and_follow_it_into_the_next() {
    if !image::possible() {
        return;
    }
    let hosts = cluster(2);
    let root = beside(&hosts[0], "image");
    image::make(&root);
    let run = |at: usize, name: &str, network: &str| {
        let words = ["run", "-d", "--name", name, "--replicas", "2", "--stop-timeout", "1s"];
        let rest = ["--network", network, "--rootfs", text(&root), "--", "sleep", "1000"];
        hosts[at].run(&[&words[..], &[image::ON_ANY_HOST], &rest].concat()).ok()
    };
    run(1, "web", "none");
    run(0, "cache", "container:web");
    until("all run", || hosts[0].running("web") == 2 && hosts[0].running("cache") == 2);
    let network = |task: &str| {
        let told = hosts[1].run(&["exec", task, "--", "ls", "-l", "/proc/self/ns/net"]);
        told.out.split_once("net:").map(|(_, number)| number.trim().to_owned())
    };
    let first = network("web.1").expect("it has one");
    assert_eq!(network("cache.1"), Some(first.clone()));
    assert_eq!(network("cache.2"), network("web.2"));
    assert_ne!(network("cache.2"), Some(first.clone()));
    hosts[0].run(&["kill", "-s", "KILL", "web.1"]).ok();
    until("both are in the next one", || {
        let next = network("web.1").filter(|next| *next != first);
        next.is_some() && network("cache.1") == next
    });
    let bad = hosts[0].run(&["run", "--network", "container:web", "-p", "80:80", "nginx"]);
    assert!(
        bad.code != 0 && bad.err.contains("--publish") && bad.err.contains("--network"),
        "{bad:?}"
    );
}

#[test]
fn a_job_goes_to_the_host_that_has_its_volume_whatever_that_agent_remembers() {
    if !image::possible() {
        return;
    }
    let hosts = cluster(2);
    let root = beside(&hosts[0], "root");
    image::make(&root);
    let run = |flags: &[&str], script: &str| {
        let rest = [
            image::ON_ANY_HOST,
            "--network=none",
            "--rootfs",
            text(&root),
            "--",
            "sh",
            "-c",
            script,
        ];
        hosts[0].run(&[&["run"], flags, &rest].concat()).ok()
    };
    for (host, name) in [("h1", "a"), ("h2", "b")] {
        let (there, volume) = (format!("node.hostname=={host}"), format!("{name}:/data"));
        run(&["--constraint", &there, "-v", &volume], "echo kept > /data/file");
    }
    support::crash_each_agent(&hosts);
    for volume in ["a:/data:ro", "b:/data:ro"] {
        assert_eq!(run(&["-v", volume], "cat /data/file"), "kept\n");
    }
}

#[test]
fn copies_on_one_host_each_get_a_port_of_its_choice() {
    let pair = match spaces::Spaces::pair("ports", "10.84.1") {
        Ok(pair) => pair,
        Err(reason) => return spaces::skipped(&reason),
    };
    let root = pair.data("root");
    image::make(&root);
    pair.ok("h0", &["up"]);
    let words = ["run", "-d", "--name", "web", "--replicas", "2", "--stop-timeout", "1s"];
    let rest = ["-p", "80", "--rootfs", text(&root), "--", "sleep", "1000"];
    pair.ok("h0", &[&words[..], &rest].concat());
    pair.until("both run", |pair| pair.ok("h0", &["ps"]).matches("running").count() == 2);
    let listed = pair.ok("h0", &["ps"]);
    let ports = listed.split_whitespace().filter_map(|it| it.strip_suffix("->80")?.parse().ok());
    let ports: Vec<u16> = ports.collect();
    assert!(matches!(ports[..], [one @ 31_000..32_000, other] if one != other), "{listed}");
    for port in ports {
        let is_held = || std::net::TcpListener::bind(("0.0.0.0", port)).is_err();
        assert!(pair.within("h0", is_held), "{port}");
    }
}
