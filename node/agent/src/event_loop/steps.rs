//! The loop: everything that wakes the agent, and what it does then.
//!
//! Only `select!` waits; an input once taken is handled whole, and performing
//! an effect never waits: it goes into a bounded queue or an owned task. An
//! append that finds gossip busy, or the disk full, is kept in order and tried
//! again, because no effect of the core may be lost.

mod appends;
mod checks;
mod exit;
mod hearing;
mod probes;
mod shutdown;
mod sidecars;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gossip::{Alarm, Gossip, Room, Say};
use gossip_core::fact::Update;
use gossip_core::health::Check;
use gossip_core::log::LogId;
use rand::Rng as _;
use runtime::{Runtime, TaskId};
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::core::{Found, Identity, SidecarFinds};
use starling_core::effect::{Dice, Effect, Input, Now, Reply};
use starling_core::health::Answer;
use starling_core::ledger::AllocationId;
use starling_core::stock::Stock;
use tokio::net::UnixListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::shutdown::Shutdown;
use super::clock::Asleep;
use super::listeners::Follower;
use super::reports::Reports;
use super::signals::Signals;
use super::unsent::Unsent;
use super::{Ready, wiring};
use crate::agent::flaws::Flaws;
use crate::agent::{Agent, Facts};
use crate::host::clock::wall_now;

use crate::host::launch::request::Here;
use crate::host::launch::storage::Storage;
use crate::host::systemd;
use crate::images::download::Shares;
use crate::images::{self};
use crate::objects::delivery;
use crate::service::{self, Service};
use crate::store::{How, Publisher, Question, Store};
use crate::tasks::machine::{self, UnderWay};
use crate::tasks::remains::{Remains, Spare};

/// How soon a full queue is tried again.
const BUSY_RETRY: Duration = Duration::from_millis(5);

/// How long a node that joined may wait to hear of another before it says that it is ready.
const READY_BY: Duration = Duration::from_secs(3);

/// What a loop is made of.
pub(crate) struct Parts {
    pub(crate) here: Here,
    pub(crate) identity: Identity,
    pub(crate) past: Vec<(LogId, Update)>,
    pub(crate) found: BTreeMap<AllocationId, (u32, Found)>,
    pub(crate) sidecars: SidecarFinds,
    pub(crate) orphans: Vec<TaskId>,
    pub(crate) ended: Vec<TaskId>,
    pub(crate) flaws: Flaws,
    pub(crate) gossip: Gossip,
    pub(crate) gossip_events: mpsc::Receiver<gossip::Event>,
    pub(crate) runtime: Runtime,
    pub(crate) runtime_events: mpsc::Receiver<runtime::Event>,
    pub(crate) origin: Instant,
    pub(crate) alarm: Alarm,
    /// Bytes a second to be sent of images, to all members together.
    pub(crate) image_rate: Option<u64>,
    pub(crate) network: crate::network::Hub,
}

/// Where users are awaited.
pub(crate) struct Listeners {
    pub(crate) socket: UnixListener,
    pub(crate) socket_path: PathBuf,
    pub(crate) operators: quinn::Endpoint,
    pub(crate) tcp: super::TcpListeners,
    pub(crate) tcp_request: super::TcpRequest,
    pub(crate) frontend: super::Frontend,
}

/// An agent whose doors are open.
pub(crate) struct Running {
    core: Core,
    origin: Instant,
    alarm: Alarm,
    asleep: Asleep,
    here: Here,
    gossip: Gossip,
    gossip_events: mpsc::Receiver<gossip::Event>,
    runtime: Runtime,
    runtime_events: mpsc::Receiver<runtime::Event>,
    questions: mpsc::Receiver<Question>,
    stocks: mpsc::Receiver<Stock>,
    publisher: Publisher,
    parts: Arc<service::Parts>,
    routes: crate::service::members::Routes,
    work: JoinSet<Done>,
    replies: BTreeMap<u64, oneshot::Sender<Reply>>,
    requests: u64,
    reports: Reports,
    unsent: Unsent,
    starts: BTreeMap<AllocationId, u32>,
    tasks: BTreeMap<TaskId, AllocationId>,
    /// Launches that are not over.
    launching: BTreeMap<AllocationId, UnderWay>,
    sidecars: sidecars::Sidecars,
    checks: checks::Checks,
    probers: probes::Probers,
    ended: Remains,
    spare: Spare,
    /// Of how many the output is being removed.
    removals: usize,
    down: Option<(How, crate::store::Exited, Option<Instant>)>,
    down_too: Vec<crate::store::Exited>,
    /// What follows once it is down.
    then: Ended,
    socket_path: PathBuf,
}

