//! The people of a chaos run: they keep a service of each contract, and go on submitting, scaling,
//! stopping and removing at any host, whatever is wrong with it.
//!
//! They hold the cluster to what it acknowledged, and to nothing else.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gossip_core::resources::Resources;
use gossip_core::spec::{JobKind, JobSpec, OnLoss, Program, TaskSpec};
use serde_json::{Value, json};
use testnet::fabric::Host;
use testnet::fabric::link::Dice;

use super::TASK_BYTES;
use super::pulse::{NAME, Stage};
use crate::rig::{self, Rig};

/// Between two things that they ask.
const PAUSE: Duration = Duration::from_millis(1500);

/// The tasks of each job that comes meanwhile.
const TASKS: u32 = 2;

/// The size of a job that is removed again: a few of them bring about a checkpoint.
const BALLAST_BYTES: usize = 60_000;

/// A job, and what was said of it.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    pub(super) name: String,
    pub(super) count: u32,
    pub(super) on_loss: OnLoss,
    pub(super) role: Role,
    pub(super) is_acknowledged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A service from before the first fault to the end.
    Standing,
    Batch,
    /// A service that is scaled and stopped soon; which of the two were acknowledged.
    Passing {
        is_scaled: bool,
        is_stopped: bool,
    },
}

pub(super) struct Users<'a> {
    rig: &'a Rig,
    stage: &'a Stage,
    dice: Dice,
    pub(super) asked: Vec<Asked>,
    /// Jobs whose removal was acknowledged.
    removed: Vec<String>,
}

impl<'a> Users<'a> {
    /// Returns when their services run: as processes and as containers.
    pub(super) fn begin(rig: &'a Rig, stage: &'a Stage) -> io::Result<Self> {
        let mut users = Self {
            rig,
            stage,
            dice: Dice::seeded(rig.fabric.seed),
            asked: Vec::new(),
            removed: Vec::new(),
        };
        let (program, root, beats) = (stage.program(), stage.root(), stage.beats());
        let (volume, inside) = (format!("{beats}:{beats}"), format!("/{NAME}"));
        let process = ["--exec", "--", &program, &beats];
        // All hosts share that directory.
        let anywhere = "--constraint=node.platform.os==linux";
        let container =
            ["--rootfs", &root, "--init", "-v", &volume, anywhere, "--", &inside, &beats];
        let hosts = rig.hosts().len() as u32;
        let services: [(_, _, _, &[&str]); 4] = [
            ("web", hosts, OnLoss::Replace, &container),
            ("worker", 2, OnLoss::Replace, &process),
            ("single", hosts, OnLoss::NeverTwice, &process),
            ("pinned", 2, OnLoss::Wait, &container),
        ];
        for (name, count, on_loss, how) in services {
            let contract = json!(on_loss).to_string().replace('"', "");
            let flags =
                format!("-d --name {name} --replicas {count} -m {TASK_BYTES} --on-loss {contract}");
            let words: Vec<_> = flags.split(' ').chain(how.iter().copied()).collect();
            rig.run(users.any_host(), "run", &words)?;
            let (name, role) = (name.to_owned(), Role::Standing);
            users.asked.push(Asked { name, count, on_loss, role, is_acknowledged: true });
        }
        let all: u32 = users.asked.iter().map(|it| it.count).sum();
        rig::until("the services run", || stage.lives(0).is_ok_and(|it| it.len() >= all as usize))?;
        Ok(users)
    }

