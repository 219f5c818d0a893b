//! What the host's own tools use: readiness notification, completions, man pages and event streams.
//!
//! `cargo testnet host` tests the unit under a real systemd.

use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::Host;

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(60));

#[test]
fn the_agent_notifies_readiness_and_exits_with_zero_on_down() {
    let host = Host::new("h1");
    host.up();
    host.run(&["down"]).ok();
    let path = host.data().with_file_name("notify");
    let socket = UnixDatagram::bind(&path).expect("bound");
    socket.set_read_timeout(TIMEOUT).expect("timeout set");
    let mut command = host.command(&["agent"]);
    let mut agent = command.env("NOTIFY_SOCKET", path).stderr(Stdio::null()).spawn().expect("runs");
    let mut message = [0_u8; 64];
    let length = socket.recv(&mut message).expect("a notification");
    assert_eq!(message[..length].trim_ascii(), b"READY=1");
    assert_eq!(host.json(&["status"])["pid"], agent.id());
    host.run(&["down"]).ok();
    assert!(agent.wait().expect("exits").success());
}

#[test]
fn the_service_is_refused_for_a_custom_data_directory() {
    let host = Host::new("h1");
    for action in ["install", "uninstall"] {
        assert_eq!(host.run(&["service", action]).code, 2);
    }
}

#[test]
fn bash_completes_public_commands_only() {
    let host = Host::new("h1");
    let script = host.data().with_file_name("completions");
    std::fs::write(&script, host.run(&["completions", "bash"]).ok()).expect("written");
    let complete = "source \"$0\"; COMP_WORDS=(starling age); COMP_CWORD=1; \
                    _starling starling age starling; echo \"${COMPREPLY[@]}\"";
    let output = Command::new("bash").args(["-c", complete]).arg(script).output().expect("runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "agent\n");
    for shell in ["zsh", "fish"] {
        assert!(host.run(&["completions", shell]).ok().contains("stop-tasks"), "{shell}");
    }
    assert_eq!(host.run(&["completions", "csh"]).code, 2);
}

#[test]
fn public_commands_have_man_pages() {
    let host = Host::new("h1");
    let dir = host.data().with_file_name("man");
    host.run(&["generate-docs", "--man", dir.to_str().expect("UTF-8")]).ok();
    for name in ["starling", "starling-run", "starling-unpause", "starling-service-install"] {
        let page = std::fs::read_to_string(dir.join(format!("{name}.1"))).expect(name);
        assert!(page.contains(".SH SYNOPSIS"), "{name}");
    }
    assert!(!dir.join("starling-agent-start.1").exists());
}

#[test]
fn an_event_stream_resumes_after_last_event_id() {
    let host = Host::new("h1");
    host.up();
    host.run(&["run", "--exec", "--", "true"]).ok();
    for (header, status, first_id) in [
        ("", "200", Some("1")),
        ("1", "200", Some("2")),
        ("999999", "200", Some("1")),
        ("x", "400", None),
    ] {
        let mut stream = UnixStream::connect(host.data().join("api.sock")).expect("connected");
        stream.set_read_timeout(TIMEOUT).expect("timeout set");
        write!(stream, "GET /v1/events?since=0 HTTP/1.0\r\nLast-Event-ID: {header}\r\n\r\n")
            .expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("received");
        assert_eq!(response.split(' ').nth(1), Some(status), "{response}");
        assert_eq!(response.lines().find_map(|line| line.strip_prefix("id: ")), first_id);
    }
}
