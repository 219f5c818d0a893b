//! Containers that are set up and then wait, without running their program.

use std::fs;

use runtime::{End, Event, FoundState, Launch, LaunchError, LogStream, Start};
use rustix::process::Signal;

use crate::image::{Image, containers};
use crate::stage::{PATIENCE, Stage, id, kill, lives, script, until};

fn held(launch: Launch) -> Launch {
    Launch { start: Start::Held, ..launch }
}

/// A held container whose program would print a word.
async fn hold(stage: &Stage, name: &str) -> u32 {
    let launch = Image::of(stage).script(name, "echo began; exit 5", |_| {});
    stage.launch(held(launch)).await.expect("held")
}

#[tokio::test]
async fn all_is_made_and_nothing_runs() {
    if !containers() {
        return;
    }
    let mut stage = Stage::set().await;
    let pid = hold(&stage, "t").await;
    assert_eq!(stage.event("t").await, Event::Started { id: id("t"), pid });
    // The container's own root, and what surrounds it, are there.
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("a status");
    assert!(status.contains("NoNewPrivs:\t1\n"), "{status}");
    let mounts = fs::read_to_string(format!("/proc/{pid}/mountinfo")).expect("mounts");
    assert!(mounts.lines().any(|line| line.contains(" / / ") && line.contains("overlay")));
    // Its program is not.
    let command = fs::read(format!("/proc/{pid}/cmdline")).expect("a command line");
    assert!(!String::from_utf8_lossy(&command).contains("began"));
}

#[tokio::test]
async fn a_held_task_is_stopped_at_once_whatever_the_grace() {
    if !containers() {
        return;
    }
    let mut stage = Stage::set().await;
    let pid = hold(&stage, "t").await;
    stage.runtime.stop(&id("t"), PATIENCE * 10).await.expect("ordered");
    assert_eq!(stage.end("t").await, End::Signalled { signal: 9 });
    assert!(!lives(pid.cast_signed()));
    assert_eq!(stage.text("t", LogStream::Stdout).await, "");
    stage.runtime.remove(&id("t")).await.expect("removed");
}

#[tokio::test]
async fn a_held_task_can_be_killed_by_a_signal() {
    if !containers() {
        return;
    }
    let mut stage = Stage::set().await;
    hold(&stage, "t").await;
    stage.runtime.signal(&id("t"), 9, runtime::Recipient::Main).await.expect("sent");
    assert_eq!(stage.end("t").await, End::Signalled { signal: 9 });
}

#[tokio::test]
async fn it_waits_through_the_death_of_agent_and_keeper() {
    if !containers() {
        return;
    }
    let stage = Stage::set().await;
    let pid = hold(&stage, "t").await;
    let keeper = stage.keeper().expect("a keeper");
    let dir = stage.close();
    kill(keeper, Signal::KILL);
    let (mut stage, found) = Stage::reopen(dir).await;
    let states: Vec<_> = found.into_iter().map(|found| found.state).collect();
    assert_eq!(states, [FoundState::Running { pid }]);
    assert!(lives(pid.cast_signed()));
    stage.runtime.stop(&id("t"), PATIENCE * 10).await.expect("ordered");
    assert_eq!(stage.end("t").await, End::Signalled { signal: 9 });
    assert_eq!(stage.text("t", LogStream::Stdout).await, "");
}

#[tokio::test]
async fn it_does_not_outlive_its_supervisor() {
    if !containers() {
        return;
    }
    let mut stage = Stage::set().await;
    let pid = hold(&stage, "t").await;
    // The held process is still a copy of it, by name too.
    let supervisors = stage.supervisors().into_iter().filter(|it| *it != pid.cast_signed());
    supervisors.for_each(|pid| kill(pid, Signal::KILL));
    assert!(matches!(stage.end("t").await, End::Lost { .. }));
    until("the held process is gone", || !lives(pid.cast_signed())).await;
}

#[tokio::test]
async fn its_deadline_holds() {
    if !containers() {
        return;
    }
    let mut stage = Stage::set().await;
    hold(&stage, "t").await;
    stage.runtime.set_deadline(&id("t"), Some(1)).await.expect("set");
    assert_eq!(stage.end("t").await, End::Expired);
}

#[tokio::test]
async fn a_plain_process_cannot_be_held() {
    let stage = Stage::set().await;
    let refused = stage.launch(held(script("t", "true"))).await;
    assert!(
        matches!(&refused, Err(LaunchError::Flawed(flaw)) if flaw.to_string().contains("start"))
    );
}