/// Why an agent ended that had no reason to complain.
#[derive(Clone, Debug)]
pub(crate) enum Ended {
    /// It was told to.
    Down,
    /// It is to start again.
    Anew,
    Restart(Box<crate::upgrades::Restart>),
}

/// What an owned task came to.
enum Done {
    /// What a launch came to, for the core.
    Launched(Box<(AllocationId, Input)>),
    /// What the fetch of an image ahead or the launch of a sidecar came to, for the core.
    Told(Box<Input>),
    /// A task has a check.
    ToBeChecked(checks::Asked, AllocationId, Check),
    /// How a task's check went.
    Checked(checks::Asked, Answer),
    /// An ended task's output is gone.
    Removed,
    /// The agent is to start again.
    Reload(Ended),
    /// Nothing more.
    Nothing,
}

struct Thrown;

impl Dice for Thrown {
    fn roll(&mut self) -> u64 {
        rand::rng().next_u64()
    }
}

impl Running {
    pub(crate) fn new(
        parts: Parts,
        facts: Facts,
        listeners: Listeners,
        stop: CancellationToken,
    ) -> Self {
        let Listeners { socket, socket_path, operators, tcp, tcp_request, frontend } = listeners;
        let mut effects = Vec::new();
        let now = Now { moment: crate::host::clock::moment(parts.origin), wall: wall_now() };
        let (state, found) = (parts.past.into_iter().collect(), (&parts.found, &parts.sidecars));
        let core = Core::start_from(now, parts.identity, state, found, &mut effects);
        let (store, publisher, asked) = Store::open(&core);
        let (stock, stocks) = mpsc::channel(1);
        let agent = Agent::new(store, parts.gossip.clone(), parts.runtime.clone(), facts, stop);
        let (built, framework_effects, sockets) = wiring::build(
            agent,
            parts.flaws,
            Shares::new(parts.origin, parts.image_rate),
            parts.network,
        );
        let built = Arc::new(built);
        let service = Service::new(Arc::clone(&built));
        let restore = crate::frameworks::start(&built.frameworks, &core, framework_effects);
        let mut running = Self {
            core,
            origin: parts.origin,
            alarm: parts.alarm,
            asleep: Asleep::now(),
            here: parts.here,
            gossip: parts.gossip,
            gossip_events: parts.gossip_events,
            runtime: parts.runtime,
            runtime_events: parts.runtime_events,
            questions: asked,
            stocks,
            publisher,
            parts: built,
            routes: crate::service::members::Routes::new(service.clone()),
            work: JoinSet::new(),
            replies: BTreeMap::new(),
            requests: 0,
            reports: Reports::default(),
            unsent: Unsent::default(),
            starts: BTreeMap::new(),
            tasks: BTreeMap::new(),
            launching: BTreeMap::new(),
            sidecars: sidecars::Sidecars::new(),
            checks: checks::Checks::default(),
            probers: probes::Probers::default(),
            ended: Remains::default(),
            spare: Spare::default(),
            removals: 0,
            down: None,
            down_too: Vec::new(),
            then: Ended::Down,
            socket_path,
        };
        for (id, (start, _)) in parts.found {
            running.name_task(&id, start);
            running.begin_checks(&id);
            running.begin_probes((id, None));
        }
        running.adopt_sidecars(parts.sidecars);
        // Before the guard starts, whose scores must replace these.
        for task in running.runtime.active_tasks() {
            running.set_oom_score(task, true);
        }
        running.keep_earlier(parts.ended);
        for orphan in parts.orphans {
            tracing::warn!(task = %orphan, "stopping an unclaimed task");
            running.tell_to_stop(Some(orphan), Duration::from_secs(10), None, None);
        }
        (frontend.start)(&service, socket, operators);
        let agent = running.parts.agent.clone();
        (tcp.start)(&service, &agent.stop);
        let (own, bind) = (tcp_request, frontend.bind_tcp);
        let follower = Follower { agent: agent.clone(), service: service.clone(), own, bind };
        agent.tasks.spawn(agent.stop.clone().run_until_cancelled_owned(Box::pin(follower.run())));
        wiring::start(&running.parts, stock);
        running.parts.agent.tasks.spawn(wiring::serve(service, frontend, sockets));
        let here = running.here.clone();
        running.work.spawn(async move {
            if here.gpus_added().await {
                tracing::info!("found new GPUs; reloading the agent");
                Done::Reload(Ended::Anew)
            } else {
                Done::Nothing
            }
        });
        let upgraded = Box::pin(running.parts.upgrades.clone().run());
        running.work.spawn(async move {
            upgraded.await.map_or(Done::Nothing, |next| Done::Reload(Ended::Restart(next.into())))
        });
        running.forget_tasks(running.over_by(&effects), &BTreeSet::new());
        running.perform(effects);
        running.step(vec![restore]);
        running
    }

