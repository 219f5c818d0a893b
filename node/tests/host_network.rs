//! The shipped binary beside real ufw, firewalld and Docker, with a loopback resolver, and with
//! or without IPv6.
//!
//! Each test has its own network and mount namespaces, with a private `/run`. Needs the Debian
//! packages busybox-static, iptables, nftables, ufw, firewalld, dbus and docker.io.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::{Told, image, until};

/// Builds a root file system and two neighbours, `lan` and `plant`, whose gateway is the host.
const SETUP: &str = r#"
    chmod 755 .
    cp -a /etc etc
    rm -rf etc/resolv.conf etc/dnsmasq.* etc/docker
    echo 'nameserver 192.0.2.2' >etc/resolv.conf
    mount --bind etc /etc
    mount -t tmpfs -o mode=755 run /run
    ip link set lo up
    echo 0 >/proc/sys/net/ipv4/ip_forward
    echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
    neighbour() {
        ip netns add $1
        ip link add $1 up type veth peer name eth0 netns $1
        ip addr add $2.1/24 dev $1
        ip addr add $3::1/64 dev $1 nodad
        ip netns exec $1 sh -ec "ip link set lo up; ip link set eth0 up
            ip addr add $2.2/24 dev eth0; ip route add default via $2.1
            ip addr add $3::2/64 dev eth0 nodad; ip route add default via $3::1"
    }
    neighbour lan 192.0.2 2001:db8:1
    neighbour plant 198.51.100 2001:db8:2
    mkdir -p box/bin box/etc box/www bin
    cp "$(command -v busybox)" box/bin/
    echo served >box/www/index.html
    chmod -R a+rX box
    ln -s "$BINARY" bin/starling
"#;
const UP: &str = "starling up --name host --mdns=false";
const WEB: &str = "starling run -d --init --name web -p 8080:80 --rootfs $PWD/box \
                   -- /bin/busybox httpd -f -h /www";
const LAN_SERVER: &str = "ip netns exec lan busybox httpd -f -h box/www";
/// Prefixes a command of a second agent or an operator on `lan`.
const ON_LAN: &str = "STARLING_DATA=$PWD/peer nsenter --net=/run/netns/lan";

struct Machine {
    dir: tempfile::TempDir,
    /// The first process keeps the namespaces alive.
    processes: Vec<Child>,
}

impl Machine {
    fn with(program: &str) -> Option<Self> {
        if Command::new(program).arg("--help").output().is_err() {
            eprintln!("SKIPPED: {program} is not installed");
            return None;
        }
        Self::new()
    }

    fn new() -> Option<Self> {
        if !image::possible() {
            return None;
        }
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "sh", "-c", "echo ready; exec cat"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let processes = vec![command.spawn().expect("unshare runs")];
        let mut machine = Self { dir: tempfile::tempdir().expect("a directory"), processes };
        let output = machine.processes[0].stdout.take().expect("a pipe");
        let line = BufReader::new(output).lines().next().expect("new namespaces");
        assert_eq!(line.expect("a line"), "ready");
        machine.sh(SETUP);
        Some(machine)
    }

