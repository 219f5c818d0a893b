//! The faults of a seeded run. Each round starts from a healthy volume, and must end with one.
//!
//! Faults that destroy no synced data overlap freely. The others leave one intact copy of each block.

use std::collections::BTreeMap;

use super::application::AREAS;
use super::checkpoints;
use super::cluster::{Cluster, Outcome, VOLUME, path};
use super::disk::{Condition, Files, PAGE};
use super::executor::Executor;
use super::locked;

const ROUNDS: u32 = 3;
const GROWTH: u64 = 2 << 20;

/// Takes away the evidence on which a fix rests, so that the daemon behaves as before that fix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mutation {
    /// No copy has checksums after a restart, so a resync compares the content and trusts the primary.
    pub(super) lacks_checksums: bool,
    /// Nothing that a replica reports reveals that its image was reverted.
    pub(super) hides_reverts: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Damage {
    Garbage,
    Zeros,
    FlippedBit,
    Unreadable,
}

pub(super) const DAMAGES: [Damage; 4] =
    [Damage::Garbage, Damage::Zeros, Damage::FlippedBit, Damage::Unreadable];

pub(super) fn damage(cluster: &Cluster, host: usize, (file, page): (&str, u64), kind: Damage) {
    tracing::info!(host, file, page, ?kind, "damage");
    let mut disk = cluster.disk(host);
    let Some(inode) = disk.files.get(&path(VOLUME, file)) else { return };
    let mut bytes = inode.page(page).to_vec();
    match kind {
        Damage::Garbage => bytes.fill(0xf0 + host as u8),
        Damage::Zeros => bytes.fill(0),
        Damage::FlippedBit => bytes[cluster.executor.below(PAGE) as usize] ^= 0x80,
        Damage::Unreadable => _ = inode.unreadable.insert(page),
    }
    inode.pages.insert(page, bytes.into());
}

struct Run {
    cluster: Cluster,
    random: Executor,
    mutation: Mutation,
    snapshots: BTreeMap<usize, Files>,
}

/// Returns the number of acknowledged flushes.
pub(super) fn run(random: Executor, mutation: Mutation) -> Outcome<u64> {
    let (hosts, copies) = random.pick(&[(2, 2), (2, 2), (3, 2), (3, 2), (3, 3)]);
    let mut cluster = Cluster::new(random.clone(), hosts, copies, 2 * GROWTH);
    cluster.min_copies = random.pick(&[1, 1, 1, 2]);
    cluster.needed = random.one_in(2).then_some(GROWTH);
    cluster.has_tiebreaker = hosts == 2 && !random.one_in(4);
    tracing::info!(hosts, copies, cluster.min_copies, cluster.needed, cluster.has_tiebreaker);
    cluster.create_volume(VOLUME, 0)?;
    cluster.recover()?;
    let mut run = Run { cluster, random, mutation, snapshots: BTreeMap::new() };
    for _ in 0..ROUNDS {
        let host = run.any_host();
        run.snapshots.insert(host, run.cluster.disk(host).files.clone());
        let saved = (mutation == Mutation::default() && run.random.one_in(2))
            .then(|| checkpoints::cut(&mut run.cluster))
            .transpose()?;
        match run.random.below(7) {
            // Only about one hidden revert in eighty leaves the copies different.
            _ if mutation.hides_reverts => run.revert()?,
            0..3 => run.storm()?,
            3 | 4 => run.damage()?,
            _ => run.revert()?,
        }
        run.cluster.audit()?;
        if let Some(saved) = saved {
            run.roll_back(saved)?;
        }
    }
    let commits = locked(&run.cluster.ledger).commits;
    Ok(commits)
}

impl Run {
    fn any_host(&self) -> usize {
        self.random.pick(&self.cluster.hosts())
    }

    /// Mostly ends while a disk is busy, because those moments are short.
    fn wait(&mut self) -> Outcome {
        self.cluster.run(self.random.below(self.random.pick(&[300, 3000, 25_000])))?;
        let host = self.any_host();
        if self
            .cluster
            .run_until((1500, 1), |cluster| cluster.disk(host).files.has_unsynced_data())?
        {
            self.cluster.run(self.random.below(self.random.pick(&[1, 4, 40])))?;
        }
        Ok(())
    }

    fn cut_site(&mut self) {
        self.cluster.hosts().into_iter().for_each(|host| self.cluster.cut_power(host));
    }

    /// After a blackout, a pair with a tie-breaker needs an operator if a node has also lost its vote.
    fn cuts_site_too(&self, one_in: u64) -> bool {
        self.random.one_in(one_in) && !self.cluster.has_tiebreaker
    }

    fn storm(&mut self) -> Outcome {
        let snapshot = locked(&self.cluster.store).objects.clone();
        for _ in 0..2 + self.random.below(10) {
            self.wait()?;
            self.disturb();
            if self.cluster.has_tiebreaker && self.random.one_in(3) {
                self.disturb_store(&snapshot)?;
            }
        }
        self.wait()?;
        tracing::info!("the faults end");
        locked(&self.cluster.network).cut.clear();
        locked(&self.cluster.store).cut.clear();
        self.cluster.disks.iter().for_each(|disk| locked(disk).condition = Condition::Healthy);
        self.cluster.recover()?;
        self.cluster.move_to = None;
        let hosts = self.cluster.hosts();
        let mut damage = hosts.iter().map(|host| self.cluster.status(*host).damage);
        damage
            .all(|found| found.damaged_blocks == 0)
            .then_some(())
            .ok_or("found damage that is none".into())
    }

