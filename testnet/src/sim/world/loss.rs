//! Compares `node impact` with what happens when one host is destroyed.
//!
//! The mirror daemons have their own simulator. Here they are only their reports: the first two hosts have
//! each project volume, and the second takes over if a third one votes.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::NodeId;
use gossip_core::mirror::{self, Mirror, MirrorCopy, Replication};
use gossip_core::moment::WallTime;
use gossip_core::resources::Resources;
use gossip_core::spec::JobSpec;
use gossip_core::volume::{OnDisk, VolumeCopy};
use starling_core::effect::{Ack, Ask, Input, VolumeChange};
use starling_core::view::impact::{Outcome, Planned};

use super::{Act, Event, Mail, Options, Weather, World, cards};
use crate::sim::mutant::stored_object;

const SETTLES_MS: u64 = 10_000;
const HEALS_MS: u64 = 40_000;

/// For one job.
#[derive(Clone, Copy, Debug)]
pub struct Forecast {
    /// `None` if the loss is said not to affect it.
    pub outcome: Option<Outcome>,
    pub tasks_before: usize,
    pub tasks_after: usize,
}

/// Destroys the first host. `jobs` gets its id.
pub fn lose_host(
    seed: u64,
    hosts: &[Resources],
    jobs: impl FnOnce(NodeId) -> Vec<JobSpec>,
) -> BTreeMap<String, Forecast> {
    let (lost, nodes) = (cards()[0].0, hosts.len());
    let specs = jobs(lost);
    let volumes = specs.iter().flat_map(|spec| {
        spec.groups.iter().filter_map(|group| {
            Some((spec.namespace.clone(), group.project_volume()?.name.clone()))
        })
    });
    let replication = Replication {
        is_elastic: false,
        copies: 2,
        min_copies: 1,
        size: 1 << 30,
        rebuild_after_s: mirror::default_rebuild_after(),
    };
    let mirror = |(id, (namespace, name))| Mirror {
        id,
        namespace,
        name,
        replication,
        created: WallTime(0),
        replaces: None,
        move_to: None,
    };
    let mirrors = Vec::from_iter((1..).zip(BTreeSet::from_iter(volumes)).map(mirror));
    let mut world =
        World::new(seed, &Options { nodes, weather: Weather::Trial(specs), ..Options::default() });
    for (host, capacity) in world.hosts.iter_mut().zip(hosts) {
        host.set_capacity(*capacity);
        host.start(&mut world.air);
        let objects = mirrors
            .iter()
            .filter_map(|mirror| stored_object(lost, mirror.object(), mirror))
            .flatten();
        host.receive(
            &mut world.air,
            None,
            Mail::Observed(Input::Updates(objects.collect()).into()),
        );
    }
    world.air.after(0, Event::Rumours);
    world.pass(SETTLES_MS);
    world.report(&mirrors, 0);
    world.pass(1000);
    (0..world.jobs.len()).for_each(|job| world.submit(job));
    world.pass(SETTLES_MS);

    let impact = world.hosts[seed as usize % nodes]
        .core()
        .map(|core| core.impact(lost, &Planned::default()))
        .unwrap_or_default();
    let before = world.running();
    world.act(Act::Retire(0));
    world.pass(SETTLES_MS);
    if nodes > 2 {
        world.report(&mirrors, 1);
    }
    world.pass(HEALS_MS);
    let counts = before.into_iter().zip(world.running());
    let forecast = |(job, (tasks_before, tasks_after)): (&super::Job, _)| {
        let outcome =
            impact.iter().find(|said| said.name == job.spec.name).map(|said| said.outcome);
        (job.spec.name.clone(), Forecast { outcome, tasks_before, tasks_after })
    };
    world.jobs.iter().zip(counts).map(forecast).collect()
}

impl World {
    fn pass(&mut self, ms: u64) {
        let until = self.air.now + ms;
        while let Some(event) = self.air.next(until) {
            self.happen(event);
        }
    }

    fn running(&self) -> Vec<usize> {
        let tasks = || {
            self.hosts.iter().filter(|host| !host.is_absent).flat_map(|host| host.tasks.existing())
        };
        self.jobs
            .iter()
            .map(|job| tasks().filter(|((id, _), _)| id.slot.job == job.id).count())
            .collect()
    }

    /// The hosts before the primary are gone.
    fn report(&mut self, mirrors: &[Mirror], primary: usize) {
        let (nodes, term) =
            (Vec::from_iter(self.hosts.iter().map(super::Host::me)), primary as u64);
        let set = |nodes: &[NodeId]| BTreeSet::from_iter(nodes.iter().copied());
        for holder in primary..2 {
            let report = MirrorCopy {
                term,
                primary: Some(nodes[primary]),
                in_sync: set(&nodes[primary..2]),
                holders: set(&nodes[..2]),
                voters: set(nodes.get(..3).unwrap_or(&nodes[..1])),
                connected: set(&nodes[primary..]),
                is_mounted: holder == primary,
                ..MirrorCopy::default()
            };
            let copy = |mirror: &Mirror| VolumeCopy {
                id: mirror.id,
                namespaces: [mirror.namespace.clone()].into(),
                epoch: 2 * term + u64::from(holder == primary),
                on_disk: OnDisk::Identified(0),
                mirror: Some(report.clone().into()),
                ..VolumeCopy::new(&nodes[holder], &mirror.name, mirror.created)
            };
            let ask = Ask::Volumes(VolumeChange::Mirrors(
                mirrors.iter().map(|own| (mirror::directory(own.id), copy(own))).collect(),
            ));
            let input = Input::Asked { request: u64::MAX - term, ask, ack: Ack::Local };
            self.hosts[holder].receive(&mut self.air, None, Mail::Observed(input.into()));
        }
    }
}
