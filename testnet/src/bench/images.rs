//! What an image costs: to load it, to pull it, to run from it.
//!
//! In every round each contestant runs in turn, from nothing of the image to all of it, and a
//! figure is the median of the rounds. The floor of a load is what the machine itself takes
//! for the same bytes: the layers unpacked by tar, the archive summed, the disk synced.
//! Podman and a registry come from the distribution; so does Docker's engine, where it runs.

mod links;
mod peers;
mod sample;

use std::fs;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub(super) use self::peers::Docker;
use self::peers::{Podman, Registry};
use self::sample::{NAME, Sample};
use super::cluster::{Cluster, HOSTS};
use super::figures::{self, Figure, Must};
use super::peers::{or_without, unless_broken};
use super::place::Place;
use super::{Measured, run_to_end};

/// Runs from an image that is there, in a round.
const RUNS: u32 = 10;

/// Fewer of Docker's, which take a quarter of a second each.
const DOCKER_RUNS: u32 = 3;

/// The host that is loaded and pulled at. Host 0 offers too little to run anything.
const HOST: usize = 1;

/// What was asked.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) rounds: u32,
    pub(crate) install_peers: bool,
    /// The agent's binary.
    pub(crate) starling: PathBuf,
    /// Where packages are kept between runs.
    pub(crate) kept: PathBuf,
}

#[derive(Debug, Default)]
struct Samples {
    unpack: Vec<Duration>,
    load: Vec<Duration>,
    podman_load: Vec<Duration>,
    pull: Vec<Duration>,
    podman_pull: Vec<Duration>,
    run: Vec<Duration>,
    docker_run: Vec<Duration>,
}

/// The contestants.
struct Stage {
    sample: Sample,
    cluster: Cluster,
    podman: Option<Podman>,
    registry: Option<Registry>,
    docker: Option<Docker>,
    /// Goes last, when nobody has anything mounted there.
    place: Place,
}

/// Measures.
pub(crate) fn run(options: &Options) -> io::Result<Measured> {
    if options.install_peers {
        super::peers::install(&peers::PACKAGES)?;
    }
    let place = Place::make("images")?;
    let dir = place.path();
    eprintln!("making an image from packages");
    let sample = Sample::large(dir, &options.kept)?;
    let mut stage = Stage {
        sample,
        cluster: Cluster::start(&options.starling)?,
        podman: or_without("podman", Podman::new(dir)),
        registry: or_without("a registry", Registry::start(dir)),
        docker: or_without("Docker", Docker::start(dir)),
        place,
    };
    let rounds = options.rounds;
    let mut samples = Samples::default();
    stage.fill_registry()?;
    for round in 0..rounds {
        eprintln!("round {} of {rounds}", round + 1);
        stage.load_round(&mut samples)?;
        stage.pull_round(&mut samples)?;
    }
    stage.run_rounds(rounds, &mut samples)?;
    let mut figures = stage.figures(&samples);
    let Stage { sample, cluster, podman, registry, docker, place } = stage;
    drop((cluster, podman, registry, docker));
    figures.extend(links::figures(options, place.path(), &sample)?);
    let megabytes = sample.bytes / 1_000_000;
    let setting = format!(
        "an image of {megabytes} MB in {} layers from Debian packages; {HOSTS} agents on loopback",
        sample.layers.len()
    );
    Ok(figures::report("images", &setting, rounds, &figures))
}

impl Stage {
    /// From nothing of the image to all of it on the disk.
    fn load_round(&mut self, samples: &mut Samples) -> io::Result<()> {
        let archive = self.sample.archive.display().to_string();
        samples.unpack.push(self.floor()?);
        self.forget()?;
        settle()?;
        samples.load.push(self.ours(&["image", "load", &archive])?);
        samples.podman_load.extend(self.by_podman(&["load", "-q", "-i", &archive]));
        Ok(())
    }

    fn pull_round(&mut self, samples: &mut Samples) -> io::Result<()> {
        let Some(registry) = &self.registry else { return Ok(()) };
        let name = registry.name(NAME);
        self.forget()?;
        settle()?;
        samples.pull.push(self.ours(&["image", "pull", &name])?);
        samples.podman_pull.extend(self.by_podman(&["pull", "-q", "--tls-verify=false", &name]));
        Ok(())
    }

    fn by_podman(&mut self, words: &[&str]) -> Option<Duration> {
        unless_broken("podman", &mut self.podman, |podman| {
            run_to_end(&mut podman.command(&["rmi", "--all", "--force"]))?;
            settle()?;
            timed(&mut podman.fetching(words))
        })
    }

