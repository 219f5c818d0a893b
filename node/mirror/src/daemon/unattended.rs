//! Stands in for an agent that is dead or stuck: it kills the tasks of a volume that has moved, and
//! hands over a volume whose tasks have ended.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{Node, Plan, Store, Term, mounts};

const KILL_AFTER: Duration = Duration::from_secs(5);
/// Longer than the agent takes to restart.
const HAND_OVER_AFTER: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Users {
    /// `None` for one that had ended already. A descriptor is safe from the reuse of its pid.
    processes: BTreeMap<i32, Option<OwnedFd>>,
    are_known: bool,
    /// The one term that it hands over. The next primary may lack an agent too, and hand back.
    term: Option<Term>,
    write_back: Option<JoinHandle<std::io::Result<()>>>,
}

pub(super) struct Unattended {
    last_plan: Instant,
    volumes: BTreeMap<u64, Users>,
}

fn has_ended(process: &OwnedFd) -> bool {
    let mut events = [PollFd::new(process, PollFlags::IN)];
    rustix::event::poll(&mut events, Some(&Timespec::default())) == Ok(1)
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
            (users.are_known, users.term, users.write_back) = (volume.tasks.is_some(), None, None);
            let Some(pids) = &volume.tasks else { continue };
            let mut known = std::mem::take(&mut users.processes);
            for pid in pids.iter().filter_map(|pid| Pid::from_raw(*pid)) {
                let open = || pidfd_open(pid, PidfdFlags::empty()).map(Some);
                match known.remove(&pid.as_raw_pid()).map_or_else(open, Ok) {
                    Err(error) if error != rustix::io::Errno::SRCH => users.are_known = false,
                    process => _ = users.processes.insert(pid.as_raw_pid(), process.ok().flatten()),
                }
            }
        }
    }

    pub(super) fn step(&mut self, node: &Arc<Node>, store: &Store) {
        if self.last_plan.elapsed() < KILL_AFTER {
            return;
        }
        let (statuses, open) = (node.statuses(), node.open_volumes());
        for (&id, users) in &mut self.volumes {
            let mut processes = users.processes.values().flatten();
            let is_due = self.last_plan.elapsed() >= HAND_OVER_AFTER;
            let is_released = if statuses.get(&id).is_some_and(|status| status.is_exported) {
                let store = store.clone();
                let write_back = || std::thread::spawn(move || mounts::write_back(&store, id));
                is_due
                    && users.are_known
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
