//! Where jobs may run: what people say of nodes, and nodes that take no new work, between real
//! agents.

use crate::support::{Host, cluster, until};

fn serve(host: &Host, name: &str, copies: &str, words: &[&str]) {
    let run = ["run", "-d", "--name", name, "--replicas", copies, "--stop-timeout", "1s"];
    host.run(&[&run[..], words, &["--exec", "--", "sleep", "1000"]].concat()).ok();
}

#[test]
fn a_job_waits_for_a_node_with_its_label_and_finds_it_from_any_host() {
    let hosts = cluster(3);
    let attic = ["--constraint", "node.labels.zone==attic", "--constraint", "node.hostname!=h3"];
    serve(&hosts[0], "sensor", "2", &attic);
    let why = hosts[1].run(&["why", "sensor"]);
    let reason = "the job asks for node.labels.zone==attic, and this node has no such label";
    assert!(why.out.contains(reason) && why.err.contains("starling node label"), "{why:?}");
    assert_eq!(hosts[0].places("sensor"), [""; 0]);
    // Said by one host of another, and of one that is excluded by its name.
    hosts[0].run(&["node", "label", "h3", "zone=attic"]).ok();
    let told = hosts[0].run(&["node", "label", "h2", "zone=Attic", "usb"]).ok();
    assert_eq!(told.trim(), "h2: usb  zone=Attic");
    until("both run there", || hosts[0].places("sensor") == ["h2", "h2"]);
    // It holds when its agent comes back, and whoever is asked knows it.
    hosts[1].crash_agent();
    hosts[1].up();
    until("the others know it", || {
        let detail = hosts[2].json(&["node", "inspect", "h2"]);
        detail["labels"]["zone"] == "Attic" && detail["state"] == "ready"
    });
    assert_eq!(hosts[1].run(&["node", "label", "h2"]).ok(), "usb\nzone=Attic\n");
    assert_eq!(hosts[2].run(&["node", "label", "h2", "--rm", "usb"]).ok(), "h2: zone=Attic\n");
    assert_eq!(hosts[0].places("sensor"), ["h2", "h2"]);
    // What is moved by hand goes as any update does.
    let moved = ["--constraint-rm", "node.hostname!=h3", "--constraint", "node.hostname!=h2"];
    let update = ["update", "sensor", "--update-monitor", "100ms"];
    hosts[2].run(&[&update[..], &moved].concat()).ok();
    until("both run on the other", || hosts[0].places("sensor") == ["h3", "h3"]);
}

#[test]
fn copies_are_spread_over_what_a_label_says_and_no_node_has_more_than_it_may() {
    let hosts = cluster(3);
    for (host, zone) in [("h1", "zone=attic"), ("h2", "zone=attic"), ("h3", "zone=cellar")] {
        hosts[0].run(&["node", "label", host, zone]).ok();
    }
    until("all know it", || {
        hosts.iter().all(|host| host.json(&["node", "inspect", "h3"])["labels"]["zone"] == "cellar")
    });
    serve(&hosts[1], "wide", "4", &["--placement-pref", "spread=node.labels.zone"]);
    until("half of them run in the cellar", || hosts[0].places("wide") == ["h1", "h2", "h3", "h3"]);
    serve(&hosts[2], "apart", "4", &["--replicas-max-per-node", "1"]);
    until("one each", || hosts[0].places("apart") == ["h1", "h2", "h3"]);
    let why = hosts[1].run(&["why", "apart"]);
    assert!(why.out.contains("as many copies as one node may have: 1"), "{why:?}");
    let why = hosts[0].run(&["why", "apart"]);
    assert!(format!("{why:?}").contains("raise --replicas-max-per-node"), "{why:?}");
    hosts[1].run(&["update", "apart", "--replicas-max-per-node", "0"]).ok();
    until("the last one runs, too", || hosts[0].places("apart").len() == 4);
}

