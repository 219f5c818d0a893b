//! Hosts that run the daemon. For each, it does the agent's part: plans, exports and the application.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::FutureExt as _;
use mirror::host::FileSystem as _;
use mirror::{Export, Goal, Node, Plan, TiebreakerUse, Usage, Volume, VolumePlan, VolumeStatus};
use mirror_core::Millis;

use super::application::{AREAS, Application, Ledger};
use super::disk::{Disk, PAGE};
use super::executor::Executor;
use super::locked;
use super::machine::{Daemons, Machine, node_id};
use super::network::Network;
use super::store::{self, Store};

/// The volume that the application uses.
pub(super) const VOLUME: u64 = 0;
const PASS_EVERY: Millis = 250;
const HEALTHY_WITHIN: Millis = 180_000;

pub(super) type Outcome<T = ()> = Result<T, String>;

pub(super) fn path(volume: u64, name: &str) -> PathBuf {
    PathBuf::from(format!("{volume:016x}")).join(name)
}

pub(super) struct Cluster {
    pub(super) executor: Executor,
    pub(super) network: Arc<Mutex<Network>>,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    pub(super) disks: Vec<Arc<Mutex<Disk>>>,
    pub(super) holders: Vec<usize>,
    pub(super) move_to: Option<usize>,
    pub(super) size: u64,
    /// Set once the volume is elastic.
    pub(super) needed: Option<u64>,
    /// Whether the agent leaves the volume unmounted.
    pub(super) is_offline: bool,
    pub(super) min_copies: u8,
    pub(super) has_tiebreaker: bool,
    pub(super) removed: Option<usize>,
    pub(super) store: Arc<Mutex<Store>>,
    pub(super) exports: BTreeMap<usize, Arc<Export>>,
    volumes: BTreeSet<u64>,
    daemons: Daemons,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.hosts().into_iter().for_each(|host| self.kill(host));
    }
}

impl Cluster {
    /// The hosts are off, and there is no volume yet.
    pub(super) fn new(executor: Executor, hosts: usize, copies: usize, size: u64) -> Self {
        let (network, ledger, move_to, exports, volumes, daemons) = Default::default();
        let (disks, holders) =
            ((0..hosts).map(|_| Arc::default()).collect(), (0..copies).collect());
        Self {
            executor,
            network,
            ledger,
            disks,
            holders,
            move_to,
            size,
            needed: None,
            is_offline: false,
            min_copies: 1,
            has_tiebreaker: false,
            removed: None,
            store: Arc::default(),
            exports,
            volumes,
            daemons,
        }
    }

    pub(super) fn hosts(&self) -> Vec<usize> {
        (0..self.disks.len()).collect()
    }

