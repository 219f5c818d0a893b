//! Our side: the shipped binary with its defaults, asked as any user asks it.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gossip_core::container::{ContainerSpec, NetworkSpec, RootSpec};
use gossip_core::resources::Resources;
use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use starling_core::core::SETTLE_FOR;
use testnet::fabric::http::Http;

use super::{timed, until};
use crate::bench::cluster::{Cluster, pid_in};
use crate::bench::runtime::census;

/// A small part of what fifty starts take.
const LOOK_EVERY: Duration = Duration::from_millis(3);

/// What a copy of a service asks for: more than the asked host has, and all fit on one other.
const SMALL: Resources = Resources::new(60, 16 << 20);

#[derive(Debug)]
pub(super) struct Ours {
    cluster: Cluster,
    api: Http,
    root: PathBuf,
    jobs: u32,
}

impl Ours {
    pub(super) fn start(starling: &Path, root: &Path) -> io::Result<Self> {
        let cluster = Cluster::start(starling)?;
        let api = cluster.api(0)?;
        Ok(Self { cluster, api, root: root.to_owned(), jobs: 0 })
    }

    pub(super) fn process(&mut self) -> io::Result<Duration> {
        self.array(1)
    }

    pub(super) fn container(&mut self) -> io::Result<Duration> {
        self.batch(1, self.isolated("/noop"))
    }

    pub(super) fn command(&self) -> io::Result<Duration> {
        timed(|| self.cluster.run(0, &["-q", "run", "--exec", "--", &self.path("noop")]).map(drop))
    }

    pub(super) fn array(&mut self, tasks: u32) -> io::Result<Duration> {
        self.batch(tasks, Program::process(vec![self.path("noop")], None))
    }

    pub(super) fn scale(&mut self, copies: u32) -> io::Result<Duration> {
        self.wake()?;
        let took = timed(|| self.serve(copies, self.isolated("/sleeper")))?;
        self.api.ask("DELETE", &format!("{}?wait_s=60", self.last()), "")?;
        Ok(took)
    }

    /// How many tasks of an array did not write their index to a file exactly once.
    pub(super) fn miscounted(&mut self, dir: &Path, tasks: u32) -> io::Result<usize> {
        let file = dir.join("starts");
        fs::write(&file, "")?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o666))?;
        let line = format!("echo $STARLING_INDEX >> {}", file.display());
        self.batch(tasks, Program::process(vec!["sh".into(), "-c".into(), line], None))?;
        let starts = fs::read_to_string(file)?;
        let distinct = starts.lines().collect::<BTreeSet<_>>().len();
        Ok(starts.lines().count() - distinct + distinct.abs_diff(tasks as usize))
    }

    /// Kills a host that has all copies of a service. How long it takes until as many processes are
    /// there again, and by how many that is wrong once the host is back.
    pub(super) fn lose_host(&mut self, copies: u32) -> io::Result<(Duration, usize)> {
        self.cluster.run(0, &["node", "cordon", "h2"])?;
        self.serve(copies, Program::process(vec![self.path("sleeper")], None))?;
        self.cluster.run(0, &["node", "uncordon", "h2"])?;
        let agent = pid_in(&serde_json::from_str(&self.cluster.run(1, &["--json", "status"])?)?)?;
        let keepers = census::keepers(&self.cluster.data(1).join("run"));
        let before = self.sleepers()?;
        let keepers = keepers.into_iter().map(u32::cast_signed);
        let all = [agent].into_iter().chain(keepers).chain(before.iter().copied());
        let healed = timed(|| {
            // Some die with others.
            all.filter_map(Pid::from_raw).for_each(|pid| _ = kill_process(pid, Signal::KILL));
            until("all run elsewhere", LOOK_EVERY * 10, || {
                Ok(self.sleepers()?.difference(&before).count() >= copies as usize)
            })
        })?;
        self.cluster.run(1, &["up"])?;
        // By then it has started whatever it takes for its own.
        std::thread::sleep(SETTLE_FOR * 2);
        Ok((healed, self.sleepers()?.len().abs_diff(copies as usize)))
    }

    /// The copies that there are, by the kernel's word.
    fn sleepers(&self) -> io::Result<BTreeSet<i32>> {
        let program = self.root.join("sleeper");
        let is_one =
            |it: &fs::DirEntry| it.path().join("exe").read_link().is_ok_and(|it| it == program);
        let all = fs::read_dir("/proc")?.flatten().filter(is_one);
        Ok(all.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect())
    }

    fn batch(&mut self, tasks: u32, run: Program) -> io::Result<Duration> {
        self.wake()?;
        timed(|| {
            self.submit(JobKind::Batch, tasks, TaskSpec::of(run))?;
            let over = self.api.get(&format!("{}/wait", self.last()))?;
            let is_well = over["succeeded"] == tasks;
            is_well.then_some(()).ok_or_else(|| io::Error::other(format!("it ended so: {over}")))
        })
    }

    fn serve(&mut self, copies: u32, run: Program) -> io::Result<()> {
        let task = TaskSpec { resources: SMALL, stop_grace_ms: 0, ..TaskSpec::of(run) };
        self.submit(JobKind::Service, copies, task)?;
        until("all copies run", LOOK_EVERY, || Ok(self.api.get(&self.last())?["running"] == copies))
    }

    fn submit(&mut self, kind: JobKind, count: u32, task: TaskSpec) -> io::Result<()> {
        self.jobs += 1;
        let name = format!("job-{}", self.jobs);
        let has_root = task.run.container().is_some();
        let mut spec = JobSpec::of_task(name.clone(), kind, count, task);
        if has_root {
            // All hosts share that directory.
            spec.groups[0].constraints.extend("node.platform.os==linux".parse());
        }
        let body = json!({"key": name, "nowhere_else": true, "spec": spec});
        self.api.ask("POST", "/v1/jobs", &body.to_string()).map(drop)
    }

    /// An agent closes a connection that was idle while the peers had their turn.
    fn wake(&mut self) -> io::Result<()> {
        if self.api.get("/v1/quotas").is_err() {
            self.api = self.cluster.api(0)?;
        }
        Ok(())
    }

    /// The job that was submitted last, as a path of the API.
    fn last(&self) -> String {
        format!("/v1/jobs/job-{}", self.jobs)
    }

    fn path(&self, program: &str) -> String {
        self.root.join(program).display().to_string()
    }

    fn isolated(&self, program: &str) -> Program {
        let root = RootSpec::Path(self.root.display().to_string());
        let container = ContainerSpec::new(root, vec![program.to_owned()]);
        Program::Container(Box::new(ContainerSpec { network: NetworkSpec::None, ..container }))
    }
}
