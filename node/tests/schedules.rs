//! Jobs that run again and again, through the shipped binary.

use std::fs;

use crate::support::{Host, cluster, until, until_promptly};

/// Names and states of all jobs whose names begin so.
fn jobs(host: &Host, name: &str) -> Vec<(String, String)> {
    let list = host.read("jobs?all=true");
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let all = list["items"].as_array().cloned().unwrap_or_default();
    let all = all.iter().map(|job| (text(&job["name"]), text(&job["state"])));
    all.filter(|(job, _)| job.starts_with(name)).collect()
}

#[test]
fn a_job_with_a_schedule_runs_until_it_is_stopped() {
    let hosts = cluster(2);
    let words = ["run", "--cron", "* * * * * *", "--name", "tick", "--exec", "--", "echo", "tock"];
    let told = hosts[0].run(&words);
    assert!(told.err.contains("next run at 20"), "{told:?}");
    assert_eq!(told.ok(), "tick\n");
    let ended = |host: &Host| jobs(host, "tick-").iter().filter(|it| it.1 == "succeeded").count();
    until("it ran twice", || hosts.iter().all(|host| ended(host) >= 2));
    let itself = jobs(&hosts[1], "tick").into_iter().find(|(name, _)| name == "tick");
    assert_eq!(itself.map(|(_, state)| state).as_deref(), Some("scheduled"));
    until_promptly("its last run is read", || hosts[1].run(&["logs", "tick"]).out == "tock\n");
    assert!(hosts[0].run(&["jobs"]).out.contains("scheduled, next in "));
    hosts[0].run(&["update", "tick", "--", "echo", "tuck"]).ok();
    until_promptly("its next runs are changed", || hosts[1].run(&["logs", "tick"]).out == "tuck\n");

    hosts[1].run(&["stop", "tick"]).ok();
    let is_over = |host: &Host| {
        let all = jobs(host, "tick");
        all.iter().all(|(_, state)| ["stopped", "succeeded"].contains(&state.as_str()))
    };
    until("nothing of it runs", || hosts.iter().all(is_over));
    let all = jobs(&hosts[0], "tick");
    until("a second went by", || hosts[0].read("jobs")["as_of"].as_u64() > after(&hosts[0]));
    assert_eq!(jobs(&hosts[0], "tick"), all, "no run came after it was stopped");
}

/// Two seconds after the last run was due.
fn after(host: &Host) -> Option<u64> {
    let list = host.read("jobs?all=true");
    let all = list["items"].as_array()?;
    all.iter().filter_map(|job| job["submitted"].as_u64()).max().map(|last| last + 2000)
}

#[test]
fn a_job_file_has_schedules_and_what_cannot_be_one_is_refused() {
    let hosts = cluster(1);
    let file = hosts[0].data().join("jobs.toml");
    let written = |cron: &str| {
        let text = format!(
            "[nightly]\nexec = true\ncron = \"{cron}\"\ntime-zone = \"Europe/Berlin\"\n\
             command = [\"true\"]\n"
        );
        fs::write(&file, text).expect("written");
        hosts[0].json(&["deploy", file.to_str().expect("text")])
    };
    assert_eq!(written("0 3 * * *")["done"], "started");
    assert_eq!(written("0 3 * * *")["done"], "unchanged");
    let told = hosts[0].run(&["--json", "logs", "nightly"]);
    assert!(
        told.err.contains(r#""code":"not_run_yet""#) && told.err.contains("03:00:00"),
        "{told:?}"
    );
    assert_eq!(written("0 4 * * *")["done"], "updated");
    let list = hosts[0].json(&["jobs"]);
    let schedule = &list["items"][0]["schedule"];
    assert_eq!(
        (&schedule["cron"], &schedule["time_zone"]),
        (&"0 4 * * *".into(), &"Europe/Berlin".into())
    );

    for (words, why) in [
        (vec!["--cron", "0 3 * *"], "--cron: "),
        (vec!["--cron", "0 3 31 2 *"], "--cron: "),
        (vec!["--cron", "@daily", "--time-zone", "Mars/Olympus"], "Mars/Olympus"),
        (vec!["--cron", "@daily", "--restart", "always"], "--cron: "),
        (vec!["--time-zone", "UTC"], "--cron"),
    ] {
        let told = hosts[0].run(&[vec!["run"], words, vec!["--exec", "--", "true"]].concat());
        assert!(told.code != 0 && told.err.contains(why), "{told:?}");
    }
}

#[test]
fn a_job_that_never_comes_due_runs_when_it_is_dispatched() {
    let hosts = cluster(2);
    let run = ["run", "--name", "greet", "--cron", "@never", "-e", "WHOM=all", "--exec", "--"];
    let told = hosts[0].run(&[&run[..], &["sh", "-c", "echo $WHOM $*", "sh", "hello"]].concat());
    assert_eq!(told.ok(), "greet\n");
    until("all know it", || hosts[1].run(&["jobs"]).out.contains("on dispatch"));
    let told = hosts[1].run(&["dispatch", "greet", "-e", "WHOM=you", "--", "again"]);
    assert_eq!(told.ok(), "you hello again\n");
    let name = hosts[1].run(&["dispatch", "-d", "greet"]).ok();
    assert!(name.starts_with("greet-"), "{name}");
    assert_eq!(hosts[1].run(&["wait", name.trim()]).code, 0);
    assert_eq!(hosts[1].run(&["logs", name.trim()]).ok(), "all hello\n");
    assert!(hosts[0].run(&["jobs"]).ok().contains("on dispatch"), "it is there for the next");

    hosts[0].run(&["run", "-d", "--name", "web", "--replicas", "1", "--exec", "sleep", "9"]).ok();
    let told = hosts[0].run(&["--json", "dispatch", "web"]);
    assert!(told.code == 125 && told.err.contains(r#""code":"not_a_batch""#), "{told:?}");
}
