//! Groups of several tasks, with real agents: placed as one, in one network, each with its own life.

use std::fs;

use crate::support::image;
use crate::support::{Host, Told, cluster, crash_each_agent, is_alive, until};

fn deploy(host: &Host, text: &str) -> Told {
    let path = host.data().with_file_name("jobs.toml");
    fs::write(&path, text).expect("a file");
    host.run(&["deploy", image::text(&path)])
}

/// The first process of a task that runs.
fn pid(host: &Host, task: &str) -> Option<i32> {
    let told: serde_json::Value =
        serde_json::from_str(&host.run(&["--json", "top", task]).out).ok()?;
    told["items"][0]["pid"].as_i64()?.try_into().ok()
}

const WEB: &str = r#"
    [web]
    exec = true
    replicas = 1
    command = ["sh", "-c", "echo main; exec sleep 1000"]
    [web.sidecars.log]
    exec = true
    env = { WORD = "beside" }
    command = ["sh", "-c", "echo $WORD $STARLING_INDEX; exec sleep 1000"]
"#;

#[test]
fn a_sidecar_has_its_own_output_and_restarts_outlives_its_agent_and_goes_with_its_copy() {
    let hosts = cluster(2);
    deploy(&hosts[0], WEB).ok();
    for host in &hosts {
        until("it writes", || host.run(&["logs", "web.1/log"]).out.contains("beside 1"));
        assert!(!host.run(&["logs", "web"]).ok().contains("beside"));
    }
    assert_eq!(deploy(&hosts[1], WEB).ok(), "web: unchanged\n");
    let told = hosts[0].run(&["--json", "logs", "web.1/lag"]);
    assert!(
        told.code != 0
            && told.err.contains(r#""code":"no_such_task""#)
            && told.err.contains("main, log"),
        "{told:?}"
    );
    let both = || ["web.1", "web.1/log"].map(|task| pid(&hosts[0], task));
    let [main, first] = both();
    assert!(main.is_some() && first.is_some() && main != first);
    hosts[1].run(&["kill", "-s", "KILL", "web.1/log"]).ok();
    until("that is shown", || {
        hosts[1].run(&["ps"]).err.contains("sidecar log: killed by signal 9")
    });
    until("it runs again", || both()[1].is_some_and(|it| Some(it) != first));
    let before = both();
    assert_eq!(before[0], main);
    crash_each_agent(&hosts);
    until("both are kept", || both() == before);
    hosts[0].run(&["stop", "web"]).ok();
    until("both are gone", || !before.into_iter().flatten().any(is_alive));
    assert_eq!(hosts[0].run(&["logs", "web.1/log"]).ok().matches("beside").count(), 2);
}

#[test]
fn a_batch_ends_as_its_first_task_does_and_waits_where_there_is_room_for_that_one_alone() {
    let hosts = cluster(1);
    let batch = WEB.replace("replicas = 1", "").replace("echo main; exec sleep 1000", "exit 7");
    deploy(&hosts[0], &batch).ok();
    assert_eq!(hosts[0].run(&["wait", "web"]).code, 7);
    deploy(&hosts[0], &format!("{}reserve-cpu = 9000", WEB.replace("web", "big"))).ok();
    assert!(hosts[0].run(&["why", "big"]).out.contains("too large"));
    for (word, why) in
        [("replicas = 2", "cannot set replicas"), ("health-tcp = 80", r#"sidecar ""#)]
    {
        let told = deploy(&hosts[0], &format!("{WEB}{word}"));
        assert!(told.code != 0 && told.err.contains(why), "{told:?}");
    }
}

#[test]
fn containers_of_a_copy_share_a_network_and_the_next_one_after_a_restart() {
    if !image::possible() {
        return;
    }
    let hosts = cluster(1);
    let root = image::beside(&hosts[0], "image");
    image::make(&root);
    let file = WEB.replace("exec = true", &format!("rootfs = {root:?}\nstop-timeout = 0"));
    deploy(&hosts[0], &file.replace("replicas = 1", "replicas = 2\nnetwork = 'none'")).ok();
    let network = |task: &str| {
        let told = hosts[0].run(&["exec", task, "--", "ls", "-l", "/proc/self/ns/net"]);
        told.out.split_once("net:").map(|(_, number)| number.trim().to_owned())
    };
    let shared = |copy: &str| {
        network(copy).filter(|it| network(&format!("{copy}/log")).as_ref() == Some(it))
    };
    until("each copy has one", || shared("web.1").is_some() && shared("web.2").is_some());
    assert_ne!(shared("web.1"), shared("web.2"));
    let first = pid(&hosts[0], "web.1");
    hosts[0].run(&["kill", "-s", "KILL", "web.1"]).ok();
    until("both are in the next one", || {
        pid(&hosts[0], "web.1").is_some_and(|it| Some(it) != first) && shared("web.1").is_some()
    });
}
