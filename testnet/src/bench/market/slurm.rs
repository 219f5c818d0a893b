//! Slurm from the distribution: a controller and four nodes, tuned for throughput as its own guide
//! says, without accounting and without control groups. Its daemons end with their island.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{timed, until};
use crate::bench::peers::installed;
use crate::bench::run_to_end;

pub(in crate::bench) const PACKAGES: [&str; 4] = ["slurmctld", "slurmd", "slurm-client", "munge"];

const SETTINGS: &str = include_str!("slurm.conf");

const START: &str = "umask 077 && head -c 1024 /dev/urandom > key \
    && munged --force --key-file=$PWD/key --socket=$PWD/munge --pid-file=$PWD/munge.pid \
       --log-file=$PWD/munge.log --seed-file=$PWD/seed \
    && slurmctld -c && for node in n1 n2 n3 n4; do mkdir $node && slurmd -N $node; done";

/// Each look is a program, and work for the controller.
const LOOK_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(in crate::bench) struct Slurm {
    dir: PathBuf,
    noop: PathBuf,
}

impl Slurm {
    pub(in crate::bench) fn start(dir: &Path, noop: &Path) -> io::Result<Self> {
        installed("slurmd")?;
        let slurm = Self { dir: dir.join("slurm"), noop: noop.to_owned() };
        fs::create_dir(&slurm.dir)?;
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy();
        let settings = SETTINGS.replace("{dir}", &slurm.dir.to_string_lossy());
        let settings = settings.replace("{host}", host.split('.').next().unwrap_or_default());
        fs::write(slurm.dir.join("slurm.conf"), settings)?;
        run_to_end(slurm.command("sh").args(["-c", START]))?;
        until("its nodes are idle", LOOK_EVERY, || {
            let idle = slurm.command("sinfo").args(["-h", "-t", "idle", "-o", "%D"]).output()?;
            Ok(idle.stdout == b"4\n")
        })?;
        Ok(slurm)
    }

    pub(in crate::bench) fn one(&self) -> io::Result<Duration> {
        timed(|| run_to_end(self.command("srun").arg(&self.noop)))
    }

    pub(in crate::bench) fn array(&self, tasks: u32) -> io::Result<Duration> {
        timed(|| {
            let words = ["-o", "/dev/null", &format!("--array=1-{tasks}"), "--wrap"];
            run_to_end(self.command("sbatch").args(words).arg(&self.noop))?;
            until("Slurm's queue is empty", LOOK_EVERY, || {
                let queue = self.command("squeue").arg("-h").output()?;
                Ok(queue.status.success() && queue.stdout.is_empty())
            })
        })
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir).env("SLURM_CONF", self.dir.join("slurm.conf"));
        command
    }
}
