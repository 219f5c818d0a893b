//! From an order to a running program, and from its end to the next wait.

use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

use rustix::event::Timespec;
use rustix::io::{Errno, fcntl_dupfd_cloexec};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use rustix::process::{Pid, Signal};

use super::alarm::Alarm;
use super::desk::Desk;
use super::kin;
use super::neighbour;
use super::nodes;
use super::prepared::Prepared;
use super::pump::Pump;
use super::running::{Fate, News, Ran, Running, Told};
use super::streams::{self, Ours};
use super::texts;
use super::{Pace, REUSE_ORDER_BYTES, Supervisor};
use crate::cgroup::{CgroupError, Limits, Measure};
use crate::container::{Changes, Mount, Network, Publish};
use crate::frame;
use crate::launch::{End, Launch, Place, StartCause, StartFault, Streams, TaskId};
use crate::log::LogWriter;
use crate::net::{Ports, PublishError};
use crate::order::{self, Reply, Report};
use crate::proc::ProcessMark;
use crate::record::SCRATCH;
use crate::record::{Claim, StateFile};
use crate::sandbox::{self, NotStarted, Spawned};
use crate::shipped;
use crate::sys;
use crate::volume;

/// How long an agent may take to hear of an end before what is left to do is done.
const HEARD_WITHIN: Timespec = Timespec { tv_sec: 0, tv_nsec: 2_000_000 };

/// How long an agent may take to make a network.
const NETWORK_PATIENCE: Duration = Duration::from_secs(20);

/// A program that runs, and what we hold of it.
struct Begun {
    task: Pid,
    mark: std::io::Result<ProcessMark>,
    ours: Ours,
    /// The pipes it writes to, held so that nobody is woken when it closes them: that is
    /// shortly before its end, which is told by a signal.
    writers: Option<[OwnedFd; 2]>,
    /// The task's directory, for its log.
    log: OwnedFd,
    /// A container's mounts, which go when the end is told: that takes a while.
    mounts: Option<OwnedFd>,
    /// The host's ports that lead to it, which are its as long as it runs.
    ports: Ports,
    held: Option<OwnedFd>,
}

/// Why a launch is not ours.
enum Unclaimed {
    Exists,
    Failed(NotStarted),
}

impl Supervisor {
    /// Runs one task to its end and tells the agent.
    pub(super) fn launch(
        &mut self,
        agent: &OwnedFd,
        nonce: String,
        mut launch: Launch,
        text: Vec<u8>,
    ) {
        self.post.seats.set_leaving(false);
        self.leaves |= text.len() > REUSE_ORDER_BYTES;
        // The next task must not inherit memory that held this one's secrets.
        self.leaves |= !launch.env_files.is_empty();
        // What was meant for the last task is not for this one.
        self.signals.take();
        if self.signals.orphaned {
            // As long as it is open, agents believe that somebody waits.
            self.post.listener = None;
        }
        if order::is_closed(agent) {
            // Whoever asked is gone, and may be back by now and have seen that there is nothing.
            return;
        }
        let claimed = self.claim(nonce, &launch, &text);
        drop(text);
        let prepared = match claimed {
            Ok(prepared) => prepared,
            Err(Unclaimed::Exists) => {
                let _ = order::say(agent, &Report::Exists);
                return;
            }
            Err(Unclaimed::Failed(NotStarted { fault, reason, detail })) => {
                let reason = order::shorten(reason);
                let _ = order::say(agent, &Report::NotStarted { fault, reason, detail });
                return;
            }
        };
        // Whoever asked may have given it up meanwhile, and told so; then it must never run.
        let begun = if order::is_closed(agent) {
            let reason = "the requester disconnected".to_owned();
            Err(NotStarted::new(StartFault::Interrupted, reason))
        } else if let Err(error) = launch.load_env_files() {
            Err(NotStarted::system("cannot read its secret variables", error))
        } else {
            self.begin(agent, &prepared, &launch)
        };
        let Prepared { dir, mut state, .. } = prepared;
        // What takes time to be closed, and nobody wants.
        let mut rest = None;
        let (end, report) = match begun {
            Ok(mut begun) => {
                let (mounts, writers) = (begun.mounts.take(), begun.writers.take());
                let (end, report, pump) = self.run(agent, &dir, &mut state, launch, begun);
                rest = Some((mounts, writers, pump));
                (end, report)
            }
            Err(NotStarted { mut fault, reason, detail }) => {
                // Set-up needs the agent, for example to connect the network. The task may run again.
                if fault == StartFault::System && order::is_closed(agent) {
                    fault = StartFault::Interrupted;
                }
                let reason = order::shorten(reason);
                let end = End::NotStarted { fault, reason: reason.clone(), detail: detail.clone() };
                (end, Report::NotStarted { fault, reason, detail })
            }
        };
        if let Err(error) = state.add_end(&end) {
            // Who asks later finds this process gone and no end: a lost task.
            complain!("starling supervisor: cannot record {end:?}: {error}");
            self.is_bad = true;
        }
        // An agent that is gone finds the end on record. Its successor watches this
        // process, as a signal said or will: so it must not stay.
        self.leaves |= order::say(agent, &report).is_err();
        if let (Some((Some(_mounts), ..)), Pace::Calm) = (&rest, self.pace) {
            order::await_close(agent, HEARD_WITHIN);
        }
        drop(rest);
        self.signals.take();
        self.leaves |= self.signals.adopted || self.signals.orphaned;
    }