    fn command(&self, script: &str) -> Command {
        let dir = self.dir.path();
        let mut command = Command::new("nsenter");
        command
            .args(["--net", "--mount", "--target", &self.processes[0].id().to_string()])
            .args(["sh", "-ec", &format!("cd \"$HOME\"; {script}")])
            .env_clear()
            .env("HOME", dir)
            .env("PATH", format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", dir.display()))
            .env("BINARY", env!("CARGO_BIN_EXE_starling"))
            .env("STARLING_DATA", dir.join("data"))
            .stdin(Stdio::null());
        command
    }

    fn run(&self, script: &str) -> Told {
        self.command(script).output().expect("nsenter runs").into()
    }

    fn sh(&self, script: &str) -> String {
        let told = self.run(script);
        assert_eq!(told.code, 0, "{script}: {told:?}");
        told.out
    }

    fn wait_for(&self, script: &str) {
        until(script, || self.run(script).code == 0);
    }

    fn daemon(&mut self, script: &str) {
        let mut command = self.command(&format!("exec {script} >>daemons.log 2>&1"));
        self.processes.push(command.spawn().expect("nsenter runs"));
    }

    fn start_web(&mut self) {
        self.daemon(LAN_SERVER);
        self.sh(UP);
        self.sh(WEB);
        self.wait_for_traffic();
    }

    /// Waits until the published port and outbound connections work on both IP versions.
    fn wait_for_traffic(&self) {
        let fetch = "/bin/busybox timeout 2 /bin/busybox wget -qO-";
        for (host, lan) in [("192.0.2.1", "192.0.2.2"), ("[2001:db8:1::1]", "[2001:db8:1::2]")] {
            self.wait_for(&format!("ip netns exec lan {fetch} 'http://{host}:8080/'"));
            self.wait_for(&format!("starling exec web.1 {fetch} 'http://{lan}/'"));
        }
    }

    fn routes(&self) -> [bool; 2] {
        let ping = "ip netns exec plant busybox ping -c1 -W1";
        ["192.0.2.2", "2001:db8:1::2"].map(|to| self.run(&format!("{ping} {to}")).code == 0)
    }

    /// The fixes of `doctor`'s findings with this name that are not ok.
    fn fixes(&self, name: &str) -> Vec<String> {
        let report = self.run("starling --json doctor").out;
        let report: Value = serde_json::from_str(&report).expect("JSON");
        let findings = report["findings"].as_array().expect("findings");
        assert!(findings.iter().any(|it| it["name"] == name), "{report}");
        let problems = findings.iter().filter(|it| it["name"] == name && it["state"] != "ok");
        let mut fixes: Vec<_> =
            problems.map(|it| it["fix"].as_str().expect("a fix").to_owned()).collect();
        fixes.dedup();
        fixes
    }

    fn open_ports_as_doctor_advises(&self) {
        let fixes = self.fixes("ports");
        assert_eq!(fixes.len(), 5, "those of members, operators, tunnel and mirror: {fixes:?}");
        self.sh(&fixes.join("\n"));
        assert_eq!(self.fixes("ports"), Vec::<String>::new());
        self.join_and_log_in();
    }

    fn join_and_log_in(&self) {
        let token = self.sh("starling -q invite");
        self.sh(&format!("{ON_LAN} starling join --name peer --mdns=false {token}"));
        let token = self.sh("starling -q invite --operator");
        self.sh(&format!("{ON_LAN} starling login {token}"));
    }

    fn in_container(&self, flags: &str, applet: &str) -> String {
        self.sh(&format!("starling run --rm {flags} --rootfs $PWD/box -- /bin/busybox {applet}"))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.run(&format!("{ON_LAN} starling down --stop-tasks"));
        self.run("starling down --stop-tasks");
        for process in self.processes.iter_mut().rev() {
            // A process that has exited already needs no signal.
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
            let _ = process.wait();
        }
    }
}

#[test]
fn the_host_does_not_route_while_containers_run_or_after_down() {
    let Some(mut host) = Machine::new() else { return };
    host.start_web();
    host.sh("nft flush ruleset");
    host.wait_for("nft list table ip6 starling_guard");
    host.sh("starling down");
    assert_eq!(host.routes(), [false; 2]);
    host.sh(UP);
    host.wait_for_traffic();
    host.sh("starling down --stop-tasks");
    let sysctls = "/proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding";
    assert_eq!(host.sh(&format!("cat {sysctls}; nft list ruleset")), "0\n0\n");
    // What an agent leaves if it dies just after it has removed its bridge.
    host.sh("nft 'add table ip starling_guard; add chain ip starling_guard forward; \
             add rule ip starling_guard forward drop comment \"left\"'");
    host.sh(&format!("echo 1 >/proc/sys/net/ipv4/ip_forward; {UP}; starling down --stop-tasks"));
    assert_eq!(host.sh(&format!("cat {sysctls}; nft list ruleset")), "0\n0\n");
    host.sh(&format!("echo 1 | tee {sysctls}"));
    until("control: a router passes the pings", || host.routes() == [true; 2]);
}

#[test]
fn containers_work_behind_ufw_and_doctor_finds_the_blocked_ports() {
    let Some(mut host) = Machine::with("ufw") else { return };
    host.sh("ufw --force enable");
    host.start_web();
    host.sh("ufw default reject routed; ufw reload");
    host.wait_for_traffic();
    assert_eq!(host.fixes("firewall"), Vec::<String>::new());
    host.open_ports_as_doctor_advises();
}

#[test]
fn containers_work_behind_firewalld_and_doctor_finds_the_blocked_ports() {
    let Some(mut host) = Machine::with("firewalld") else { return };
    host.sh("mkdir /run/dbus");
    host.daemon("dbus-daemon --system --nofork --nopidfile");
    host.wait_for("test -S /run/dbus/system_bus_socket");
    host.daemon("firewalld --nofork --nopid --log-target console");
    host.wait_for("firewall-cmd --state");
    host.start_web();
    host.sh("firewall-cmd --reload");
    host.wait_for_traffic();
    assert_eq!(host.fixes("firewall"), Vec::<String>::new());
    host.open_ports_as_doctor_advises();
    host.sh("starling down --stop-tasks");
    assert_eq!(host.sh("firewall-cmd --zone=trusted --list-interfaces").trim(), "");
}

const DOCKER_FETCH: &str =
    "docker run --rm --init box /bin/busybox timeout 20 /bin/busybox wget -qO- http://192.0.2.2/";

fn start_docker(host: &mut Machine) {
    host.daemon("dockerd --data-root $PWD/docker --storage-driver vfs");
    host.wait_for("docker version");
    host.sh("tar -C box -c . | docker import - box");
}

#[test]
fn containers_work_beside_a_docker_that_started_first() {
    let Some(mut host) = Machine::with("dockerd") else { return };
    start_docker(&mut host);
    assert!(host.sh("iptables -S FORWARD").starts_with("-P FORWARD DROP"));
    host.start_web();
    assert_eq!(host.sh(DOCKER_FETCH), "served\n");
    assert_eq!(host.routes(), [false; 2]);
}

#[test]
fn a_docker_that_starts_later_works_also_after_down() {
    let Some(mut host) = Machine::with("dockerd") else { return };
    host.start_web();
    start_docker(&mut host);
    host.wait_for_traffic();
    host.sh("starling down --stop-tasks");
    assert_eq!(host.sh(DOCKER_FETCH), "served\n");
    assert_eq!(host.routes(), [false; 2]);
}

#[test]
fn a_host_without_a_resolver_is_reported_unless_it_has_an_upstream() {
    let Some(host) = Machine::new() else { return };
    host.sh("echo 'nameserver 127.0.0.1' >/etc/resolv.conf");
    host.sh(UP);
    // The cluster's name server can ask a resolver on the host's loopback.
    assert!(host.in_container("", "cat /etc/resolv.conf").starts_with("nameserver 169.254.1.1\n"));
    assert_eq!(host.fixes("dns"), Vec::<String>::new());
    host.sh(": >/etc/resolv.conf");
    assert!(host.fixes("dns")[0].contains("--dns"));
    assert!(host.sh("starling --json status").contains("--dns"));
    for (file, key, server) in [
        ("/etc/dnsmasq.d/upstream.conf", "server=", "192.0.2.51"),
        ("/run/dnsmasq/resolv.conf", "nameserver ", "192.0.2.52"),
        ("/run/NetworkManager/no-stub-resolv.conf", "nameserver ", "192.0.2.53"),
        ("/run/systemd/resolve/resolv.conf", "nameserver ", "192.0.2.54"),
    ] {
        host.sh(&format!("mkdir -p $(dirname {file}); echo '{key}{server}' >{file}"));
        assert_eq!(host.fixes("dns"), Vec::<String>::new(), "{file}");
        assert!(!host.sh("starling --json status").contains("--dns"), "{file}");
        host.sh(&format!("rm {file}"));
    }
}

#[test]
fn a_container_resolves_its_own_host_name_in_every_network_mode() {
    let Some(host) = Machine::new() else { return };
    host.sh(UP);
    for mode in ["none", "host"] {
        let flags = format!("--network {mode} --hostname inner");
        assert_eq!(host.in_container(&flags, "hostname -i").trim(), "127.0.0.1", "{mode}");
    }
    let script = "sh -c '/bin/busybox hostname -i; /bin/busybox ip -4 -o address show eth0'";
    let output = host.in_container("--hostname inner", script);
    let (address, interface) = output.split_once('\n').expect("two lines");
    assert!(interface.contains(&format!(" inet {address}/")), "{output}");
}

#[test]
fn members_and_operators_connect_with_either_ip_version_alone() {
    for setup in [
        "ip -4 addr flush dev lan; ip -n lan -4 addr flush dev eth0",
        "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6",
        "echo 1 >/proc/sys/net/ipv6/bindv6only; ip -6 addr flush dev lan",
    ] {
        let Some(host) = Machine::new() else { return };
        host.sh(&format!("ip link del plant; {setup}"));
        host.sh(UP);
        host.join_and_log_in();
    }
}
