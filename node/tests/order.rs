//! Jobs of one file that start one after the other, through the shipped binary.

use std::fs;

use crate::support::{cluster, until};

#[test]
fn jobs_of_a_file_start_after_those_that_they_need() {
    let hosts = cluster(2);
    let file = hosts[0].data().join("shop.toml");
    let text = "[web]\nexec = true\nrestart = \"always\"\nafter = [\"db\", \"import\"]\n\
         command = [\"sleep\", \"1000\"]\n\n\
         [import]\nexec = true\nafter = \"db\"\ncommand = [\"true\"]\n\n\
         [db]\nexec = true\nrestart = \"always\"\nhealth-cmd = \"test -e ready\"\n\
         health-interval = \"200ms\"\nhealth-start-period = \"60s\"\ncommand = [\"sleep\", \"1000\"]\n";
    fs::write(&file, text).expect("written");
    hosts[0].run(&["deploy", file.to_str().expect("text")]).ok();
    until("it runs, and is not well", || hosts[1].running("db") == 1);
    let why = hosts[1].run(&["why", "web"]).ok();
    assert!(why.contains("depends on db, which is not healthy yet"), "{why}");
    assert_eq!(hosts[0].running("web"), 0);
    hosts[1].run(&["exec", "db", "--", "touch", "ready"]).ok();
    until("all is there", || hosts[0].running("web") == 1);
    let jobs = hosts[1].json(&["jobs", "-a"]);
    let import =
        jobs["items"].as_array().and_then(|all| all.iter().find(|it| it["name"] == "import"));
    assert_eq!(import.map(|job| job["state"].clone()), Some("succeeded".into()));
}

#[test]
fn a_changed_batch_waits_for_the_new_run_of_the_one_before_it_and_a_circle_is_refused() {
    let hosts = cluster(1);
    let file = hosts[0].data().join("steps.toml");
    let deploy = |seconds: u32, after: &str| {
        let job = format!("exec = true\ncommand = [\"sleep\", \"{seconds}\"]");
        let text =
            format!("[analyse]\n{job}\nafter = \"import\"\n[import]\n{job}\nafter = [{after}]");
        fs::write(&file, text).expect("written");
        hosts[0].run(&["deploy", file.to_str().expect("text")])
    };
    let told = deploy(0, "\"analyse\"");
    assert!(told.code == 1 && told.err.contains("analyse, import"), "{told:?}");
    deploy(0, "").ok();
    hosts[0].run(&["wait", "analyse"]).ok();
    deploy(1000, "").ok();
    let why = hosts[0].run(&["why", "analyse"]).ok();
    assert!(why.contains("depends on import, which has not finished yet"), "{why}");
}
