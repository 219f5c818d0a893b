//! Stands in for an agent that is dead or stuck: it kills the tasks of a volume that has moved, and
//! hands over a volume whose tasks have ended.
//!
//! The agent's last plan names the tasks, so killing them needs no disk. Their records add those that
//! started too late for that plan.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{Node, Plan, Store, Term, mounts};

const KILL_AFTER: Duration = Duration::from_secs(5);
const SCAN_EVERY: Duration = Duration::from_secs(5);
/// Longer than the agent takes to restart.
const HAND_OVER_AFTER: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Users {
    /// `None` for one that had ended already. A descriptor is safe from the reuse of its pid.
    processes: BTreeMap<i32, Option<OwnedFd>>,
    /// The latest reading of the tasks' records, and when the next is due.
    scan: Option<JoinHandle<io::Result<Vec<i32>>>>,
    next_scan: Option<Instant>,
    /// The one term that it hands over. The next primary may lack an agent too, and hand back.
    term: Option<Term>,
    write_back: Option<JoinHandle<io::Result<()>>>,
}

pub(super) struct Unattended {
    last_plan: Instant,
    volumes: BTreeMap<u64, Users>,
}

fn has_ended(process: &OwnedFd) -> bool {
    let mut events = [PollFd::new(process, PollFlags::IN)];
    rustix::event::poll(&mut events, Some(&Timespec::default())) == Ok(1)
}

impl Users {
    fn watch(&mut self, pids: impl IntoIterator<Item = i32>) {
        for pid in pids.into_iter().filter_map(Pid::from_raw) {
            let open = || pidfd_open(pid, PidfdFlags::empty()).ok();
            self.processes.entry(pid.as_raw_pid()).or_insert_with(open);
        }
    }

    fn scan(&mut self, store: &Store, id: u64) {
        if let Some(scan) = self.scan.take_if(|scan| scan.is_finished()) {
            self.watch(scan.join().ok().and_then(Result::ok).unwrap_or_default());
        }
        if self.scan.is_none() && self.next_scan.is_none_or(|due| due <= Instant::now()) {
            let store = store.clone();
            self.scan = std::thread::Builder::new().spawn(move || store.users(id)).ok();
            self.next_scan = Some(Instant::now() + SCAN_EVERY);
        }
    }
}

impl Unattended {
    pub(super) fn new() -> Self {
        Self { last_plan: Instant::now(), volumes: BTreeMap::new() }
    }

    pub(super) fn note_plan(&mut self, plan: &Plan) {
        self.last_plan = Instant::now();
        self.volumes.retain(|id, _| plan.volumes.contains_key(id));
        for (id, volume) in &plan.volumes {
            let users = self.volumes.entry(*id).or_default();
            (users.term, users.write_back) = (None, None);
            // Its pids may belong to other processes by the next outage.
            users.scan.take_if(|scan| scan.is_finished());
            users.processes.retain(|pid, _| volume.tasks.contains(pid));
            users.watch(volume.tasks.iter().copied());
        }
    }

    pub(super) fn step(&mut self, node: &Arc<Node>, store: &Store) {
        if self.last_plan.elapsed() < KILL_AFTER {
            return;
        }
        let (statuses, open) = (node.statuses(), node.open_volumes());
        for (&id, users) in &mut self.volumes {
            users.scan(store, id);
            let mut processes = users.processes.values().flatten();
            let is_due = self.last_plan.elapsed() >= HAND_OVER_AFTER;
            let is_released = if statuses.get(&id).is_some_and(|status| status.is_exported) {
                let store = store.clone();
                let write_back = || std::thread::spawn(move || mounts::write_back(&store, id));
                is_due
                    && processes.all(has_ended)
                    && users.write_back.get_or_insert_with(write_back).is_finished()
            } else {
                processes.for_each(|process| _ = pidfd_send_signal(process, Signal::KILL));
                is_due
            };
            let serving = statuses.get(&id).filter(|status| is_released && status.may_serve);
            if let Some(term) = serving.and_then(|status| Some(status.record.as_ref()?.term()))
                && *users.term.get_or_insert(term) == term
                && let Some(volume) = open.iter().find(|volume| volume.id == id)
            {
                let _tried_again = volume.step_down();
            }
        }
    }
}
