//! Starts Debian's docker-registry and tinyproxy on loopback.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::archive::Recipe;
use crate::support::image::{beside, text};
use crate::support::{Host, Told, until};

/// A server process, killed on drop.
pub(super) struct Server {
    child: Child,
    dir: TempDir,
    pub(super) port: u16,
}

impl Server {
    /// A registry with these settings besides its address and storage.
    pub(super) fn registry(mut config: Value) -> Self {
        config["version"] = json!("0.1");
        config["storage"] = json!({ "filesystem": { "rootdirectory": "blobs" } });
        config["http"]["addr"] = json!("127.0.0.1:0");
        let ready = "listening on 127.0.0.1:";
        let mut server = Self::start("docker-registry", "serve", &config.to_string(), ready);
        let log = server.log();
        let (_, rest) = log.split_once(ready).expect("an address");
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        server.port = digits.parse().expect("a port");
        server
    }

    /// A proxy that requires the login `user:secret`.
    pub(super) fn proxy() -> Self {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr());
        let port = free.expect("a free port").port();
        let config = format!(
            "Port {port}\nListen 127.0.0.1\nMaxClients 50\nTimeout 60\nBasicAuth user secret\n"
        );
        let mut server = Self::start("tinyproxy", "-dc", &config, "Accepting connections");
        server.port = port;
        server
    }

    fn start(program: &str, flag: &str, config: &str, ready: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("config"), config).expect("written");
        let log = File::create(dir.path().join("log")).expect("a log");
        let mut command = Command::new(program);
        command.args([flag, "config"]).current_dir(&dir);
        command.stdout(log.try_clone().expect("a log")).stderr(log);
        let server = Self { child: command.spawn().expect(program), dir, port: 0 };
        until(program, || server.log().contains(ready));
        server
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).expect("a log")
    }

    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a script in a directory, which is also its HOME, and returns its output.
pub(super) fn shell(dir: &Path, script: &str) -> String {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(dir).env("HOME", dir);
    Told::from(command.output().expect("sh runs")).ok()
}

pub(super) fn workspace(host: &Host) -> PathBuf {
    beside(host, "work")
}

/// Loads an image and returns its id.
pub(super) fn load(host: &Host, recipe: &Recipe) -> String {
    let (archive, id) = recipe.make(&beside(host, "image"));
    host.run(&["image", "load", text(&archive)]).ok();
    id
}
