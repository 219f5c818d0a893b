//! Reads the logs of this node's tasks, and hands their lines to the connection in order.

use std::collections::VecDeque;
use std::time::Duration;

use gossip_core::moment::WallTime;
use runtime::{LogError, LogRecord, LogRequest, TaskId};
use starling_core::Core;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;

use super::connection::Connection;
use super::message::{Messages, Severity};
use super::positions::{Position, Positions};
use super::{Configured, Syslog};
use crate::agent::Agent;
use crate::error::Gone;
use crate::host::clock::wall_now;
use crate::host::launch::naming;
use crate::tasks::Started;

/// How many logs are open at once. Other tasks wait for one of these to end.
const READERS_MAX: usize = 2048;
const BATCHES_QUEUED: usize = 64;
const POLL_EVERY: Duration = Duration::from_millis(500);
/// How often the positions are saved, and an idle connection is checked.
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// The messages of one log record.
struct Batch {
    task: TaskId,
    /// `None` at the end of the log.
    number: Option<u64>,
    messages: Vec<Vec<u8>>,
}

pub(super) async fn run(
    syslog: &Syslog,
    configured: &Configured,
    positions: &mut Positions,
    starts: &mut broadcast::Receiver<(WallTime, Started)>,
) -> Result<(), Gone> {
    let (agent, settings) = (&syslog.agent, &configured.settings);
    let Ok(server) = settings.server() else { return std::future::pending().await };
    let connection = Connection::new(server, settings.ca.clone(), syslog.failure.clone());
    let ((batches, queue), (sent, mut progress)) =
        (mpsc::channel(BATCHES_QUEUED), mpsc::channel(BATCHES_QUEUED));
    let (mut writer, mut readers) = (JoinSet::new(), JoinSet::new());
    writer.spawn(write(connection, queue, sent));
    let (mut waiting, mut save) =
        (VecDeque::from_iter(positions.tasks().keys().cloned()), tokio::time::interval(SAVE_EVERY));
    // The subscription also has the starts from before forwarding was on. `since` is by another clock.
    let not_before = configured.since.min(wall_now());
    let mut found = running(agent).await?;
    loop {
        for (id, position) in describe(agent, std::mem::take(&mut found)).await? {
            waiting.extend(positions.add(id.clone(), position).then_some(id));
        }
        while readers.len() < READERS_MAX
            && let Some(id) = waiting.pop_front()
        {
            let Some(position) = positions.tasks().get(&id).cloned() else { continue };
            readers.spawn(read(agent.clone(), id, position, configured.since, batches.clone()));
        }
        tokio::select! {
            started = starts.recv() => match started {
                Ok((at, started)) => found.extend((at >= not_before).then_some(started)),
                Err(RecvError::Lagged(_)) => found = running(agent).await?,
                Err(RecvError::Closed) => return Err(Gone),
            },
            Some((task, number)) = progress.recv() => match number {
                Some(number) => positions.advance(&task, number),
                None => positions.finish(&task),
            },
            Some(_ended) = readers.join_next() => {}
            _ = save.tick() => positions.save().await,
        }
    }
}

async fn running(agent: &Agent) -> Result<Vec<Started>, Gone> {
    let tasks = agent.runtime.active_tasks();
    let match_up = move |core: &Core, _| {
        let held = core
            .allocations()
            .values()
            .map(|held| ((held.id.epoch.tender, held.id.slot.index), held));
        let held: std::collections::BTreeMap<_, _> = held.collect();
        let of = |task: &TaskId| {
            let (tender, index, ..) = naming::parse(task)?;
            let held = held.get(&(tender, index))?;
            Some((task.clone(), held.id.clone(), held.generation))
        };
        tasks.iter().filter_map(of).collect()
    };
    agent.store.look(match_up).await
}

async fn describe(agent: &Agent, tasks: Vec<Started>) -> Result<Vec<(TaskId, Position)>, Gone> {
    if tasks.is_empty() {
        return Ok(Vec::new());
    }
    let name = move |core: &Core, _| {
        let of = |(id, allocation, generation): Started| {
            let spec = core.state().spec(&generation.spec)?;
            let own = spec.group(&allocation.slot.group)?.task(naming::parse(&id)?.3);
            if own.is_some_and(|task| task.discards_output) {
                return None;
            }
            let sidecar = naming::parse(&id)?.3.map(|name| format!("/{name}")).unwrap_or_default();
            let task = spec.task_name(&allocation.slot) + &sidecar;
            Some((id, Position { job: spec.reference(), task, sent: None }))
        };
        tasks.into_iter().filter_map(of).collect()
    };
    agent.store.look(name).await
}

async fn write(
    mut connection: Connection,
    mut queue: mpsc::Receiver<Batch>,
    sent: mpsc::Sender<(TaskId, Option<u64>)>,
) {
    connection.send(&[]).await;
    loop {
        let Ok(batch) = tokio::time::timeout(SAVE_EVERY, queue.recv()).await else {
            connection.send(&[]).await;
            continue;
        };
        let Some(Batch { task, number, messages }) = batch else { return };
        connection.send(&messages).await;
        let _forwarding_has_ended = sent.send((task, number)).await;
    }
}

async fn read(
    agent: Agent,
    task: TaskId,
    position: Position,
    since: WallTime,
    batches: mpsc::Sender<Batch>,
) {
    let mut lines = Messages::new(&agent.facts.name, &position.job, &position.task);
    let (mut last, mut has_gap, mut is_sending) = (position.sent, false, false);
    let mut at = wall_now();
    let forward = async {
        let mut log = agent.runtime.logs(&task, LogRequest { follow: true, tail: None }).await?;
        log.poll_every(POLL_EVERY);
        // It starts at the beginning, because a line can begin in a record that was sent already.
        while let Some(record) = log.next().await? {
            let LogRecord::Output { unix_ns, number, stream, bytes } = record else {
                has_gap = true;
                continue;
            };
            at = WallTime(unix_ns / 1_000_000);
            let mut messages = lines.push(stream, at, &bytes);
            // Once it sends, a clock that is set back hides nothing.
            is_sending |= last.map_or(at >= since, |last| number > last);
            if std::mem::take(&mut has_gap)
                && is_sending
                && last.is_none_or(|last| number > last + 1)
            {
                let notice = b"starling: some output was dropped before it could be forwarded";
                messages.insert(0, lines.message(Severity::Warning, at, notice));
            }
            if is_sending {
                last = Some(number);
                if !messages.is_empty() {
                    let _forwarding_has_ended =
                        batches.send(Batch { task: task.clone(), number: last, messages }).await;
                }
            }
        }
        Ok::<_, LogError>(())
    };
    let result = forward.await;
    let mut messages = lines.finish(at);
    if last.is_none() {
        messages.clear();
    }
    if let Err(error) = result {
        let notice = format!("starling: the remaining output cannot be forwarded: {error}");
        messages.push(lines.message(Severity::Warning, wall_now(), notice.as_bytes()));
    }
    let _forwarding_has_ended = batches.send(Batch { task, number: None, messages }).await;
}