    fn disturb(&mut self) {
        use Condition::{FailsSyncs, Full, Healthy, Hung, Slow};
        let (host, other, hosts) = (self.any_host(), self.any_host(), self.cluster.hosts());
        match self.random.below(13) {
            0..3 => self.cluster.cut_power(host),
            3 => self.cut_site(),
            4 => self.cluster.kill(host),
            5 | 6 => {
                let cut = &mut locked(&self.cluster.network).cut;
                let is_cut = !cut.remove(&[host, other]) && cut.insert([host, other]);
                tracing::info!(host, other, is_cut, "link");
            }
            7..10 => {
                let condition = self.random.pick(&[Healthy, Slow, Hung, Full, FailsSyncs]);
                tracing::info!(host, ?condition, "disk");
                let mut disk = self.cluster.disk(host);
                (disk.condition, disk.freed) = (condition, 0);
            }
            10 => {
                tracing::info!(host, "move");
                let holders =
                    (host..host + self.cluster.holders.len()).map(|next| next % hosts.len());
                (self.cluster.holders, self.cluster.move_to) = (holders.collect(), Some(host));
            }
            11 => self.cluster.needed = Some(self.random.below(64) * GROWTH),
            _ => self.cluster.size += GROWTH,
        }
        hosts
            .into_iter()
            .filter(|_| !self.random.one_in(3))
            .for_each(|host| self.cluster.boot(host));
    }

    fn disturb_store(&mut self, snapshot: &BTreeMap<String, Vec<u8>>) -> Outcome {
        let (store, host, kind) =
            (self.cluster.store.clone(), self.any_host(), self.random.below(4));
        tracing::info!(host, kind, "tie-breaker");
        match kind {
            0 => locked(&store).objects.clear(),
            1 => {
                let before = std::mem::replace(&mut locked(&store).cut, [0, 1].into());
                self.cluster.run(mirror_core::TRUST_FOR)?;
                let mut store = locked(&store);
                (store.objects, store.cut) = (snapshot.clone(), before);
            }
            _ => {
                let cut = &mut locked(&store).cut;
                _ = cut.remove(&host) || cut.insert(host);
            }
        }
        Ok(())
    }

    /// A checkpoint may be lost with its disk or its space, but it is never wrong.
    fn roll_back(&mut self, saved: checkpoints::Saved) -> Outcome {
        checkpoints::unmount(&mut self.cluster)?;
        let is_interrupted = self.random.one_in(2)
            && self.cluster.holders.iter().all(|host| saved.is_on(&self.cluster, *host));
        if is_interrupted {
            saved.begin_rollback(&self.cluster)?;
            self.cluster.run(self.random.below(self.random.pick(&[30, 300, 1500])))?;
            match self.random.one_in(2) {
                true => self.cut_site(),
                false => self.cluster.cut_power(self.any_host()),
            }
            self.cluster.run(self.random.below(15_000))?;
        }
        saved.finish_rollback(&mut self.cluster, is_interrupted)?;
        self.cluster.audit()
    }

    /// Damages different blocks of the images, or a file that describes one.
    fn damage(&mut self) -> Outcome {
        self.wait()?;
        let is_off = self.cuts_site_too(2);
        if is_off {
            self.cut_site();
        }
        let holder = || self.random.pick(&self.cluster.holders);
        if self.random.one_in(4) {
            let pages = [
                ("state", 0),
                ("state", 4),
                ("image", 0),
                ("intent", 0),
                ("intent", 1),
                ("checksums", 0),
                ("checksums", 4096),
            ];
            damage(&self.cluster, holder(), self.random.pick(&pages), self.random.pick(&DAMAGES));
        } else {
            for block in AREAS.into_iter().flatten().filter(|_| self.random.one_in(8)) {
                // The other copy of a block in flight may be torn.
                if !is_off || !locked(&self.cluster.ledger).is_uncertain(block) {
                    damage(&self.cluster, holder(), ("image", block), self.random.pick(&DAMAGES));
                }
            }
        }
        for host in
            self.cluster.hosts().into_iter().filter(|_| is_off && self.mutation.lacks_checksums)
        {
            self.cluster.disk(host).files.remove(&path(VOLUME, "intent"));
        }
        for _ in 0..3 {
            self.cluster.boot(self.any_host());
            self.cluster.run(self.random.below(6000))?;
        }
        self.cluster.recover()?;
        self.cluster.verify()
    }

    /// Reverts or replaces one disk. A sole voter's needs an operator, so it is left out.
    fn revert(&mut self) -> Outcome {
        let (host, primary) = (self.any_host(), self.cluster.primary()?);
        let is_sole_voter = self.cluster.disks.len() < 3 && !self.cluster.has_tiebreaker;
        if host == primary && (is_sole_voter || self.mutation.hides_reverts) {
            return Ok(());
        }
        let recent = self.cluster.disk(host).files.clone();
        let older = self.snapshots.get(&host).unwrap_or(&recent);
        let choice = self.random.below(5) as usize;
        let mut snapshot = [&Files::default(), older, older, &recent, &recent][choice].clone();
        self.wait()?;
        if self.cuts_site_too(3) {
            self.cut_site();
        }
        self.cluster.cut_power(host);
        tracing::info!(host, choice, "revert");
        snapshot.cut_power(&self.random);
        if self.mutation.hides_reverts {
            let (image, mut disk) = (path(VOLUME, "image"), self.cluster.disk(host));
            disk.files
                .get(&image)
                .into_iter()
                .zip(snapshot.get(&image))
                .for_each(|(own, old)| std::mem::swap(own, old));
        } else {
            self.cluster.disk(host).files = snapshot;
        }
        self.cluster.run(self.random.below(self.random.pick(&[100, 15_000])))?;
        self.cluster.recover()
    }
}
