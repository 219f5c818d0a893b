//! Secrets, configs and registry credentials, through the shipped binary.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use data_encoding::BASE64;
use gossip_core::id::ContentHash;
use serde_json::{Value, json};

use crate::support::archive::Recipe;
use crate::support::image::{beside, text};
use crate::support::registry::Registry;
use crate::support::{Host, Told, busybox, cluster, kill, until};

const FIRST: &str = "plaintext-one-7f3a9c";
const SECOND: &str = "plaintext-two-b41e08";
const LIMIT: usize = 500 * 1024;

/// A file outside the data directory.
fn file(host: &Host, name: &str, content: &str) -> PathBuf {
    let path = host.data().with_file_name(name);
    fs::write(&path, content).expect("written");
    path
}

/// Runs a command line with `value` on standard input.
fn feed(host: &Host, line: &str, value: &str) -> Told {
    let input = File::open(file(host, "input", value)).expect("opened");
    let words: Vec<_> = line.split_whitespace().collect();
    host.command(&words).stdin(input).output().expect("it runs").into()
}

fn assert_refused(told: Told, code: &str) {
    let output = format!("{}{}", told.out, told.err);
    assert!(told.code != 0 && output.contains(&format!("\"{code}\"")), "{told:?}");
}

/// The only secret of the cluster, or null.
fn listed(host: &Host) -> Value {
    host.json(&["secret", "ls"])["items"][0].clone()
}

/// Checks the value of `db` in a task on this host. The task logs only a hash of it.
fn assert_reads(host: &Host, value: &str) {
    let run =
        format!("run --constraint node.hostname=={} --secret db,type=env --exec --", host.name());
    let output = host.sh(&run, "printf %s \"$db\" | sha256sum").ok();
    assert_eq!(output, format!("{}  -\n", ContentHash::of(value.as_bytes())));
}

/// The files at or below `path` that contain `value`, as it is or in base64.
fn files_with(path: &Path, value: &str) -> String {
    let mut grep = Command::new("grep");
    grep.args(["-rlaF", "-D", "skip", "-e", value, "-e", &BASE64.encode(value.as_bytes())]);
    Told::from(grep.arg(path).env("LC_ALL", "C").output().expect("grep runs")).out
}

/// The number of tasks that have values on the agent's tmpfs.
fn staged(host: &Host) -> usize {
    let data = host.data().canonicalize().expect("it exists");
    let name = format!("starling-secrets-{}", ContentHash::of(text(&data).as_bytes()).short());
    let session = std::env::var("XDG_RUNTIME_DIR").unwrap_or_default();
    let bases = ["/run", "/dev/shm", session.as_str()];
    bases.iter().flat_map(|base| Path::new(base).join(&name).read_dir()).flatten().count()
}

#[test]
fn an_update_rolls_a_container_and_no_plaintext_is_stored_or_shown() {
    let Some(host) = busybox::host("", "{}") else { return };
    let peer = Host::new("h2");
    peer.join(&host.invite(1));
    until("h1 knows h2", || host.line("node inspect h2").code == 0);
    feed(&host, "secret create db -", FIRST).ok();
    feed(&host, "config create site -", "public-setting").ok();
    let run = "run -d --name web --replicas 1 --constraint node.hostname==h1 --stop-timeout 0 \
        -u 1000 --read-only --secret db --secret db,type=env,target=DB \
        --config site,target=/etc/site.conf box sleep 600";
    host.line(run).ok();
    let expect = |value: &str| {
        let read = "echo $(cat /run/secrets/db) $DB $(cat /etc/site.conf)";
        until("the task has the values", || {
            host.sh("exec web.1", read).out == format!("{value} {value} public-setting\n")
        });
    };
    expect(FIRST);
    assert_eq!(host.sh("exec web.1", "stat -f -c %T /run/secrets/db").ok(), "tmpfs\n");
    assert_ne!(host.sh("exec -u 0 web.1", "echo >/run/secrets/db").code, 0);
    until("h2 knows its user", || listed(&peer)["used_by"] == json!(["web"]));
    feed(&peer, "secret update db -", SECOND).ok();
    expect(SECOND);

    let bundle = host.data().with_file_name("web.bundle");
    host.run(&["bundle", "export", "-o", text(&bundle), "web"]).ok();
    let replies = ["secret ls", "secret inspect db", "inspect web", "events", "ps -a", "status"];
    let replies = replies.map(|line| host.line(&format!("--json {line}")).ok()).concat();
    for path in [host.data(), peer.data(), bundle, file(&host, "replies", &replies)] {
        assert_eq!([FIRST, SECOND].map(|value| files_with(&path, value)), ["", ""]);
    }
    assert_ne!(files_with(&peer.data(), "public-setting"), "", "the search reads the journal");

    assert_refused(host.line("--json secret rm db"), "in_use");
    assert_ne!(staged(&host), 0);
    host.line("update web --secret-rm db --config-rm site").ok();
    assert_ne!(host.sh("exec web.1", "test -e /run/secrets/db").code, 0);
    until("the staged values are deleted", || staged(&host) == 0);
    assert_refused(host.line("--json secret rm db"), "in_use");
    host.line("secret rm --force db").ok();
}

