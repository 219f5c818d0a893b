//! A job that is changed on two hosts which do not hear each other, through the shipped binary.

use crate::support::{Host, cluster, kill, until};

#[test]
fn changes_made_apart_are_both_shown_until_the_next_one() {
    changed_apart(&["one"]);
}

#[test]
fn a_change_is_not_swallowed_by_two_on_the_other_side() {
    changed_apart(&["zero", "one"]);
}

/// One host sets these levels one after the other, the other host one of its own.
fn changed_apart(levels: &[&str]) {
    let hosts = cluster(2);
    let run = ["run", "-d", "--name", "s", "--replicas", "1", "--exec", "--", "sleep", "86400"];
    hosts[0].run(&run).ok();
    until("both know it", || hosts.iter().all(|host| host.running("s") == 1));
    // Each is alone when it is told: exit code 3 says that nobody else knows of it.
    let change = |host: &Host, level: &str, copies: &str| {
        let level = format!("LEVEL={level}");
        let told = host.run(&["update", "s", "-d", "-e", &level, "--replicas", copies]);
        assert_eq!(told.code, 3, "{told:?}");
    };
    hosts[1].run(&["down"]).ok();
    levels.iter().for_each(|level| change(&hosts[0], level, "3"));
    until("it has three", || hosts[0].running("s") == 3);
    let first = hosts[0].agent();
    kill(first, "STOP");
    hosts[1].up();
    change(&hosts[1], "two", "2");
    kill(first, "CONT");
    let shown = |host: &Host| host.json(&["conflicts"])["items"].as_array().cloned();
    until("both know of both", || {
        hosts.iter().all(|host| shown(host).is_some_and(|it| it.len() == 2))
    });
    let sides = shown(&hosts[0]).expect("sides");
    assert_eq!(shown(&hosts[1]).as_ref(), Some(&sides));
    let mut said: Vec<_> =
        sides.iter().map(|side| format!("{} {}", side["by"], side["says"])).collect();
    said.sort();
    let says = |copies: u32| {
        format!("{{\"groups.count\":{copies},\"groups.tasks.env.LEVEL\":\"<redacted>\"}}")
    };
    assert_eq!(said, [format!("\"h1\" {}", says(3)), format!("\"h2\" {}", says(2))]);
    assert_eq!(sides.iter().filter(|side| side["counts"] == true).count(), 1);
    assert!(hosts[1].run(&["status"]).err.contains("starling conflicts"));
    // Two are wanted. The third runs, and nobody stops it before somebody decides.
    until("three run", || hosts.iter().all(|host| host.running("s") == 3));
    assert!(hosts.iter().all(|host| host.json(&["jobs"])["items"][0]["wanted"] == 2));

    // To say once more what counts already is a word, too.
    let counts = sides.iter().find(|side| side["counts"] == true).expect("one counts");
    let level = if counts["by"] == "h1" { "one" } else { "two" };
    hosts[0].run(&["update", "s", "-e", &format!("LEVEL={level}"), "--replicas", "2"]).ok();
    until("it is settled", || hosts.iter().all(|host| shown(host).is_some_and(|it| it.is_empty())));
    until("two are left", || hosts.iter().all(|host| host.running("s") == 2));
}

#[test]
fn what_is_asked_again_with_its_key_at_another_peer_is_the_same_job_and_stays_as_it_is() {
    let hosts = cluster(2);
    let ask = |host: &Host, seconds| {
        let words = ["run", "--json", "-d", "--name", "s", "--idempotency-key", "k"];
        let told = host.run(&[&words[..], &["--exec", "--", "sleep", seconds]].concat()).ok();
        serde_json::from_str::<serde_json::Value>(&told).expect("JSON")
    };
    let (first, again) = (ask(&hosts[0], "1000"), ask(&hosts[1], "2000"));
    assert!(first["job"].is_string() && first["job"] == again["job"], "{first} {again}");
    until("it runs", || hosts[1].running("s") == 1);
    assert_eq!(hosts[1].json(&["ps", "s"])["items"][0]["command"], "sleep 1000");
}