    /// Runs from the image while it is there.
    fn run_rounds(&mut self, rounds: u32, samples: &mut Samples) -> io::Result<()> {
        let archive = self.sample.archive.display().to_string();
        self.forget()?;
        self.cluster.run(HOST, &["image", "load", &archive])?;
        unless_broken("Docker", &mut self.docker, |docker| {
            run_to_end(&mut docker.command(&["load", "-q", "-i", &archive]))
        });
        let ours = || {
            let words = ["-q", "run", "--network", "none", NAME, "true"];
            timed(&mut self.cluster.command(HOST, &words))
        };
        // Each other host fetches it once.
        for _ in 0..HOSTS * 2 {
            ours()?;
        }
        for _ in 0..rounds {
            for _ in 0..RUNS {
                samples.run.push(ours()?);
            }
            for _ in 0..DOCKER_RUNS {
                let words = ["run", "--rm", "--network", "none", NAME, "true"];
                let run = |docker: &mut Docker| timed(&mut docker.command(&words));
                samples.docker_run.extend(unless_broken("Docker", &mut self.docker, run));
            }
        }
        Ok(())
    }

    /// The layers unpacked, the archive summed, the disk synced: each by the machine's tools.
    fn floor(&self) -> io::Result<Duration> {
        let into = self.place.path().join("floor");
        fs::create_dir(&into)?;
        // As the store's own directory is, which costs whoever has just removed files less.
        runtime::move_apart(fs::File::open(&into)?.as_fd());
        settle()?;
        let began = Instant::now();
        for (at, layer) in self.sample.layers.iter().enumerate() {
            let tree = into.join(at.to_string());
            fs::create_dir(&tree)?;
            run_to_end(Command::new("tar").arg("-xf").arg(layer).arg("-C").arg(tree))?;
        }
        run_to_end(Command::new("sha256sum").arg(&self.sample.archive))?;
        settle()?;
        let took = began.elapsed();
        fs::remove_dir_all(&into)?;
        Ok(took)
    }

    fn ours(&self, words: &[&str]) -> io::Result<Duration> {
        timed(&mut self.cluster.command(HOST, words))
    }

    /// Removes the image everywhere in the cluster.
    fn forget(&self) -> io::Result<()> {
        self.cluster.run(HOST, &["image", "prune", "--all", "--all-nodes", "--force"]).map(drop)
    }

    /// Puts the image into the registry: by ours, which is then pulled by both.
    fn fill_registry(&self) -> io::Result<()> {
        let Some(registry) = &self.registry else { return Ok(()) };
        let archive = self.sample.archive.display().to_string();
        let name = registry.name(NAME);
        self.cluster.run(HOST, &["image", "load", &archive])?;
        self.cluster.run(HOST, &["image", "tag", NAME, &name])?;
        self.cluster.run(HOST, &["image", "push", &name]).map(drop)
    }

    fn figures(&self, samples: &Samples) -> Vec<Figure> {
        let [floor, podman_load, podman_pull, docker_run] = [
            Figure::timed("tar x + sha256sum + sync", &samples.unpack),
            Figure::timed("podman load", &samples.podman_load),
            Figure::timed("podman pull", &samples.podman_pull),
            Figure::timed("docker run", &samples.docker_run),
        ];
        let load = Figure::timed("load from an archive", &samples.load);
        let pull = Figure::timed("pull from a registry here", &samples.pull);
        let pull = match self.registry {
            Some(_) => pull.beside(&podman_pull).must(Must::RatioAtMost(1.0)),
            None => pull.note("there is no registry"),
        };
        let run = Figure::timed("run IMAGE true, it is there", &samples.run);
        let ours = [
            load.clone().beside(&floor).must(Must::RatioAtMost(1.3)),
            load.beside(&podman_load).must(Must::RatioAtMost(1.0)),
            pull,
            run.beside(&docker_run).must(Must::RatioAtMost(0.1)),
        ];
        [[floor, podman_load, podman_pull, docker_run], ours].concat()
    }
}

/// What others left to be written is written before anybody's time begins.
fn settle() -> io::Result<()> {
    run_to_end(&mut Command::new("sync"))
}

/// The whole of a command, from its start to its exit; what waited for the disk before it
/// does not count.
fn timed(command: &mut Command) -> io::Result<Duration> {
    super::timed(|| run_to_end(command.stdin(Stdio::null())))
}

/// Where packages are kept between runs.
pub(crate) fn kept(results: &Path) -> PathBuf {
    results.join("packages")
}