    /// Makes the launch ours, unless there is a task of that id.
    fn claim(
        &mut self,
        nonce: String,
        launch: &Launch,
        text: &[u8],
    ) -> Result<Prepared, Unclaimed> {
        let failed = |what: &str, error: &dyn std::fmt::Display| {
            Unclaimed::Failed(NotStarted::system(what, error))
        };
        launch.check().map_err(|flaw| failed("invalid launch request", &flaw))?;
        self.stand_down(launch);
        // A process that nobody limits is not counted where that costs it time.
        let is_plain = launch.limits == Limits::default();
        let measure = match launch.place {
            Place::Process(_) if is_plain => Measure::Limited,
            _ => Measure::Everything,
        };
        let fitted = self.group.fit(&launch.limits, measure);
        fitted.map_err(|error| Unclaimed::Failed(not_limited(&error)))?;
        let slot = self.group.name();
        let baseline = self.group.baseline();
        let boot = self.post.boot.clone();
        let (id, supervisor) = (Some(launch.id.clone()), Some(self.own));
        let claim = Claim { id, nonce, boot, supervisor, slot, baseline };
        // The second attempt is for a directory that was swept away as it waited.
        for _ in 0..2 {
            let prepare = "cannot prepare the task's directory";
            self.prepare().map_err(|error| failed(prepare, &error))?;
            let Some(mut prepared) = self.prepared.take() else { continue };
            let done = prepared.state.claim(&claim, text);
            let done = done.and_then(|()| self.give(&mut prepared, launch));
            if let Err(error) = done {
                prepared.remove(&self.post.tasks);
                return Err(failed("cannot record the launch", &error));
            }
            match prepared.become_task(&self.post.tasks, &launch.id) {
                Ok(()) => return Ok(prepared),
                Err(Errno::NOENT) => {}
                Err(error) => {
                    prepared.remove(&self.post.tasks);
                    return Err(match error {
                        Errno::EXIST => Unclaimed::Exists,
                        error => failed("cannot claim the launch", &error),
                    });
                }
            }
        }
        Err(failed("cannot claim the launch", &"its directory was removed"))
    }

    fn give(&self, prepared: &mut Prepared, launch: &Launch) -> std::io::Result<()> {
        if let Place::Process(_) = launch.place {
            prepared.make_scratch()?;
        }
        match launch.user() {
            Some(user) if rustix::process::geteuid().is_root() => prepared.give(user),
            _ => Ok(()),
        }
    }