#[test]
fn a_late_joiner_gets_the_key_and_reads_the_secret_after_rebooting_alone() {
    let hosts = cluster(1);
    feed(&hosts[0], "secret create db -", FIRST).ok();
    let late = Host::new("h2");
    late.join(&hosts[0].invite(1));
    until("h2 has a key", || listed(&late)["sealed_for"] == json!(["h1", "h2"]));
    assert_eq!(listed(&late)["version"], 1);
    assert_reads(&late, FIRST);
    let run = "run -d --name web --replicas 1 --constraint node.hostname==h2 \
        --secret db,type=env --exec -- sleep 600";
    late.line(run).ok();
    until("it runs", || late.running("web") == 1);
    hosts[0].kill_all();
    late.kill_all();
    late.up();
    until("it runs again", || late.line("exec web.1 printenv db").out.trim() == FIRST);
    assert_eq!(files_with(&late.data(), FIRST), "");
    late.line("down --stop-tasks").ok();
    assert_eq!(staged(&late), 0);
}

#[test]
fn a_removed_node_gets_no_key_for_later_values() {
    let hosts = cluster(3);
    feed(&hosts[0], "secret create db -", FIRST).ok();
    hosts[2].line("down").ok();
    hosts[0].line("node rm --force h3").ok();
    assert_eq!(listed(&hosts[0])["sealed_for"], json!(["h1", "h2", "h3"]));
    feed(&hosts[0], "secret update db -", SECOND).ok();
    // Sealing for a new member must not include the removed one.
    let late = Host::new("h4");
    late.join(&hosts[1].invite(1));
    until("h4 has a key", || listed(&late)["sealed_for"] == json!(["h1", "h2", "h4"]));
    assert_reads(&late, SECOND);
}

#[test]
fn concurrent_updates_conflict_until_the_next_one() {
    let hosts = cluster(2);
    feed(&hosts[0], "secret create db -", "initial").ok();
    hosts[1].line("down").ok();
    assert_eq!(feed(&hosts[0], "secret update db -", FIRST).code, 3);
    let first = hosts[0].agent();
    kill(first, "STOP");
    hosts[1].up();
    assert_eq!(feed(&hosts[1], "secret update db -", SECOND).code, 3);
    kill(first, "CONT");
    until("both see the conflict", || hosts.iter().all(|host| listed(host)["conflict"] == true));
    let sides = |host: &Host| host.json(&["conflicts"])["items"].clone();
    let shown = sides(&hosts[0]);
    assert_eq!(shown, sides(&hosts[1]));
    assert!(shown[0]["counts"] == true && shown[1]["counts"] == false, "{shown}");
    for host in &hosts {
        assert_reads(host, if shown[0]["by"] == "h1" { FIRST } else { SECOND });
    }
    feed(&hosts[1], "secret update db -", "resolved").ok();
    until("it is resolved", || hosts.iter().all(|host| sides(host) == json!([])));
    assert_reads(&hosts[0], "resolved");
}

#[test]
fn names_are_reusable_and_bad_requests_are_refused() {
    let hosts = cluster(1);
    let host = &hosts[0];
    let create = "--json secret create db -";
    assert_refused(feed(host, create, &"x".repeat(LIMIT + 1)), "too_large");
    assert_refused(feed(host, create, ""), "bad_value");
    assert_refused(feed(host, "--json secret create a:b -", FIRST), "bad_name");
    assert_refused(feed(host, "--json secret update db -", FIRST), "no_such_object");
    feed(host, create, &"x".repeat(LIMIT)).ok();
    assert_refused(feed(host, create, FIRST), "name_taken");
    assert_refused(host.line("--json run -d --secret db --exec -- true"), "bad_spec");
    let elsewhere = "--json run -d --namespace team --secret db,type=env --exec -- true";
    assert_refused(host.line(elsewhere), "no_such_object");
    host.line("secret rm db").ok();
    assert_eq!(listed(host), Value::Null);
    feed(host, create, SECOND).ok();
    assert_reads(host, SECOND);
}