    /// Asks and asks, until told.
    pub(super) fn work(&mut self, is_enough: &AtomicBool) {
        while !is_enough.load(Ordering::Relaxed) {
            match self.dice.below(7) {
                0 => self.pass(),
                1 => self.batch(OnLoss::NeverTwice),
                2 => self.discard(),
                _ => self.batch(OnLoss::Replace),
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn batch(&mut self, on_loss: OnLoss) {
        let lasts = 100 + self.dice.below(4000);
        let spec = JobSpec { on_loss, ..self.spec(JobKind::Batch, Some(lasts)) };
        let body = json!({"key": spec.name, "spec": spec});
        // Whoever has no answer asks elsewhere, with the same key.
        let is_acknowledged = (0..2).any(|_| post(self.any_host(), "/v1/jobs", &body));
        let (name, role) = (spec.name, Role::Batch);
        self.asked.push(Asked { name, count: TASKS, on_loss, role, is_acknowledged });
    }

    fn discard(&mut self) {
        let name = format!("gone-{}", self.dice.below(u64::MAX));
        let run = Program::process(vec!["true".to_owned(), "x".repeat(BALLAST_BYTES)], None);
        let spec = JobSpec::of_task(name.clone(), JobKind::Batch, 1, TaskSpec::of(run));
        post(self.any_host(), "/v1/jobs", &json!({"key": name, "spec": spec}));
        let path = format!("/v1/jobs/{name}?wait_s=0");
        let removed = rig::api(self.any_host()).and_then(|mut api| api.ask("DELETE", &path, ""));
        self.removed.extend(removed.is_ok().then_some(name));
    }

    fn pass(&mut self) {
        let (spec, host) = (self.spec(JobKind::Service, None), self.any_host());
        let body = json!({"key": spec.name, "nowhere_else": true, "spec": spec});
        let is_acknowledged = post(host, "/v1/jobs", &body);
        std::thread::sleep(PAUSE);
        let path = format!("/v1/jobs/{}", spec.name);
        let is_scaled = rig::get(host, &path).is_ok_and(|mut job| {
            job.pointer_mut("/spec/groups/0/count").into_iter().for_each(|it| *it = json!(1));
            let change = json!({"spec": job["spec"], "over": job["generation"]});
            post(host, &format!("{path}/update"), &change)
        });
        let stop = |host| post(host, &format!("{path}/stop?wait=false"), &json!({}));
        let is_stopped = stop(self.any_host()) || self.rig.hosts().iter().any(stop);
        let role = Role::Passing { is_scaled, is_stopped };
        let JobSpec { name, on_loss, .. } = spec;
        self.asked.push(Asked { name, count: TASKS, on_loss, role, is_acknowledged });
    }

    fn spec(&self, kind: JobKind, lasts_ms: Option<u64>) -> JobSpec {
        let mut words = vec![self.stage.program(), self.stage.beats()];
        words.extend(lasts_ms.map(|ms| ms.to_string()));
        let mut task = TaskSpec::of(Program::process(words, None));
        task.resources = Resources::new(50, TASK_BYTES);
        task.limits.memory_bytes = Some(TASK_BYTES);
        JobSpec::of_task(format!("job-{}", self.asked.len()), kind, TASKS, task)
    }

    fn any_host(&mut self) -> &'a Host {
        let hosts = self.rig.hosts();
        &hosts[self.dice.below(hosts.len() as u64) as usize]
    }

    /// What was acknowledged, and is not so at some host though that had its time.
    pub(super) fn unkept(&self) -> Vec<String> {
        let mut unkept = Vec::new();
        let _told_below = rig::until("all is as acknowledged", || {
            let at_some_host =
                |it: &Asked| self.rig.hosts().iter().find_map(|host| it.unkept(host));
            unkept = self
                .asked
                .iter()
                .filter(|it| it.is_acknowledged)
                .filter_map(at_some_host)
                .collect();
            for host in self.rig.hosts() {
                let jobs = rig::get(host, "/v1/jobs?all=true").unwrap_or_default().to_string();
                let back = self.removed.iter().filter(|name| jobs.contains(*name));
                unkept.extend(
                    back.map(|name| format!("{name} was removed, and is at {}", host.name)),
                );
            }
            unkept.is_empty()
        });
        unkept
    }

    /// The numbers of each task's lines, as any host shows them.
    pub(super) fn logs(&self) -> BTreeMap<String, Vec<u64>> {
        let mut logs: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (job, host) in self.asked.iter().zip(self.rig.hosts().iter().cycle()) {
            // What cannot be read is missed by its judge.
            for line in self.rig.run(host, "logs", &[&job.name]).unwrap_or_default().lines() {
                if let [.., NAME, id, number] = line.split(' ').collect::<Vec<_>>()[..] {
                    logs.entry(id.to_owned()).or_default().push(number.parse().unwrap_or(0));
                }
            }
        }
        logs
    }
}

impl Asked {
    fn unkept(&self, host: &Host) -> Option<String> {
        let name = &self.name;
        let job = rig::get(host, &format!("/v1/jobs/{name}")).unwrap_or_default();
        let is_kept = match self.role {
            Role::Standing => job["running"] == self.count,
            Role::Batch => job["state"] == "succeeded",
            Role::Passing { is_scaled, is_stopped } => {
                job.is_object()
                    && (!is_scaled || job["spec"]["groups"][0]["count"] == 1)
                    && (!is_stopped || job["state"] == "stopped")
            }
        };
        let (state, running) = (&job["state"], &job["running"]);
        (!is_kept).then(|| format!("{name} is {state} at {}, with {running} running", host.name))
    }
}

/// Whether it was acknowledged.
fn post(host: &Host, path: &str, body: &Value) -> bool {
    rig::api(host).and_then(|mut api| api.ask("POST", path, &body.to_string())).is_ok()
}
