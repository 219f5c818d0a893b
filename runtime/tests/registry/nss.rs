//! A static build resolves names whatever modules the host's nsswitch.conf lists.

use std::fs;
use std::process::Command;

const MAIN: &str = r#"
fn main() {
    if std::env::args().any(|word| word == "builtin") {
        use_builtin_nss();
    }
    print!("{}", std::net::ToSocketAddrs::to_socket_addrs("localhost:1").is_ok());
}
"#;

#[test]
fn a_static_build_ignores_the_hosts_nss_modules() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("SKIPPED: mounting over nsswitch.conf needs root");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let source = [include_str!("../../src/sys/nss.rs"), MAIN].concat();
    fs::write(dir.path().join("probe.rs"), source).unwrap();
    fs::write(dir.path().join("nsswitch.conf"), "hosts: unusable\n").unwrap();
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition=2024", "-Ctarget-feature=+crt-static", "--out-dir"]).arg(dir.path());
    assert!(rustc.arg(dir.path().join("probe.rs")).status().unwrap().success());
    for (mode, resolves) in [("host", "false"), ("builtin", "true")] {
        let script = format!("mount --bind nsswitch.conf /etc/nsswitch.conf && ./probe {mode}");
        let mut probe = Command::new("unshare");
        let output = probe.args(["-mn", "sh", "-c", &script]).current_dir(&dir).output().unwrap();
        assert_eq!(output.stdout, resolves.as_bytes(), "{mode}: {output:?}");
    }
}
