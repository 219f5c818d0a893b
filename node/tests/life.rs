//! Time limits, checks at ports, named resources and careful updates, through the shipped binary.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use crate::support;
use crate::support::{Host, Told, cluster, until};

/// `starling WORDS -- sh -c LINE`.
fn shell(host: &Host, words: &str, line: &str) -> Told {
    host.run(&words.split(' ').chain(["--", "sh", "-c", line]).collect::<Vec<_>>())
}

fn task(host: &Host, job: &str) -> serde_json::Value {
    host.read(&format!("tasks?job={job}"))["items"][0].clone()
}

#[test]
fn a_task_fails_at_its_time_limit_whatever_it_says_and_whether_its_agent_lives_or_not() {
    let host = Host::new("h1");
    host.up();
    assert_eq!(shell(&host, "run --time-limit 1h --exec", "exit 3").code, 3);
    let deaf = "trap '' TERM; sleep 1000";
    assert_eq!(shell(&host, "run --time-limit 300ms --stop-timeout 100ms --exec", deaf).code, 124);
    let polite = "trap 'exit 0' TERM; echo $$; sleep 1000 & wait";
    shell(&host, "run -d --name slow --time-limit 3s --exec", polite).ok();
    let pid = || host.run(&["logs", "slow"]).out.trim().parse::<i32>();
    until("it runs", || pid().is_ok());
    let pid = pid().expect("it said so");
    host.crash_agent();
    until("it is stopped", || !support::is_alive(pid));
    host.up();
    assert_eq!(host.run(&["wait", "slow"]).code, 124);
}

#[test]
fn a_task_is_asked_at_its_port_and_may_be_spared() {
    let host = Host::new("h1");
    host.up();
    // A plain process has its node's network: this stands for its server.
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    server.set_nonblocking(true).expect("set");
    let port = server.local_addr().expect("an address").port();
    let run = "run -d --replicas 1 --health-interval 100ms --health-on-failure none --exec";
    shell(&host, &format!("{run} --name web --health-http {port}/well"), "sleep 1000").ok();
    for (status, state) in [("503 Busy", "unhealthy"), ("200 OK", "healthy")] {
        until(state, || {
            if let Ok((stream, _)) = server.accept() {
                let first = BufReader::new(&stream).lines().next().and_then(Result::ok);
                assert_eq!(first.as_deref(), Some("GET /well HTTP/1.1"));
                (&stream).write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).expect("sent");
            }
            task(&host, "web")["health"]["state"] == state
        });
    }
    assert_eq!(task(&host, "web")["restarts"], 0);
    shell(&host, &format!("{run} --name db --health-tcp {port}"), "sleep 1000").ok();
    until("somebody listens", || task(&host, "db")["health"]["state"] == "healthy");
    drop(server);
    until("nobody does", || host.run(&["why", "db"]).out.contains("refused"));
}

#[test]
fn each_task_is_told_its_own_part_of_what_a_node_is_said_to_have() {
    let hosts = cluster(2);
    let run = "run -d --name web --replicas 3 --generic-resource vlan=1 --exec";
    shell(&hosts[0], run, "echo at $STARLING_RESOURCE_VLAN; sleep 1000").ok();
    assert!(hosts[0].run(&["why", "web"]).ok().contains("it has no resource vlan"));
    let said = hosts[0].run(&["node", "resource", "h2", "vlan=3100-3101", "disk=2g"]).ok();
    assert_eq!(said, "h2: disk=2g  vlan=3100-3101\n");
    until("two have one each", || {
        let logs = hosts[0].run(&["logs", "web"]).out;
        logs.contains("at 3100") && logs.contains("at 3101")
    });
    until("the third waits", || hosts[0].run(&["why", "web"]).out.contains("vlan 0 < 1"));
    assert_eq!(shell(&hosts[0], "run --near web --exec", "echo $STARLING_NODE").ok(), "h2\n");
    assert_eq!(shell(&hosts[1], "run --avoid web --exec", "echo $STARLING_NODE").ok(), "h1\n");
}

#[test]
fn a_bad_version_that_starts_first_is_taken_back_and_the_only_copy_never_notices() {
    let hosts = cluster(2);
    let careful = "--update-order start-first --update-failure-action rollback --update-monitor 1m";
    shell(&hosts[0], &format!("run -d --name web --replicas 1 {careful} --exec"), "sleep 1000")
        .ok();
    until("it runs", || hosts.iter().all(|host| host.running("web") == 1));
    let first = task(&hosts[0], "web");
    let told = shell(&hosts[0], "--json update web", "exit 1");
    assert!(told.code != 0 && told.err.contains(r#""code":"rolled_back""#), "{told:?}");
    until("the bad one is gone", || hosts[0].tasks("web").len() == 1);
    hosts[0].run(&["rollout", "undo", "web"]).ok();
    assert_eq!(task(&hosts[0], "web"), first);
    shell(&hosts[0], "update web --update-monitor 100ms", "sleep 2000").ok();
    until("the old one is gone", || hosts[0].tasks("web").len() == 1);
    assert_ne!(task(&hosts[0], "web")["node"], first["node"]);
}

#[test]
fn a_copy_that_is_not_ready_goes_on_and_one_that_is_not_well_is_started_again() {
    let host = Host::new("h1");
    host.up();
    let run = "run -d --name web --replicas 1 --health-cmd <well --health-interval 100ms \
        --health-start-period 1m --ready-cmd <ready --ready-interval 100ms --exec";
    shell(&host, run, "touch well; sleep 1000").ok();
    shell(&host, "run -d --name next --after web --exec", "true").ok();
    until("it is well", || task(&host, "web")["health"]["state"] == "healthy");
    assert_eq!(task(&host, "web")["detail"], "not ready yet");
    host.crash_agent();
    host.up();
    assert!(host.run(&["why", "next"]).ok().contains("depends on web"));
    shell(&host, "exec web", "touch ready").ok();
    host.run(&["wait", "next"]).ok();
    shell(&host, "exec web", "rm ready").ok();
    until("it says why", || host.run(&["why", "web"]).out.contains("not ready: "));
    assert_eq!(task(&host, "web")["restarts"], 0);
    shell(&host, "exec web", "rm well");
    until("it is started again", || task(&host, "web")["restarts"] == 1);
}

#[test]
fn a_task_that_fails_on_one_host_is_tried_on_the_other_and_both_are_heard() {
    let hosts = cluster(2);
    until("both offer room", || hosts[0].json(&["nodes"])["items"][1]["free"].is_object());
    let told = shell(&hosts[0], "run --reschedule 1 --exec", "echo $STARLING_NODE; exit 3");
    let places: Vec<_> = told.out.lines().collect();
    assert!(told.code == 3 && places.len() == 2 && places[0] != places[1], "{told:?}");
}

#[test]
fn a_service_without_copies_keeps_its_name_and_comes_back() {
    let host = Host::new("h1");
    host.up();
    let run = || shell(&host, "run -d --name web --replicas 0 --exec", "sleep 1000");
    run().ok();
    assert_ne!(run().code, 0, "there is one of that name");
    for copies in [2, 0, 1] {
        host.run(&["scale", &format!("web={copies}")]).ok();
        until("there are as many", || host.running("web") == copies);
    }
}