    pub(super) fn disk(&self, host: usize) -> MutexGuard<'_, Disk> {
        locked(&self.disks[host])
    }

    pub(super) fn machine(&self, index: usize) -> Arc<Machine> {
        Arc::new(Machine {
            index,
            process: self.executor.new_process(),
            offset: self.executor.below(1_000_000),
            executor: self.executor.clone(),
            disk: Arc::clone(&self.disks[index]),
            network: Arc::clone(&self.network),
            daemons: Arc::clone(&self.daemons),
            store: Arc::clone(&self.store),
        })
    }

    /// Its image has only the size and the magic number of an ext4 superblock.
    pub(super) fn create_volume(&mut self, id: u64, host: usize) -> Outcome {
        let (machine, size) = (self.machine(host), self.size);
        self.volumes.insert(id);
        self.call(async move {
            let image = machine.open(&path(id, "image"))?;
            image.set_length(size)?;
            image.write(1024 + 4, &(size / PAGE).to_le_bytes()[..4])?;
            image.write(1024 + 0x38, &[0x53, 0xef])?;
            mirror::create_first_state(machine, path(id, ""), node_id(host), 1).await
        })
    }

    /// Does nothing if it is running.
    pub(super) fn boot(&mut self, host: usize) {
        locked(&self.network).unpowered.remove(&host);
        locked(&self.daemons).entry(host).or_insert_with(|| {
            tracing::info!(host, "boot");
            let machine = self.machine(host);
            (machine.process, Node::start(machine, node_id(host), PathBuf::new()))
        });
    }

    /// Runs a task in a host's daemon.
    pub(super) fn spawn_in(&self, host: usize, task: futures::future::BoxFuture<'static, ()>) {
        let process = locked(&self.daemons).get(&host).map(|(process, _)| *process);
        if let Some(process) = process {
            self.executor.spawn(process, task);
        }
    }

    /// The page cache survives.
    pub(super) fn kill(&mut self, host: usize) {
        self.exports.remove(&host);
        let process = locked(&self.daemons).remove(&host).map(|(process, _)| process);
        process.into_iter().for_each(|process| self.executor.kill(process));
    }

    pub(super) fn cut_power(&mut self, host: usize) {
        tracing::info!(host, "power cut");
        locked(&self.network).unpowered.insert(host);
        self.kill(host);
        self.disk(host).files.cut_power(&self.executor);
    }

    pub(super) fn node(&self, host: usize) -> Outcome<Arc<Node>> {
        Ok(Arc::clone(&locked(&self.daemons).get(&host).ok_or("the host is off")?.1))
    }

    pub(super) fn volume(&self, host: usize) -> Outcome<Arc<Volume>> {
        let volume = self.node(host)?.volume(VOLUME).now_or_never().ok_or("it is opening")?;
        volume.map_err(|error| error.to_string())
    }

    pub(super) fn status(&self, host: usize) -> VolumeStatus {
        self.node(host).ok().and_then(|node| node.statuses().remove(&VOLUME)).unwrap_or_default()
    }

    pub(super) fn primary(&self) -> Outcome<usize> {
        let serves = |status: VolumeStatus| status.may_serve && status.is_exported;
        Ok(self
            .exports
            .keys()
            .copied()
            .find(|host| serves(self.status(*host)))
            .ok_or("no host serves")?)
    }

    fn pass(&mut self, host: usize) -> Option<()> {
        let (process, node) = locked(&self.daemons).get(&host).cloned()?;
        let mut statuses = node.statuses();
        let status = statuses.get(&VOLUME).cloned().unwrap_or_default();
        let is_current =
            |to: &usize| status.links.get(&node_id(*to)).is_some_and(|link| link.is_current);
        let successor = self.move_to.filter(is_current);
        let goal = Goal {
            primary: node_id(successor.unwrap_or(host)),
            holders: self.holders.iter().copied().map(node_id).collect(),
            voters: (0..3).filter(|_| self.disks.len() >= 3).map(node_id).collect(),
            tiebreaker: if self.has_tiebreaker {
                TiebreakerUse::Wanted
            } else {
                TiebreakerUse::Unused
            },
            min_copies: self.min_copies,
        };
        let plan_of = |id: &u64| {
            let record = statuses.remove(id).and_then(|status| status.record);
            (
                *id,
                VolumePlan {
                    size: self.size,
                    goal: record.map(|record| (record.term(), goal.clone())),
                    tasks: Default::default(),
                    usage: self.needed.map(|needed| Usage { needed, ..Usage::default() }),
                    device: None,
                },
            )
        };
        let member = |host| (node_id(host), vec![SocketAddr::from(([0; 4], host as u16))]);
        let members = self.hosts().into_iter().map(member).collect();
        let plan = Plan {
            members,
            volumes: self.volumes.iter().map(plan_of).collect(),
            tiebreaker: self.has_tiebreaker.then(store::settings),
            removed: self.removed.map(node_id).into_iter().collect(),
            ..Plan::default()
        };
        let _still_opening = node.apply(&plan, &self.volumes).now_or_never();
        if status.may_serve && !status.is_exported && successor.is_none() && !self.is_offline {
            tracing::info!(host, "export");
            let export = Arc::new(Export::begin(self.volume(host).ok()?).ok()?);
            for area in AREAS {
                let (export, ledger, random) =
                    (Arc::clone(&export), Arc::clone(&self.ledger), self.executor.clone());
                let application =
                    Application { export, ledger, random, area, seen: BTreeMap::new() };
                self.executor.spawn(process, Box::pin(application.run().map(drop)));
            }
            self.exports.insert(host, export);
        }
        Some(())
    }

    /// Runs until the condition holds, which is checked each `every` milliseconds.
    pub(super) fn run_until(
        &mut self,
        (limit, every): (Millis, Millis),
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Outcome<bool> {
        let end = self.executor.now() + limit;
        while !condition(self) {
            let now = self.executor.now();
            if now >= end {
                return Ok(false);
            } else if now.is_multiple_of(PASS_EVERY) {
                self.hosts().into_iter().for_each(|host| _ = self.pass(host));
            }
            while self
                .executor
                .step(end.min(now + every).min((now + 1).next_multiple_of(PASS_EVERY)))
            {
            }
            locked(&self.ledger).violation.take().map_or(Ok(()), Err)?;
        }
        Ok(true)
    }

    pub(super) fn run(&mut self, time: Millis) -> Outcome {
        self.run_until((time, time), |_| false).map(drop)
    }

    pub(super) fn expect(&mut self, what: &str, condition: impl FnMut(&Self) -> bool) -> Outcome {
        if self.run_until((HEALTHY_WITHIN, PASS_EVERY), condition)? {
            return Ok(());
        }
        self.hosts().into_iter().for_each(|host| tracing::info!(host, status = ?self.status(host)));
        Err(format!("stuck while waiting for {what}"))
    }

    /// Runs an operation to its end.
    pub(super) fn call<T: Send + 'static>(
        &mut self,
        operation: impl Future<Output = std::io::Result<T>> + Send + 'static,
    ) -> Outcome<T> {
        let ((task, mut handle), mut result) = (operation.remote_handle(), None);
        self.executor.spawn(self.executor.new_process(), Box::pin(task));
        self.run_until((HEALTHY_WITHIN, 10), |_| {
            result = (&mut handle).now_or_never();
            result.is_some()
        })?;
        result.ok_or("an operation is stuck")?.map_err(|error| error.to_string())
    }

    /// Whether all copies are in sync and idle, and all hosts have the record that says so.
    pub(super) fn is_healthy(&self) -> bool {
        let Ok(primary) = self.primary() else { return false };
        let own = self.status(primary);
        let agrees = |host: usize| {
            let status = self.status(host);
            let is_ready =
                status.is_in_sync && status.size == Some(self.size) && !status.is_scrubbing;
            status.record == own.record
                && if self.holders.contains(&host) { is_ready } else { status.size.is_none() }
        };
        self.move_to.is_none_or(|host| host == primary)
            && own.record.as_ref().and_then(mirror::Record::voting_tiebreaker).is_some()
                == self.has_tiebreaker
            && own.links.len() + 1 == self.holders.len()
            && own.links.values().all(|link| link.is_current && !link.is_verifying)
            && self.hosts().into_iter().all(agrees)
    }

    /// Starts all hosts, and waits until the volume has been healthy for a moment.
    pub(super) fn recover(&mut self) -> Outcome {
        self.hosts().into_iter().for_each(|host| self.boot(host));
        let mut passes = 0;
        self.expect("a healthy volume", |cluster| {
            passes = if cluster.is_healthy() { passes + 1 } else { 0 };
            passes > 16
        })
    }

    pub(super) fn verify(&mut self) -> Outcome {
        self.volume(self.primary()?)?.verify().map_err(|error| error.to_string())?;
        self.expect("a verification", Self::is_healthy)
    }

    /// The application reads all its data, and the images must then be equal.
    pub(super) fn audit(&mut self) -> Outcome {
        locked(&self.ledger).is_paused = true;
        self.run(5000)?;
        locked(&self.ledger).is_paused = false;
        let image = |host: usize| {
            self.disk(host).files.get(&path(VOLUME, "image")).cloned().unwrap_or_default()
        };
        let first = image(self.holders[0]);
        for other in self.holders.iter().copied().map(image) {
            let mut numbers = first.pages.keys().chain(other.pages.keys());
            let differs = |number: &&u64| first.page(**number) != other.page(**number);
            if let Some(number) = numbers.find(differs).or(other.unreadable.first()) {
                return Err(format!("the copies differ in block {number}"));
            }
        }
        Ok(())
    }
}
