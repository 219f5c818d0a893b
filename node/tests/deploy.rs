//! Jobs from a file, and how many copies there are, with the shipped binary.

use std::fs;

use crate::support::{cluster, until};

const SHOP: &str = r#"
    [web]
    exec = true
    replicas = 2
    stop-timeout = "1s"
    update-monitor = "100ms"
    env = { LEVEL = "info" }
    command = ["sh", "-c", "echo $LEVEL; exec sleep 1000"]

    [import]
    exec = true
    ship = "import.sh"
    command = ["sh", "import.sh"]
"#;

#[test]
fn a_file_s_jobs_run_as_it_says_and_nothing_runs_twice_for_it() {
    let hosts = cluster(2);
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("shop.toml");
    let file = path.to_str().expect("UTF-8");
    fs::write(&path, SHOP).expect("written");
    // It lies beside the file, and is found from anywhere.
    fs::write(dir.path().join("import.sh"), "echo imported").expect("written");
    let deploy = |words: &[&str]| hosts[0].run(&[&["deploy"], words, &[file]].concat());
    let told = hosts[0].run(&["plan", file]).ok();
    let new = "web would be started\n  would run now: 1 on h1, 1 on h2\n  if a node is lost, its replicas ";
    assert!(told.contains(new) && hosts[0].tasks("web").is_empty(), "{told}");
    assert_eq!(deploy(&[]).ok(), "import: started\nweb: started\n");
    until("both run", || hosts[1].running("web") == 2);
    hosts[1].run(&["wait", "import"]).ok();
    assert_eq!(hosts[1].run(&["logs", "import"]).ok(), "imported\n");
    assert_eq!(deploy(&[]).ok(), "import: unchanged\nweb: unchanged\n");
    assert_eq!(hosts[1].tasks("import").len(), 0, "what ended well did not run again");
    // A script that is another is another job.
    fs::write(dir.path().join("import.sh"), "echo again").expect("written");
    assert_eq!(deploy(&[]).ok(), "import: started\nweb: unchanged\n");
    hosts[1].run(&["wait", "import"]).ok();
    assert_eq!(hosts[1].run(&["logs", "import"]).ok(), "again\n");
    let other = SHOP.replace("info", "debug").replace("replicas = 2", "replicas = 1");
    fs::write(&path, other).expect("written");
    let told = deploy(&["--dry-run"]).ok();
    let changes = "web would be updated\n  replicas: 2 -> 1\n  env.LEVEL: changed\n  the next version could run on h";
    assert!(told.contains(changes) && told.contains("\n  if a node is lost"), "{told}");
    let told = deploy(&[]).ok();
    assert_eq!(told, "import: unchanged\nweb: updating\n");
    until("one runs, as the file says", || {
        hosts[0].running("web") == 1 && hosts[0].run(&["logs", "web.1"]).ok().contains("debug")
    });
    assert_eq!(hosts[1].run(&["scale", "web=3"]).ok(), "web scaled to 3 replicas\n");
    until("three run", || hosts[0].running("web") == 3);
    fs::write(&path, SHOP.replace("replicas = 2", "replicas = 3\ncpus = 900")).expect("written");
    let told = hosts[0].run(&["plan", file]).ok();
    assert!(
        told.contains("no node could run the next") && told.contains("h2: too large"),
        "{told}"
    );
    // A job for which there is no room, and one that a cluster of two can only pin.
    let large = "[large]\nexec = true\nreplicas = 3\ncpus = 0.95\ncommand = [\"true\"]";
    fs::write(&path, large).expect("written");
    let told = hosts[0].run(&["plan", file]).ok();
    assert!(told.contains("no node has capacity for 3") && told.contains("    h1: "), "{told}");
    fs::write(&path, format!("{large}\non-loss = \"never-twice\"")).expect("written");
    let told = hosts[0].run(&["plan", file]).ok();
    assert!(told.contains("its replicas wait until it is back or removed"), "{told}");
    let bad = hosts[0].run(&["--json", "scale", "import=3"]);
    assert!(
        bad.code != 0 && bad.err.contains(r#""code":"not_updatable""#) && bad.err.contains("batch"),
        "{bad:?}"
    );
    // Of two jobs one cannot be; the other is not kept from it, and nothing is begun before.
    let two = "[a]\nexec = true\ncommand = [\"true\"]\n\
               [b]\nexec = true\ncommand = [\"true\"]\nreplicas = 2\nrestart = \"no\"";
    fs::write(&path, two).expect("written");
    let bad = deploy(&[]);
    assert!(bad.code != 0 && bad.err.contains("b: ") && hosts[0].tasks("a").is_empty(), "{bad:?}");
    let bad = hosts[0].run(&["plan", path.to_str().expect("text")]);
    assert!(bad.code != 0 && bad.err.contains("b: "), "{bad:?}");
    fs::write(&path, "[web]\nexec = true\nreplica = 2\ncommand = [\"true\"]").expect("written");
    let bad = deploy(&[]);
    assert!(bad.code != 0 && bad.err.contains("web") && bad.err.contains("--replica"), "{bad:?}");
}

#[test]
fn a_pause_outlasts_a_deployment_and_ends_with_its_job() {
    let hosts = cluster(1);
    let path = hosts[0].data().with_file_name("web.toml");
    let file = path.to_str().expect("UTF-8");
    fs::write(&path, SHOP.split("[import]").next().expect("web")).expect("written");
    let is_held = || hosts[0].json(&["plan", file])["spec"]["update"]["canaries"] == 1;
    hosts[0].run(&["deploy", file]).ok();
    until("both run", || hosts[0].running("web") == 2);
    hosts[0].run(&["update", "web", "-e", "LEVEL=new", "--canary", "1"]).ok();
    assert!(is_held());
    hosts[0].run(&["stop", "web"]).ok();
    assert!(!is_held());
}