#[test]
fn the_api_enforces_the_limit_and_does_not_quote_a_bad_request() {
    let hosts = cluster(1);
    let sized = |bytes: usize| json!({ "name": "db", "data": BASE64.encode(&vec![0; bytes]) });
    for (body, code) in [
        (sized(LIMIT + 1), "too_large"),
        (json!({ "name": "db", "data": FIRST }), "bad_value"),
        (json!(FIRST), "bad_request"),
    ] {
        let body = format!("@{}", file(&hosts[0], "body", &body.to_string()).display());
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "--max-time", "60", "-d", &body]);
        curl.args(["-H", "content-type: application/json", "http://localhost/v1/secrets"]);
        curl.arg("--unix-socket").arg(hosts[0].data().join("api.sock"));
        let reply = Told::from(curl.output().expect("curl is installed")).ok();
        assert_eq!(serde_json::from_str::<Value>(&reply).expect("JSON")["error"]["code"], code);
        assert!(!reply.contains(FIRST), "{reply}");
    }
}

#[test]
fn a_job_file_uses_a_config_of_its_namespace() {
    let hosts = cluster(1);
    let host = &hosts[0];
    feed(host, "config create level -", "info").ok();
    feed(host, "config create team/level -", "debug").ok();
    let jobs = "[show]\nexec = true\nnamespace = 'team'\nconfig = ['level,type=env']\n\
        command = ['printenv', 'level']\n";
    host.run(&["deploy", text(&file(host, "jobs.toml", jobs))]).ok();
    host.line("wait team/show").ok();
    assert_eq!(host.line("logs team/show").ok(), "debug\n");
    assert_eq!(host.json(&["config", "inspect", "team/level"])["data"], BASE64.encode(b"debug"));
}

#[test]
fn checkpoints_drop_superseded_values_and_keep_secrets_and_deletions() {
    let hosts = cluster(1);
    let host = &hosts[0];
    feed(host, "secret create db -", FIRST).ok();
    feed(host, "config create gone -", "deleted-value").ok();
    host.line("config rm gone").ok();
    feed(host, "config create big -", "superseded-value").ok();
    // Each of these is larger than the amount that triggers the first checkpoint.
    for _ in 0..4 {
        feed(host, "config update big -", &"current-value ".repeat(LIMIT / 14)).ok();
    }
    host.kill_all();
    host.up();
    let late = Host::new("h2");
    late.join(&host.invite(1));
    until("h2 has caught up", || late.json(&["config", "ls"])["items"][0]["version"] == 5);
    assert_eq!(late.line("-q config ls").ok(), "big\n");
    assert_reads(&late, FIRST);
    let is_stored = |value: &str| !files_with(&late.data(), value).is_empty();
    assert_eq!(
        ["deleted-value", "superseded-value", "current-value"].map(is_stored),
        [false, false, true]
    );
}

#[test]
fn a_registry_login_applies_on_every_node_until_logout() {
    let registry = Registry::closed(&BASE64.encode(format!("user:{FIRST}").as_bytes()));
    let (hosts, address) = (cluster(2), registry.host());
    let name = format!("{address}/library/app:1");
    let (archive, _) = Recipe::small(&name).make(&beside(&hosts[1], "image"));
    hosts[1].run(&["image", "load", text(&archive)]).ok();
    let login = format!("registry login -u user --password-stdin {address}");
    feed(&hosts[0], &login, "wrong").ok();
    assert_eq!(hosts[1].run(&["image", "push", &name]).code, 1);
    feed(&hosts[0], &login, &format!("{FIRST}\n")).ok();
    until("h2 has the new login", || {
        hosts[1].json(&["registry", "ls"])["items"][0]["version"] == 2
    });
    hosts[1].run(&["image", "push", &name]).ok();
    hosts[0].run(&["image", "pull", &name]).ok();
    assert!(hosts.iter().all(|host| files_with(&host.data(), FIRST).is_empty()));
    hosts[1].run(&["registry", "logout", &address]).ok();
    assert_eq!(hosts[1].run(&["image", "push", &name]).code, 1);
}