    fn now(&self) -> Now {
        Now { moment: crate::host::clock::moment(self.origin), wall: wall_now() }
    }

    /// Runs until told to go down, or until nothing can be stored any more. Says that it is
    /// ready once it knows of `company` nodes, itself included, or has waited long enough.
    pub(crate) async fn run(
        mut self,
        mut ready: Option<Ready>,
        company: usize,
        terminate: &mut Signals,
    ) -> Result<Ended, Complaint> {
        let ready_by = Instant::now() + READY_BY;
        let mut wake = self.wake_at();
        let ended = loop {
            if self.may_leave() {
                break Ok(self.then.clone());
            }
            let known = self.core.state().nodes().count();
            let arrived = known >= company || (known > 0 && Instant::now() >= ready_by);
            if arrived && let Some(ready) = ready.take() {
                ready.say(r#"{"ready":true}"#);
            }

            let inputs = tokio::select! {
                // Fair on purpose: a member that never falls silent must not keep users waiting.
                Some(done) = self.work.join_next() => self.done(done),
                event = self.runtime_events.recv() => match event {
                    Some(event) => self.runtime_event(event),
                    None => break Err(died("the task watcher")),
                },
                event = self.gossip_events.recv() => match event {
                    Some(event) => match self.gossip_events_from(event) {
                        Ok(inputs) => inputs,
                        Err(complaint) => break Err(complaint),
                    },
                    None => break Err(died("gossip")),
                },
                Some(question) = self.questions.recv() => {
                    // A read changes no deadline, and finding the next one visits every task.
                    let is_read = matches!(question, Question::Look(_));
                    let inputs = self.question(question);
                    if is_read {
                        continue;
                    }
                    inputs
                }
                Some(stock) = self.stocks.recv() => vec![Input::Stock(stock)],
                () = terminate.recv(), if self.down.is_none() => {
                    let (done, _) = oneshot::channel();
                    self.down = Some((How::TasksStay, done, None));
                    vec![shutdown::absence_after_signal().await]
                }
                () = self.alarm.at(wake) => vec![Input::Tick],
            };
            let was_restored = self.core.is_restored();
            self.step(inputs);
            wake = self.wake_at();
            if was_restored && !self.core.is_restored() {
                // If it stays, the next start waits for the others once more.
                let _ = std::fs::remove_file(self.parts.agent.facts.data.join(super::RESTORED));
            }
        };
        let shutdown = systemd::is_shutting_down().await.then(|| Shutdown::plan(&self));
        delivery::collect_at_exit(&self.core, &self.parts.agent.facts.data);
        self.close(ended.is_ok(), shutdown).await;
        ended
    }

    fn step(&mut self, inputs: Vec<Input>) {
        let mut effects = Vec::new();

        let mut started = Vec::new();
        let mut removed = BTreeSet::new();
        let slept = self.asleep.since().map(Input::Slept);
        for input in slept.into_iter().chain(inputs) {
            started.extend(self.probers.note(&input));
            match &input {
                Input::Updates(updates) => {
                    removed.extend(updates.iter().flat_map(tasks::removed_jobs))
                }

                Input::Ended { id, .. } | Input::NotHere { id, .. } => self.forget_checks(id),
                _ => {}
            }
            let now = self.now();
            self.core.handle(now, &mut Thrown, input, &mut effects);
            self.publisher.publish(&self.core);
        }
        for container in started {
            if container.1.is_none() {
                self.begin_checks(&container.0);
            }
            self.begin_probes(container);
        }
        // Deadlines that fall due are handled whatever woke the loop.
        let now = self.now();
        if self.core.deadline(now.moment) <= now.moment {
            self.core.handle(now, &mut Thrown, Input::Tick, &mut effects);
            self.publisher.publish(&self.core);
        }
        self.forget_tasks(self.over_by(&effects), &removed);
        self.perform(effects);
    }

    fn wake_at(&self) -> Instant {
        let now = crate::host::clock::moment(self.origin);
        let mut wait = self.core.rests_until(now).since(now).max(Duration::from_millis(1));
        if !self.unsent.is_empty() && self.core.room() != Room::Nothing {
            wait = wait.min(BUSY_RETRY);
        }
        // The same instant for the same deadline: the alarm is then not set anew.
        let wake = self.origin + Duration::from_millis(now.0) + wait;
        self.reports.deadline().map_or(wake, |due| due.min(wake))
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Append { ticket, entries } => self.append(ticket, entries),
                Effect::Send { to, message } => {
                    if self.gossip.try_send(to, message).is_err() {
                        tracing::debug!(to = %to.short(), "gossip queue is full; dropped a scheduling message");
                    }
                }
                Effect::Publish { free, capacity, running, bidding } => {
                    let problems = self.parts.problems.digest();
                    let details =
                        gossip_core::advert::Details { problems, ..self.core.details() }.into();
                    self.gossip.try_publish(Say { free, capacity, running, bidding, details });
                }
                Effect::Launch(launch) => {
                    // A crash may have lost the record of a start whose directory is still there.
                    let before = self.starts.get(&launch.id).map_or(0, |start| start + 1);
                    let start = launch.restarts.max(before);
                    self.name_task(&launch.id, start);
                    let (launcher, here) = (self.parts.launcher.clone(), self.here.clone());
                    let ends = launch.until.map(|until| self.asleep.boot_ns(self.now(), until));
                    let under_way = UnderWay::new(ends);
                    let storage = Storage::of(&self.core, &launch, (None, start));
                    let init = self.init_tasks(&launch, start, &under_way);
                    self.launching.insert(launch.id.clone(), under_way.clone());
                    self.work.spawn(async move {
                        let id = launch.id.clone();
                        if let Some(failed) =
                            machine::run_init_tasks(&launcher, &here, init, start, &under_way).await
                        {
                            return Done::Launched(Box::new((id, failed)));
                        }
                        let input = machine::launch(
                            launcher,
                            here,
                            *launch,
                            (None, start),
                            storage,
                            under_way,
                        )
                        .await;
                        Done::Launched(Box::new((id, input)))
                    });
                }
                Effect::Fetch { id, of, image } => {
                    let images = self.parts.images.clone();
                    self.work.spawn(async move {
                        let is_here = images::standby::fetch_ahead(&images, &image).await;
                        Done::Told(Box::new(Input::Fetched { id, of, is_here }))
                    });
                }
                Effect::LaunchSidecar(launch) => self.launch_sidecar(*launch),
                Effect::StopSidecar { id, name, grace_ms } => {
                    self.stop_sidecar(&id, &name, Duration::from_millis(grace_ms));
                }
                Effect::Prolong { id, until } => self.prolong_task(&id, until),
                Effect::Stop { id, grace_ms } => {
                    self.stop_task(&id, Duration::from_millis(grace_ms))
                }
                Effect::Reply { request, reply } => {
                    if let Some(waiting) = self.replies.remove(&request) {
                        // Whoever asked may have left.
                        let _ = waiting.send(reply);
                    }
                }
                Effect::Tell(what) => self.parts.agent.events.tell(what),
                Effect::Framework(effect) => self.parts.frameworks.perform(*effect),
            }
        }
        self.send_appends();
    }

    fn done(&mut self, done: Result<Done, tokio::task::JoinError>) -> Vec<Input> {
        match done {
            Ok(Done::Launched(launched)) => {
                let (id, input) = *launched;
                self.launching.remove(&id);
                vec![input]
            }
            Ok(Done::Told(input)) => vec![*input],
            Ok(Done::ToBeChecked(task, id, check)) => self.watch(task, id, check),
            Ok(Done::Checked(task, answer)) => self.checked(task, answer),
            Ok(Done::Removed) => {
                self.removals -= 1;
                Vec::new()
            }
            Ok(Done::Reload(then)) if self.down.is_none() => {
                self.then = then;
                self.question(Question::Down(How::TasksStay, oneshot::channel().0))
            }
            Ok(Done::Reload(_) | Done::Nothing) => Vec::new(),
            // A check of a task that ended.
            Err(error) if error.is_cancelled() => Vec::new(),
            Err(error) => {
                tracing::error!(%error, "a task of the agent failed");
                Vec::new()
            }
        }
    }

    fn question(&mut self, question: Question) -> Vec<Input> {
        match question {
            Question::Ask(ask, ack, answer) => {
                self.requests += 1;
                self.replies.insert(self.requests, answer);
                vec![Input::Asked { request: self.requests, ask, ack }]
            }
            Question::Look(look) => {
                look(self.publisher.reader(&self.core, self.now()));
                Vec::new()
            }
            Question::Framework(input) => vec![Input::Framework(input)],
            Question::Overlay(report) => vec![Input::Overlay(report)],
            Question::Report(input) => vec![*input],
            Question::Held(task, paused) => {
                let id = self.tasks.get(&task).cloned();
                id.map(|id| Input::Held { id, paused }).into_iter().collect()
            }
            Question::Down(how, done) => self.go_down(how, done),
        }
    }
}

fn died(who: &str) -> Complaint {
    Complaint::new(
        "internal",
        format!("{who} ended unexpectedly; the agent stops, its tasks keep running"),
    )
    .hint("restart it with `starling up`, and report the error in DATA/agent.log")
}
