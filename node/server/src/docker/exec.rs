//! Commands in running containers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use hyper::upgrade::OnUpgrade;
use serde_json::{Value, json};
use starling_agent::containers::Container;
use starling_api::frameworks::docker::translate::capitalize;
use starling_api::session::{self, Frame, Opening, Size};
use tokio::io::{AsyncWriteExt as _, DuplexStream};
use tokio::sync::{mpsc, watch};

use super::attach::{self, Input, Output, framed};
use super::detach::DetachKeys;
use super::{Call, Refusal, Reply, created, id_of, ok, text, words};
use crate::streams;

/// The most execs that one socket remembers. The oldest that is not running is forgotten first.
const EXECS_MAX: usize = 1024;

#[derive(Debug)]
struct Exec {
    id: String,
    container: String,
    task: String,
    config: Value,
    state: watch::Sender<State>,
    /// The exit code for a program that does not exist.
    missing_code: i32,
    /// Docker Compose asks for a hook that the agent runs itself.
    is_hook: bool,
}

#[derive(Clone, Debug)]
enum State {
    Created,
    Running(mpsc::Sender<Frame>),
    Exited(i32),
}

#[derive(Debug, Default)]
pub(super) struct Execs(Mutex<VecDeque<Arc<Exec>>>);

impl Execs {
    fn find(&self, id: &str) -> Result<Arc<Exec>, Refusal> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter()
            .find(|it| it.id == id)
            .cloned()
            .ok_or_else(|| Refusal::missing("exec instance", id))
    }
}

pub(super) fn create(call: &Call, it: &Container) -> Reply {
    let (mut config, task) = (call.json()?, it.running_task()?);
    capitalize(&mut config);
    if words(&config["Cmd"]).is_empty() {
        return Err(Refusal::bad("No exec command specified"));
    }
    DetachKeys::parse(text(&config["DetachKeys"]), true)?;
    if config["Privileged"] == true {
        return Err(Refusal::unsupported(
            "a privileged exec",
            "a command has the rights of its container",
        ));
    }
    if it.state() == "paused" {
        return Err(Refusal::conflict(format!(
            "container {} is paused, unpause the container before exec",
            it.id
        )));
    }
    let hooks = it.main_task().into_iter().flat_map(|task| [task.post_start(), task.pre_stop()]);
    let is_hook = call.is_from_compose()
        && config["AttachStdin"] != true
        && hooks.flatten().any(|hook| hook.argv == words(&config["Cmd"]));
    let (id, mut all) = (
        id_of(&rand::random::<u128>().to_string()),
        call.engine.execs.0.lock().unwrap_or_else(PoisonError::into_inner),
    );
    if all.len() >= EXECS_MAX {
        let idle = all.iter().position(|it| !matches!(*it.state.borrow(), State::Running(_)));
        all.remove(
            idle.ok_or_else(|| Refusal::conflict(format!("{EXECS_MAX} commands are running")))?,
        );
    }
    all.push_back(Arc::new(Exec {
        id: id.clone(),
        container: it.id.clone(),
        task,
        config,
        state: watch::Sender::new(State::Created),
        // Docker changed it in the release of this API version.
        missing_code: if call.version < 43 { 126 } else { 127 },
        is_hook,
    }));
    created(json!({ "Id": id }))
}