    /// Starts the program.
    fn begin(
        &mut self,
        agent: &OwnedFd,
        prepared: &Prepared,
        launch: &Launch,
    ) -> Result<Begun, NotStarted> {
        let failed = |error: Errno| NotStarted::system("cannot prepare the task", error);
        let standby = self.standby.take();
        let ready = self.outputs.take();
        let (ends, ours) = streams::open(launch, &self.null, ready).map_err(failed)?;
        let log = fcntl_dupfd_cloexec(&prepared.dir, 3).map_err(failed)?;
        let facts = Rc::clone(&self.post.facts);
        let mut volumes = None;
        let changes = matches!(&launch.place, Place::Container(it) if it.changes == Changes::Disk && it.layer.is_none());
        self.post.seats.expect_changes(changes);
        self.expects = None;
        if let Place::Process(process) = &launch.place
            && process.files.is_some()
        {
            shipped::take(&self.post.tasks, &launch.id, &prepared.dir)
                .map_err(|error| NotStarted::system("cannot get its files", error))?;
        }
        if let Place::Process(process) = &launch.place
            && let Some(earlier) = &process.inherits
        {
            order::open_below(&self.post.tasks, earlier.as_str())
                .and_then(|dir| Ok(rustix::fs::renameat(dir, SCRATCH, &prepared.dir, SCRATCH)?))
                .map_err(|error| NotStarted::system("cannot get its files", error))?;
        }
        if let Place::Container(container) = &launch.place {
            texts::make(prepared.dir.as_fd(), &self.post.tasks, &launch.id, container)
                .map_err(|error| NotStarted::system("cannot name the container", error))?;
            if container.mounts.iter().any(|mount| matches!(mount, Mount::Volume { .. })) {
                let opened = order::open_below(&self.post.tasks, "..")
                    .and_then(|runtime| volume::directory(&runtime));
                let failed = |error| NotStarted::system("cannot open the volumes", error);
                volumes = Some(opened.map_err(failed)?);
            }
        }
        nodes::restrict(&mut self.group, launch)
            .map_err(|reason| NotStarted::system("cannot limit its devices", reason))?;
        let shared = neighbour::network(&self.post.tasks, &self.post.boot, launch)
            .map_err(|reason| NotStarted::system("cannot share a network", reason))?;
        let group = std::mem::take(&mut self.group);
        let sandbox_order = sandbox::Order {
            launch,
            facts: &facts,
            dir: prepared.dir.as_fd(),
            volumes: volumes.as_ref().map(AsFd::as_fd),
            join: group.join(),
            network_of: shared.as_ref().map(AsFd::as_fd),
            ends: &ends,
            standby,
        };
        // No program of the container has them open.
        let mut ports = Ports::default();
        let mut port_in_use = None;
        let mut network = |namespace| {
            ports = Ports::hold(published(launch)).map_err(|error| {
                if let PublishError::Taken { publish } = &error {
                    port_in_use = Some(StartCause::PortInUse { publish: publish.clone() });
                }
                order::chain(&error)
            })?;
            self.network(agent, &launch.id, namespace)
        };
        let mut spawned = None;
        let made = ProcessMark::of_new(|| {
            let made = sandbox::spawn(sandbox_order, &mut network)?;
            Ok::<_, NotStarted>(spawned.insert(made).pid)
        });
        self.group = group;
        let (task, mark) = made.map_err(|failure| match port_in_use {
            Some(cause) => failure.caused_by(cause, "container.network.publish"),
            None => failure,
        })?;
        let Some(Spawned { mark: known, ahead, terminal, mounts, held, .. }) = spawned else {
            return Err(NotStarted::system("cannot start", "no process was made"));
        };
        let mark = known.map_or(mark, Ok);
        self.expects = ahead;
        let ours = match terminal {
            Some(terminal) => streams::of_terminal(terminal).map_err(|error| {
                sandbox::end(task);
                failed(error)
            })?,
            None => ours,
        };
        let writers = match launch.streams {
            Streams::Logged | Streams::Input => Some([ends.stdout, ends.stderr]),
            Streams::Terminal { .. } => None,
        };
        Ok(Begun { task, mark, ours, writers, log, mounts, ports, held })
    }