#[test]
fn a_node_takes_no_new_work_once_it_is_cordoned_and_is_empty_once_it_is_drained() {
    let hosts = cluster(3);
    serve(&hosts[0], "web", "3", &[]);
    until("one each", || hosts[0].places("web") == ["h1", "h2", "h3"]);
    let told = hosts[0].json(&["node", "cordon", "h2"]);
    assert!(told["name"] == "h2" && told["cordoned"] == true, "{told}");
    until("the others know it", || {
        hosts[2].run(&["node", "ls"]).ok().lines().any(|line| line.contains("cordoned"))
    });
    serve(&hosts[1], "more", "2", &[]);
    until("both run", || hosts[0].places("more") == ["h1", "h3"]);
    assert_eq!(hosts[0].places("web"), ["h1", "h2", "h3"]);
    hosts[0].run(&["node", "drain", "h2", "h3"]).ok();
    until("all is on one", || {
        hosts[0].places("web") == ["h1"; 3] && hosts[0].places("more") == ["h1"; 2]
    });
    hosts[2].run(&["node", "uncordon", "h2", "h3"]).ok();
    until("that is known", || {
        let all = hosts[0].read("nodes");
        let mut all = all["items"].as_array().into_iter().flatten();
        all.all(|it| it["cordoned"] != true && it["declines"] != true)
    });
    serve(&hosts[0], "again", "2", &[]);
    until("they take work again", || hosts[0].places("again") == ["h2", "h3"]);
}

#[test]
fn what_cannot_be_said_of_a_node_is_refused_with_a_reason() {
    let hosts = cluster(2);
    let bad = hosts[0].run(&["run", "--constraint", "zone==attic", "--exec", "--", "true"]);
    assert!(bad.code != 0 && bad.err.contains("node.labels.NAME"), "{bad:?}");
    let bad = hosts[0].run(&["--json", "node", "label", "h2", "a!=b"]);
    assert!(
        bad.code != 0 && bad.err.contains(r#""code":"bad_label""#) && bad.err.contains("a!"),
        "{bad:?}"
    );
    let bad = hosts[0].run(&["--json", "node", "label", "h9", "a=b"]);
    assert!(bad.code != 0 && bad.err.contains(r#""code":"no_such_node""#), "{bad:?}");
}

#[test]
fn a_node_that_is_away_hears_from_anybody_what_was_said_of_it_and_heeds_it_once() {
    let hosts = cluster(3);
    hosts[1].kill_all();
    let told = hosts[0].json(&["node", "drain", "h2"]);
    assert_eq!(told["pending"], true, "{told}");
    assert_eq!(hosts[0].json(&["node", "label", "h2", "zone=attic"])["pending"], true);
    hosts[0].kill_all();
    hosts[1].up();
    let own = || hosts[1].json(&["node", "inspect", "h2"]);
    until("it is as was said", || own()["labels"]["zone"] == "attic" && own()["cordoned"] == true);
    hosts[1].run(&["node", "uncordon", "h2"]).ok();
    hosts[1].crash_agent();
    hosts[1].up();
    hosts[1]
        .run(&[
            "run",
            "--timeout",
            "30s",
            "--constraint",
            "node.hostname==h2",
            "--exec",
            "--",
            "true",
        ])
        .ok();
}

#[test]
fn all_hear_what_a_node_has_left_until_it_is_lost() {
    let hosts = cluster(2);
    hosts[0].run(&["node", "resource", "h2", "port=31000-31009"]).ok();
    serve(
        &hosts[0],
        "door",
        "1",
        &["--generic-resource", "port=3", "--constraint", "node.hostname==h2"],
    );
    let seen = || hosts[0].json(&["node", "inspect", "h2"]);
    until("the other one knows what is left, and how far it is", || {
        let said = seen()["details"].take();
        said["pools"]["port"] == 7 && said["round_trip_us"].is_u64()
    });
    let platform = format!("platform  linux/{}\n", std::env::consts::ARCH);
    assert!(hosts[0].run(&["node", "inspect", "h2"]).ok().contains(&platform));
    let disk = seen()["details"]["disk"].take();
    assert!(disk["free"].as_u64() > Some(0) && disk["free"].as_u64() <= disk["all"].as_u64());
    hosts[1].kill_all();
    until("that counts no more", || seen()["free"].is_null() && seen()["details"].is_null());
}

#[test]
fn each_node_has_its_disk_to_set_aside_unless_it_is_told_of_another_amount() {
    let hosts = cluster(1);
    serve(&hosts[0], "small", "1", &["--reserve-disk", "1m"]);
    until("it runs", || hosts[0].running("small") == 1);
    hosts[0].run(&["node", "resource", "h1", "disk=3m"]).ok();
    serve(&hosts[0], "more", "3", &["--reserve-disk", "1m"]);
    until("two fit", || hosts[0].running("more") == 2);
    assert!(hosts[0].run(&["why", "more"]).out.contains("disk"));
    hosts[0].run(&["node", "resource", "h1", "--rm", "disk"]).ok();
    until("all fit", || hosts[0].running("more") == 3);
}