pub(super) async fn start(call: &Call, id: &str, upgrade: Option<OnUpgrade>) -> Reply {
    let (exec, how, (frames, waiting)) =
        (call.engine.execs.find(id)?, call.json()?, mpsc::channel(4));
    let is_first = exec.state.send_if_modified(|it| {
        matches!(it, State::Created).then(|| *it = State::Running(frames.clone())).is_some()
    });
    if !is_first {
        return Err(Refusal::conflict(format!("exec {id} has already been started")));
    }
    if exec.is_hook {
        exec.state.send_replace(State::Exited(0));
        return Ok(match how["Detach"] == true {
            true => StatusCode::OK.into_response(),
            false => attach::hijack(call, upgrade, how["Tty"] == true, session::leave),
        });
    }
    let (config, given) = (&exec.config, |name: &str| {
        Some(text(&exec.config[name]).to_owned()).filter(|it| !it.is_empty())
    });
    let side = |at: usize, default| {
        how["ConsoleSize"][at]
            .as_u64()
            .and_then(|it| u16::try_from(it).ok())
            .filter(|it| *it > 0)
            .unwrap_or(default)
    };
    let opening = Opening::Exec {
        argv: words(&config["Cmd"]),
        env: words(&config["Env"])
            .iter()
            .filter_map(|it| it.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        directory: given("WorkingDir"),
        user: given("User"),
        input: config["AttachStdin"] == true,
        terminal: (config["Tty"] == true).then(|| Size { rows: side(0, 24), columns: side(1, 80) }),
    };
    let session = streams::open(&call.service, &call.principal, &exec.task, opening)
        .await
        .inspect_err(|_| _ = exec.state.send_replace(State::Exited(126)))?;
    let is_raw = how["Tty"] == true;
    if how["Detach"] == true {
        let run = run(
            exec,
            session,
            (frames, waiting),
            is_raw,
            (Box::new(tokio::io::empty()), Box::new(tokio::io::sink())),
        );
        call.service
            .tracker()
            .spawn(call.service.shutdown().clone().run_until_cancelled_owned(run));
        return Ok(StatusCode::OK.into_response());
    }
    // docker-py loses output that arrives together with the reply's header.
    let pause = if call.is_from("docker-sdk-python") || call.is_from("tc-python") { 50 } else { 0 };
    Ok(attach::hijack(call, upgrade, is_raw, async move |from, to| {
        tokio::time::sleep(std::time::Duration::from_millis(pause)).await;
        run(exec, session, (frames, waiting), is_raw, (from, to)).await
    }))
}

async fn run(
    exec: Arc<Exec>,
    session: DuplexStream,
    (frames, waiting): (mpsc::Sender<Frame>, mpsc::Receiver<Frame>),
    is_raw: bool,
    (mut from, to): (Input, Output),
) {
    let (mut from_task, to_task) = tokio::io::split(session);
    let keys = DetachKeys::parse(text(&exec.config["DetachKeys"]), is_raw).unwrap_or_default();
    let to = tokio::sync::Mutex::new(to);
    let input = async {
        let typed = async {
            if exec.config["AttachStdin"] == true
                && attach::read_input(&mut from, frames, !is_raw, keys).await.is_some()
            {
                // The command runs on, and its output is dropped.
                let sink: Output = Box::new(tokio::io::sink());
                let mut client = std::mem::replace(&mut *to.lock().await, sink);
                let _left = client.shutdown().await;
            }
        };
        tokio::join!(typed, attach::forward(waiting, to_task));
        std::future::pending().await
    };
    let output = async {
        loop {
            let (stream, bytes, end) = match session::receive(&mut from_task).await {
                Ok(Some(Frame::Stdout(bytes))) if exec.config["AttachStdout"] == true => {
                    (1, bytes, None)
                }
                Ok(Some(Frame::Stderr(bytes))) if exec.config["AttachStderr"] == true => {
                    (2, bytes, None)
                }
                Ok(Some(Frame::Exit(code))) => return code,
                Ok(Some(Frame::Failed(it))) => (
                    1,
                    format!("{}\r\n", it.one_line()).into_bytes(),
                    Some(streams::exit_code(&it).min(exec.missing_code)),
                ),
                Ok(Some(_)) => continue,
                Ok(None) | Err(_) => return 137,
            };
            let written = to.lock().await.write_all(&framed(is_raw, stream, &bytes)).await;
            match (written, end) {
                (_, Some(code)) => return code,
                (Err(_left), None) => return 137,
                (Ok(()), None) => {}
            }
        }
    };
    let code = tokio::select! {
        code = output => code,
        never = input => never,
    };
    exec.state.send_replace(State::Exited(code));
    session::leave(from, to.into_inner()).await;
}

pub(super) async fn resize(call: &Call, id: &str) -> Reply {
    let (size, state) = (attach::size(call)?, call.engine.execs.find(id)?.state.borrow().clone());
    let State::Running(frames) = state else {
        return Err(Refusal::conflict(format!("exec {id} is not running")));
    };
    let _ended = frames.send(Frame::Resize(size)).await;
    Ok(StatusCode::OK.into_response())
}

pub(super) fn inspect(call: &Call, id: &str) -> Reply {
    let exec = call.engine.execs.find(id)?;
    let (state, argv, config) =
        (exec.state.borrow().clone(), words(&exec.config["Cmd"]), &exec.config);
    ok(json!({
        "ID": id,
        "ContainerID": exec.container,
        "Running": matches!(state, State::Running(_)),
        "ExitCode": if let State::Exited(code) = state { Some(code) } else { None },
        "OpenStdin": config["AttachStdin"] == true,
        "OpenStdout": config["AttachStdout"] == true,
        "OpenStderr": config["AttachStderr"] == true,
        "ProcessConfig": {
            "entrypoint": argv.first(),
            "arguments": argv.get(1..),
            "tty": config["Tty"] == true,
            "user": text(&config["User"]),
            "privileged": false,
        },
    }))
}