    fn run(
        &mut self,
        agent: &OwnedFd,
        dir: &OwnedFd,
        state: &mut StateFile,
        launch: Launch,
        begun: Begun,
    ) -> (End, Report, Pump) {
        let Begun { task, mark, ours, log, ports, held, .. } = begun;
        let mut log = LogWriter::new(log, launch.log);
        if launch.attached {
            log.expect_reader();
        }
        if launch.discards_output {
            log.discard();
        }
        let mut pump = Pump::new(log, ours.outputs);
        let (pid, alarm) = (task.as_raw_nonzero().get().unsigned_abs(), Alarm::default());
        // Only a process that never had a second thread is sure to have none.
        self.leaves |= launch.deadline_boot_ns.is_some();
        let Ran { end, news, is_gone, pump } = std::thread::scope(|scope| {
            let guard =
                launch.deadline_boot_ns.map(|at| alarm.guard(scope, at, (task, &self.group)));
            let _guard =
                match guard.transpose().and_then(|guard| state.add_task(mark?).map(|()| guard)) {
                    Ok(guard) => guard,
                    Err(error) => {
                        // A task that a restarted agent could not find must not run.
                        let is_gone = kin::kill_children(&mut self.signals, &mut pump, &self.group);
                        let reason = format!("its start could not be recorded: {error}");
                        return Ran { end: End::Lost { reason }, news: Told::Never, is_gone, pump };
                    }
                };
            let running = Running {
                news: News::new(agent, pid, self.pace),
                own: self.own,
                task,
                stop_signal: sys::signal(launch.stop_signal).unwrap_or(Signal::TERM),
                is_container: matches!(launch.place, Place::Container(_)),
                dir,
                signals: &mut self.signals,
                group: &self.group,
                orders: &mut self.post.listener,
                pump,
                input: ours.input,
                desk: Desk::default(),
                fate: Fate::new(&launch),
                alarm: &alarm,
                held,
            };
            // What is not needed any more is not held for the task's life.
            drop(launch);
            running.run()
        });
        // Whoever starts in its place wants them.
        drop(ports);
        // The keeper looks for what stayed.
        self.is_bad |= !is_gone;
        // An agent that is gone finds the state on disk.
        self.leaves |= news == Told::Failed;
        let report = match news {
            Told::Nothing => Report::Ran { pid, end: end.clone() },
            Told::Started | Told::Failed | Told::Never => Report::Ended { end: end.clone() },
        };
        (end, report, pump)
    }

    /// Has the agent make a network of a namespace.
    fn network(&mut self, agent: &OwnedFd, id: &TaskId, namespace: OwnedFd) -> Result<(), String> {
        let text = frame::encode(&Report::NetworkWanted { id: id.clone() });
        let text = text.map_err(|error| error.to_string())?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut extra = SendAncillaryBuffer::new(&mut space);
        let handles = [namespace.as_fd()];
        extra.push(SendAncillaryMessage::ScmRights(&handles));
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        let gone = "the agent stopped before it set up the network";
        rustix::net::sendmsg(agent, &[IoSlice::new(&text)], &mut extra, flags)
            .map_err(|error| format!("{gone}: {error}"))?;
        match self.message(agent, NETWORK_PATIENCE) {
            Ok(Some(text)) => match frame::decode(&text) {
                Ok(Reply::NetworkReady) => Ok(()),
                Ok(Reply::NetworkFailed { reason }) => Err(reason),
                Err(error) => Err(error.to_string()),
            },
            Ok(None) => Err(gone.to_owned()),
            Err(error) => Err(format!("network setup failed: {error}")),
        }
    }
}

/// The failure to apply a launch's limits, with the limit if the error names one.
fn not_limited(error: &CgroupError) -> NotStarted {
    let failure = NotStarted::system("cannot limit the task", order::chain(error));
    let limit = match error {
        CgroupError::Limits { source } => source.field,
        CgroupError::Unenforced { limit } => *limit,
        _ => return failure,
    };
    failure.caused_by(StartCause::Limit, &format!("limits.{limit}"))
}

/// The ports of the host that a launch wants to have.
fn published(launch: &Launch) -> &[Publish] {
    match &launch.place {
        Place::Container(container) => match &container.network {
            Network::Bridge { publish } => publish,
            _ => &[],
        },
        Place::Process(_) => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::launch::StartDetail;

    #[test]
    fn a_limit_that_cannot_be_enforced_is_reported_with_its_field() {
        let limits = Limits { io_weight: Some(300), ..Limits::default() };
        let source = limits.insist(None).expect_err("unsupported");
        for (error, field) in [
            (CgroupError::Limits { source }, Some("limits.io_weight")),
            (CgroupError::Unenforced { limit: "pids_max" }, Some("limits.pids_max")),
            (CgroupError::NoGroup, None),
        ] {
            let wanted = field.map(|field| StartDetail::boxed(StartCause::Limit, field));
            assert_eq!(not_limited(&error).detail, wanted, "{error}");
        }
    }
}
