//! What a task finds around it: streams, users, mounts, limits and host namespaces.

use std::fs;

use crate::support::image::{beside, text};
use crate::support::{Host, busybox, cluster};

fn check(host: &Host, rows: &[(&str, &str, &str)]) {
    for (flags, script, expected) in rows {
        let told = host.sh(&format!("run --rm {flags} box"), script);
        assert_eq!(
            told.out.split_whitespace().collect::<Vec<_>>().join(" "),
            *expected,
            "{flags}: {told:?}"
        );
    }
}

#[test]
fn containers_have_dockers_defaults() {
    let Some(host) = busybox::host("", "{}") else { return };
    let limit = "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes";
    check(
        &host,
        &[
            ("-u app", "echo e >/dev/stderr && echo out >/dev/stdout", "out"),
            ("-u app -i", "cat /dev/stdin && echo read", "read"),
            ("-u app", "/setuid-id -u; grep ^Seccomp: /proc/self/status", "0 Seccomp: 2"),
            ("-u app --security-opt no-new-privileges", "/setuid-id -u", "7"),
            ("-u app --group-add video --group-add 99", "id -G", "8 44 99"),
            ("-u app", "httpd -p 80 -h /data && wget -qO- 127.0.0.1/seed", "seed"),
            ("--device /dev/zero:/dev/ttyUSB0", "head -c4 /dev/ttyUSB0 | wc -c", "4"),
            ("--dns 127.0.0.9", "grep nameserver /etc/resolv.conf", "nameserver 127.0.0.9"),
            ("-m 256m", limit, "268435456"),
            ("-m 256m --network host", limit, "268435456"),
            ("--network host", "grep -cF /.. /proc/self/mountinfo", "0"),
        ],
    );
}

#[test]
fn mounts_are_ordered_and_their_options_enforced() {
    let Some(host) = busybox::host("", "{}") else { return };
    let dir = beside(&host, "shared");
    fs::write(dir.join("file"), "inner").expect("written");
    let at = text(&dir);
    let execute = "cp /bin/true /t/ && /t/true; echo $?";
    check(
        &host,
        &[
            (&format!("-v {at}:/a/b --tmpfs /a"), "cat /a/b/file", "inner"),
            (&format!("-v {at}//x/..:/a/./b/ -v outer:/a"), "cat /a/b/file", "inner"),
            (&format!("-v {at}/new/dir:/a"), "stat -c %a /a", "755"),
            ("--tmpfs /t", execute, "0"),
            ("-v /dev/null:/data/seed", "wc -c </data/seed", "0"),
            ("--read-only", "touch /etc/hosts; echo $?", "1"),
            ("--tmpfs /t:noexec", execute, "126"),
            ("-v programs:/t:noexec", execute, "126"),
            ("--tmpfs /t:uid=7,gid=8,mode=700", "stat -c '%u %g %a' /t", "7 8 700"),
            ("-v filled:/data:ro", "touch /data/x; ls /data", "seed"),
            ("-v empty:/data:nocopy", "ls /data | wc -l", "0"),
            ("--read-only -v /data", "touch /data/x; ls /data", "seed x"),
        ],
    );
    let missing = host.line(&format!("run --mount type=bind,src={at}/absent,dst=/a box true"));
    assert_eq!((missing.code, dir.join("absent").exists()), (125, false));
    std::os::unix::fs::symlink(host.data(), dir.join("link")).expect("a link");
    let guarded =
        host.run_without_grants(&["run", "-v", &format!("{at}/link/planted:/a"), "box", "true"]);
    assert_eq!((guarded.code, host.data().join("planted").exists()), (125, false));
    assert_eq!(host.line(&format!("run -v {at}:/a:nocopy box true")).code, 125);
}

#[test]
fn host_namespaces_and_privileges_need_a_trusting_node() {
    let Some(host) = busybox::host("--trust-jobs", "{}") else { return };
    for kind in ["pid", "ipc", "uts"] {
        let own = fs::read_link(format!("/proc/self/ns/{kind}")).expect("a namespace");
        check(
            &host,
            &[(&format!("--{kind} host"), &format!("readlink /proc/self/ns/{kind}"), text(&own))],
        );
    }
    check(
        &host,
        &[
            ("--privileged", "mount -t tmpfs t /data && test -c /dev/kmsg && echo yes", "yes"),
            ("--userns host -u app", "/setuid-id -u", "7"),
        ],
    );
    let Some(strict) = busybox::host("", "{}") else { return };
    for flags in ["--privileged", "--pid host", "--ipc host", "--uts host", "--userns host"] {
        let told = strict.line(&format!("run -d {flags} box true"));
        assert!(told.code == 0 && told.err.contains("--trust-jobs"), "{told:?}");
        assert_eq!(strict.tasks(told.out.trim())[0].2, "pending");
    }
}

#[test]
fn publish_all_publishes_exposed_ports() {
    let Some(host) = busybox::host("", r#"{"ExposedPorts":{"80/tcp":{}}}"#) else { return };
    host.line("run -d --name web -P --expose 53/udp box sleep 60").ok();
    assert_eq!(host.sh("exec web.1", "umask").ok(), "0022\n");
    let ports = &host.json(&["inspect", "web"])[0]["tasks"][0]["ports"];
    assert_eq!(
        (&ports[0]["container"], &ports[1]["container"]),
        (&53.into(), &80.into()),
        "{ports}"
    );
}

#[test]
fn a_plain_process_has_a_user_a_home_and_a_working_directory() {
    let hosts = cluster(1);
    let script =
        "touch $PWD/file && test $(whoami) = $USER && test -w $HOME && echo yes >/dev/stdout";
    assert_eq!(hosts[0].sh("run --exec --", script).ok(), "yes\n");
    let key = format!("test -e {}/identity.key", text(&hosts[0].data()));
    assert_eq!(hosts[0].sh("run --exec --", &key).code, 1);
}

#[test]
fn a_detached_run_reports_a_failed_start_only() {
    let hosts = cluster(1);
    for flags in ["", "--rm", "--replicas 1"] {
        assert_eq!(
            hosts[0].line(&format!("run -d {flags} --exec -- no-such-program")).code,
            127,
            "{flags}"
        );
    }
    hosts[0].sh("run -d --exec --", "exit 127").ok();
}
