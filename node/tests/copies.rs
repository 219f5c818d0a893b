//! `starling cp` that is broken off or refused: no part of a file stays, on either side.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::support::{Host, Told, send, until, until_promptly};
use rustix::process::Signal;

/// More than comes before a test has seen in a directory that it comes.
const LARGE: u64 = 8 << 30;

/// A host with a task `t` that does nothing.
fn idle() -> Host {
    let host = Host::new("h1");
    host.up();
    host.run(&["run", "-d", "--name", "t", "--exec", "--", "sleep", "1000"]).ok();
    until("it runs", || host.running("t") == 1);
    host
}

fn copy(host: &Host, from: &str, to: &str) -> Child {
    let mut command = host.command(&["cp", from, to]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs")
}

/// Names and sizes of what is in a directory.
fn listed(dir: &Path) -> Vec<(String, u64)> {
    let entries = fs::read_dir(dir).expect("a directory").flatten();
    let mut all: Vec<_> = entries
        .filter_map(|entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            Some((name, entry.metadata().ok()?.len()))
        })
        .collect();
    all.sort();
    all
}

#[test]
fn a_copy_out_that_is_broken_off_leaves_nothing_here() {
    let host = idle();
    host.run(&["exec", "t", "--", "truncate", "-s", &LARGE.to_string(), "large"]).ok();
    let here = tempfile::tempdir().expect("a directory");
    let to = here.path().join("large");
    let to = to.to_str().expect("a plain path");
    for before in [&[][..], b"old"] {
        if !before.is_empty() {
            fs::write(to, before).expect("written");
        }
        let there = listed(here.path());
        let child = copy(&host, "t:large", to);
        until_promptly("some of it is here", || {
            listed(here.path()).iter().any(|(_, bytes)| *bytes > 1 << 20)
        });
        send(Signal::INT, &child);
        let told: Told = child.wait_with_output().expect("it ends").into();
        assert_eq!(told.code, 130, "{told:?}");
        assert_eq!(listed(here.path()), there);
    }
    assert_eq!(fs::read(to).expect("read"), b"old");
    // The task ends in the midst of it.
    let there = listed(here.path());
    let child = copy(&host, "t:large", to);
    until_promptly("some of it is here", || {
        listed(here.path()).iter().any(|(_, bytes)| *bytes > 1 << 20)
    });
    host.run(&["stop", "t"]).ok();
    let told: Told = child.wait_with_output().expect("it ends").into();
    assert_ne!(told.code, 0, "{told:?}");
    assert_eq!(listed(here.path()), there);
}

/// An archive of a file `large` that came so far, however long one looks.
fn begun(dir: &Path) -> Vec<u8> {
    fs::File::create(dir.join("large")).and_then(|file| file.set_len(LARGE)).expect("made");
    let mut tar = Command::new("tar");
    let tar = tar.arg("-cC").arg(dir).arg("large").stdout(Stdio::piped());
    let mut tar = tar.spawn().expect("tar runs");
    let mut begun = Vec::new();
    let all = tar.stdout.take().expect("a pipe");
    all.take(4 << 20).read_to_end(&mut begun).expect("read");
    tar.wait().expect("it ends");
    begun
}

#[test]
fn a_copy_in_that_is_broken_off_or_refused_leaves_nothing_there() {
    let host = idle();
    let here = tempfile::tempdir().expect("a directory");
    let begun = begun(here.path());
    let sh = |text: &str| host.run(&["exec", "t", "--", "sh", "-c", text]).ok();
    let there = || sh("ls -A");
    let is_coming = || !sh("find . -type f -size +1024k").is_empty();
    for (before, signal) in [("", Signal::INT), ("", Signal::KILL), ("old", Signal::KILL)] {
        if !before.is_empty() {
            sh(&format!("printf {before} > large"));
        }
        let was = there();
        let mut command = host.command(&["cp", "-", "t:."]);
        let mut child = command.stdin(Stdio::piped()).spawn().expect("it runs");
        let mut rest = child.stdin.take().expect("a pipe");
        rest.write_all(&begun).expect("it reads");
        until_promptly("some of it is there", is_coming);
        send(signal, &child);
        assert!(!child.wait().expect("it ends").success());
        drop(rest);
        until("nothing of it is there", || there() == was);
    }
    assert_eq!(sh("cat large"), "old");
    // An archive that ends too early, and one that is none.
    fs::write(here.path().join("new"), vec![1; 1 << 20]).expect("written");
    let mut tar = Command::new("tar");
    let tar = tar.arg("-cC").arg(here.path()).arg("new").output().expect("tar runs").stdout;
    assert!(tar.len() > 1 << 20);
    let was = there();
    for archive in [&tar[..tar.len() / 2], b"no archive at all"] {
        let part = here.path().join("part");
        fs::write(&part, archive).expect("written");
        let mut command = host.command(&["cp", "-", "t:."]);
        let told: Told =
            command.stdin(fs::File::open(&part).expect("opened")).output().expect("it runs").into();
        assert_eq!(told.code, 1, "{told:?}");
        assert_eq!(there(), was, "{told:?}");
    }
}
