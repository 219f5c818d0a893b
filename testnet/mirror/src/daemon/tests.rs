//! Seeded runs of the daemon, and single faults with their costs.

mod checkpoints;
mod shutdown;
mod space;
mod tiebreaker;

use std::ops::Range;
use std::sync::Arc;

use mirror::host::FileSystem as _;
use mirror::{Blocks, Export, SnapshotExport};

use super::cluster::{Cluster, Outcome, VOLUME, path};
use super::disk::{Condition, PAGE};
use super::executor::Executor;
use super::rounds::{self, DAMAGES, Damage, Mutation, damage};
use super::{application, locked, simulate_daemon};

const MIB: u64 = 1 << 20;
/// The application leaves the blocks from here on alone.
const OWN: u64 = 1024;
const ONE: Range<u64> = OWN..OWN + 1;

fn healthy(hosts: usize, size: u64) -> Outcome<Cluster> {
    let mut cluster = Cluster::new(Executor::new(1), hosts, 2, size);
    cluster.create_volume(VOLUME, 0)?;
    cluster.recover().map(|()| cluster)
}

fn export(cluster: &Cluster) -> Outcome<Arc<Export>> {
    Ok(Arc::clone(&cluster.exports[&cluster.primary()?]))
}

fn mib(range: Range<u64>) -> Range<u64> {
    OWN + range.start * MIB / PAGE..OWN + range.end * MIB / PAGE
}

fn write(cluster: &mut Cluster, blocks: Range<u64>, byte: u8) -> Outcome {
    let export = export(cluster)?;
    cluster.call(async move {
        for block in blocks {
            export.write(block * PAGE, &[byte; PAGE as usize]).await?;
        }
        export.flush().await
    })
}

fn read_from(cluster: &mut Cluster, device: Arc<impl Blocks>, block: u64) -> Outcome<u8> {
    let bytes =
        cluster.call(async move { application::read(&*device, block * PAGE, PAGE).await })?;
    assert!(bytes.iter().all(|byte| *byte == bytes[0]));
    Ok(bytes[0])
}

fn read(cluster: &mut Cluster, block: u64) -> Outcome<u8> {
    read_from(cluster, export(cluster)?, block)
}

fn stored(cluster: &Cluster, host: usize, file: &str, block: u64) -> Option<u8> {
    Some(cluster.disk(host).files.get(&path(VOLUME, file))?.page(block)[100])
}

fn cut_site(cluster: &mut Cluster) {
    cluster.hosts().into_iter().for_each(|host| cluster.cut_power(host));
}

fn sent(cluster: &Cluster) -> u64 {
    locked(&cluster.network).bytes_sent
}

fn commits(cluster: &Cluster) -> u64 {
    locked(&cluster.ledger).commits
}

#[test]
fn failing_disks_lose_no_acknowledged_write() {
    let run =
        |seed| simulate_daemon(seed, false).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    assert!((0..150).map(run).sum::<u64>() > 10_000);
    assert_eq!(Vec::from_iter((0..3).map(run)), Vec::from_iter((0..3).map(run)));
}

#[test]
fn both_known_losses_are_found_without_their_fixes() {
    let none = Mutation::default();
    for mutation in
        [Mutation { lacks_checksums: true, ..none }, Mutation { hides_reverts: true, ..none }]
    {
        let loses = |seed| {
            rounds::run(Executor::new(seed), mutation)
                .is_err_and(|error| !error.starts_with("stuck"))
        };
        assert!((0..150).any(loses), "{mutation:?}");
    }
}

#[test]
fn a_power_cut_costs_what_changed() -> Outcome {
    let mut cluster = healthy(3, 500 << 30)?;
    write(&mut cluster, mib(0..64), 1)?;
    cluster.run(5000)?;
    cut_site(&mut cluster);
    let read_so_far = |cluster: &Cluster| cluster.disk(0).bytes_read + cluster.disk(1).bytes_read;
    let before = (read_so_far(&cluster), sent(&cluster));
    cluster.recover()?;
    let cost = (read_so_far(&cluster) - before.0, sent(&cluster) - before.1);
    assert!(cost.0 < 24 * MIB && cost.1 < 4 * MIB, "{cost:?}");
    cluster.audit()
}

#[test]
fn a_resync_resumes_skips_free_space_and_leaves_the_old_copy_usable() -> Outcome {
    let mut cluster = healthy(3, 256 * MIB)?;
    write(&mut cluster, ONE, 1)?;
    cluster.cut_power(1);
    write(&mut cluster, mib(0..160), 2)?;
    let (device, before) = (export(&cluster)?, sent(&cluster));
    cluster.call(async move { device.discard(mib(96..160).start * PAGE, 64 * MIB).await })?;
    cluster.boot(1);
    assert!(cluster.run_until((60_000, 1), |cluster| sent(cluster) > before + 72 * MIB)?);
    assert!(!cluster.status(1).is_incomplete);
    cluster.cut_power(1);
    assert_eq!(stored(&cluster, 1, "image", OWN), Some(1));
    cluster.recover()?;
    assert!(sent(&cluster) - before < 110 * MIB, "{}", sent(&cluster) - before);
    cluster.audit()
}

#[test]
fn a_resync_is_applied_whole_or_not_at_all() -> Outcome {
    let mut outcomes = std::collections::BTreeSet::new();
    for delay in (0..80).step_by(4) {
        let mut cluster = healthy(2, 16 * MIB)?;
        locked(&cluster.ledger).is_paused = true;
        cluster.cut_power(1);
        let blocks = [1, 2, 3].map(|index| index * OWN);
        blocks.into_iter().try_for_each(|block| write(&mut cluster, block..block + 1, 2))?;
        cluster.boot(1);
        assert!(
            cluster.run_until((9000, 1), |cluster| stored(cluster, 1, "staging-blocks", 0)
                .is_some())?
        );
        cluster.run(delay)?;
        cut_site(&mut cluster);
        cluster.boot(1);
        cluster.run(1000)?;
        assert!(!cluster.status(1).is_incomplete);
        outcomes.insert(blocks.map(|block| stored(&cluster, 1, "image", block)));
    }
    assert_eq!(outcomes, [[Some(0); 3], [Some(2); 3]].into());
    Ok(())
}

#[test]
fn a_resync_on_a_full_disk_marks_the_copy_until_it_ends() -> Outcome {
    let mut cluster = healthy(2, 16 * MIB)?;
    cluster.cut_power(1);
    write(&mut cluster, mib(0..8), 2)?;
    cluster.disk(1).condition = Condition::Full;
    cluster.boot(1);
    assert!(cluster.run_until((9000, 1), |cluster| cluster.status(1).is_incomplete)?);
    cluster.recover()?;
    assert!(!cluster.status(1).is_incomplete);
    cluster.audit()
}

#[test]
fn slow_disks_and_a_network_outage_keep_the_export() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    let first = export(&cluster)?;
    cluster.disks.iter().for_each(|disk| locked(disk).condition = Condition::Slow);
    assert!(!cluster.run_until((300_000, 100), |cluster| !cluster.status(0).may_serve)?);
    cluster.disks.iter().for_each(|disk| locked(disk).condition = Condition::Healthy);
    for seconds in 1..12 {
        cluster.recover()?;
        locked(&cluster.network).cut.extend([[0, 1], [0, 2], [1, 2]]);
        cluster.run(9000)?;
        let before = commits(&cluster);
        cluster.run(seconds * 1100)?;
        assert!(!cluster.status(0).may_serve && commits(&cluster) == before);
        locked(&cluster.network).cut.clear();
    }
    cluster.recover()?;
    assert!(Arc::ptr_eq(&first, &export(&cluster)?));
    cluster.audit()
}

#[test]
fn a_hung_primary_is_replaced_even_if_it_is_idle() -> Outcome {
    for is_idle in [false, true] {
        let mut cluster = healthy(3, 16 * MIB)?;
        locked(&cluster.ledger).is_paused = is_idle;
        cluster.run(60_000)?;
        cluster.disk(0).condition = Condition::Hung;
        assert!(cluster.run_until((40_000, 250), |cluster| cluster.primary() == Ok(1))?);
        assert!(!cluster.status(0).is_exported);
        cluster.disk(0).condition = Condition::Healthy;
        cluster.recover()?;
        cluster.audit()?;
    }
    Ok(())
}

#[test]
fn a_last_copy_with_a_bad_sector_is_copied_and_reported() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    write(&mut cluster, OWN..OWN + 2, 1)?;
    cluster.cut_power(1);
    cluster.disk(1).files = Default::default();
    damage(&cluster, 0, ("image", OWN), Damage::Unreadable);
    cluster.move_to = Some(1);
    cluster.recover()?;
    assert_eq!([0, 1].map(|host| cluster.status(host).damage.damaged_blocks), [1, 1]);
    assert!(read(&mut cluster, OWN).is_err());
    assert_eq!(read(&mut cluster, OWN + 1), Ok(1));
    write(&mut cluster, ONE, 2)?;
    assert_eq!([0, 1].map(|host| cluster.status(host).damage), [Default::default(); 2]);
    cluster.audit()
}

#[test]
fn a_damaged_block_is_never_served_or_given_a_new_checksum() -> Outcome {
    let write_bytes = |cluster: &mut Cluster, bytes: Range<u64>| {
        let (export, content) = (export(cluster)?, vec![2; (bytes.end - bytes.start) as usize]);
        cluster.call(async move {
            export.write(bytes.start, &content).await?;
            export.flush().await
        })
    };
    let (start, end) = (OWN * PAGE, (OWN + 1) * PAGE);
    for kind in DAMAGES {
        let mut cluster = healthy(3, 16 * MIB)?;
        write(&mut cluster, OWN - 1..OWN + 2, 1)?;
        cluster.cut_power(1);
        cluster.disk(1).files = Default::default();
        damage(&cluster, 0, ("image", OWN), kind);
        // The second primary has the block from a resync.
        for primary in [0, 1] {
            assert_eq!(cluster.primary(), Ok(primary));
            assert!(read(&mut cluster, OWN).is_err(), "{kind:?}");
            for bytes in [start + 512..start + 1024, start - 512..start + 512, end - 512..end] {
                assert!(write_bytes(&mut cluster, bytes).is_err(), "{kind:?}");
            }
            let snapshot = cluster.call(SnapshotExport::begin(cluster.volume(primary)?))?;
            assert!(read_from(&mut cluster, Arc::new(snapshot), OWN).is_err(), "{kind:?}");
            assert_eq!([OWN - 1, OWN + 1].map(|block| read(&mut cluster, block)), [Ok(1), Ok(1)]);
            cluster.move_to = Some(1);
            cluster.recover()?;
            assert_eq!([0, 1].map(|host| cluster.status(host).damage.damaged_blocks), [1, 1]);
        }
        write_bytes(&mut cluster, start - 512..end + 512)?;
        assert_eq!(read(&mut cluster, OWN), Ok(2));
        cluster.audit()?;
    }
    Ok(())
}

#[test]
fn a_stale_replica_repairs_its_primary() -> Outcome {
    for kind in DAMAGES {
        let mut cluster = healthy(3, 16 * MIB)?;
        write(&mut cluster, ONE, 1)?;
        cluster.run(5000)?;
        cut_site(&mut cluster);
        damage(&cluster, 0, ("image", OWN), kind);
        [0, 2].into_iter().for_each(|host| cluster.boot(host));
        cluster.run(100_000)?;
        cluster.recover()?;
        cluster.verify()?;
        assert_eq!(read(&mut cluster, OWN), Ok(1), "{kind:?}");
    }
    Ok(())
}

#[test]
fn a_damaged_log_is_repaired_by_a_scrub_or_makes_its_primary_wait() -> Outcome {
    for (scrubs, replica_delay) in [(true, 60_000), (false, 20_000)] {
        let mut cluster = healthy(3, 16 * MIB)?;
        write(&mut cluster, ONE, 1)?;
        damage(&cluster, 0, ("intent", 60), Damage::Garbage);
        if scrubs {
            cluster.verify()?;
        }
        cut_site(&mut cluster);
        damage(&cluster, 0, ("image", OWN), Damage::Garbage);
        [0, 2].into_iter().for_each(|host| cluster.boot(host));
        cluster.run(replica_delay)?;
        cluster.recover()?;
        assert_eq!(read(&mut cluster, OWN), Ok(1));
    }
    Ok(())
}

#[test]
fn a_sole_voter_survives_a_bad_superblock_or_state_sector() -> Outcome {
    let mut cluster = healthy(2, 16 * MIB)?;
    for page in [("image", 0), ("state", 0), ("state", 4)] {
        for kind in DAMAGES {
            let primary = cluster.primary()?;
            cluster.cut_power(primary);
            damage(&cluster, primary, page, kind);
            cluster.recover()?;
            cluster.verify()?;
            cluster.audit()?;
        }
    }
    Ok(())
}

#[test]
fn both_versions_are_kept_if_no_checksum_decides() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    locked(&cluster.ledger).is_paused = true;
    write(&mut cluster, ONE, 1)?;
    cluster.run(5000)?;
    cut_site(&mut cluster);
    [0, 1].into_iter().for_each(|host| cluster.disk(host).files.remove(&path(VOLUME, "intent")));
    damage(&cluster, 0, ("image", OWN), Damage::Garbage);
    cluster.recover()?;
    assert_eq!(cluster.status(1).damage.conflicting_blocks, 1);
    assert_eq!((read(&mut cluster, OWN), stored(&cluster, 1, "conflicts", 0)), (Ok(0xf0), Some(1)));
    Ok(())
}

#[test]
fn a_reverted_replica_is_not_promoted_while_its_primary_is_down() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    let snapshot = cluster.disk(1).files.clone();
    cluster.run(15_000)?;
    [0, 1].into_iter().for_each(|host| cluster.cut_power(host));
    cluster.disk(1).files = snapshot;
    cluster.boot(1);
    assert!(!cluster.run_until((60_000, 250), |cluster| cluster.primary().is_ok())?);
    cluster.recover()?;
    cluster.audit()
}

#[test]
fn a_reverted_primary_waits_for_the_only_voter_that_can_tell() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    cluster.cut_power(1);
    cluster.run(30_000)?;
    let snapshot = cluster.disk(0).files.clone();
    cluster.run(15_000)?;
    let version = |cluster: &Cluster| cluster.status(0).record.map(|record| record.version);
    let before = version(&cluster);
    cut_site(&mut cluster);
    cluster.disk(0).files = snapshot;
    // The stale replica knows of no later write, and its vote gives the primary a lease.
    [0, 1].into_iter().for_each(|host| cluster.boot(host));
    let serves = |cluster: &Cluster| cluster.status(0).may_serve;
    assert!(!cluster.run_until((2000, 10), serves)? && version(&cluster) > before);
    cluster.boot(2);
    assert!(!cluster.run_until((60_000, 10), serves)?);
    Ok(())
}

#[test]
fn the_copy_that_outlives_a_reverted_majority_is_kept() -> Outcome {
    for holders in [[0, 1], [0, 2]] {
        let mut cluster = healthy(3, 16 * MIB)?;
        locked(&cluster.ledger).is_paused = true;
        cluster.run(15_000)?;
        let snapshots = [0, 2].map(|host| (host, cluster.disk(host).files.clone()));
        (1..=3).try_for_each(|byte| write(&mut cluster, ONE, byte))?;
        cut_site(&mut cluster);
        for (host, snapshot) in snapshots {
            cluster.disk(host).files = snapshot;
            cluster.boot(host);
        }
        (cluster.holders, locked(&cluster.ledger).is_paused) = (holders.into(), false);
        cluster.run(60_000)?;
        cluster.boot(1);
        cluster.run(30_000)?;
        assert!(cluster.status(1).is_diverged);
        assert_eq!(stored(&cluster, 1, "image", OWN), Some(3));
    }
    Ok(())
}

#[test]
fn a_released_volume_opens_whole_after_a_power_cut_in_its_migration() -> Outcome {
    for delay in 0..40 {
        let mut cluster = Cluster::new(Executor::new(delay), 2, 2, 16 * MIB);
        cluster.create_volume(VOLUME, 0)?;
        let machine = cluster.machine(0);
        cluster.call(async move {
            let frame =
                [&[1][..], &(OWN * PAGE).to_be_bytes(), &4096_u32.to_be_bytes(), &[7; 4096]]
                    .concat();
            let log = machine.open(&path(VOLUME, "resync.log"))?;
            log.write(0, &frame).and(log.sync()).and(machine.sync_directory(&path(VOLUME, "")))
        })?;
        cluster.disk(0).condition =
            if delay % 4 == 0 { Condition::Full } else { Condition::Healthy };
        cluster.boot(0);
        cluster.run(250 - cluster.executor.now() % 250 + delay)?;
        cluster.cut_power(0);
        cluster.recover()?;
        assert_eq!((read(&mut cluster, OWN), stored(&cluster, 1, "image", OWN)), (Ok(7), Some(7)));
    }
    Ok(())
}

fn snapshot(cluster: &mut Cluster) -> Outcome<Arc<SnapshotExport>> {
    cluster.call(SnapshotExport::begin(cluster.volume(0)?)).map(Arc::new)
}

#[test]
fn a_primary_without_its_lease_gives_no_snapshot() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    locked(&cluster.network).cut.extend([[0, 1], [0, 2]]);
    cluster.expect("a failover", |cluster| cluster.primary() == Ok(1))?;
    assert!(cluster.status(0).is_exported && snapshot(&mut cluster).is_err());
    Ok(())
}

#[test]
fn a_snapshot_is_repaired_and_never_returns_a_wrong_block() -> Outcome {
    let mut cluster = healthy(2, 16 * MIB)?;
    write(&mut cluster, OWN..OWN + 2, 1)?;
    let (old, new) = (snapshot(&mut cluster)?, snapshot(&mut cluster)?);
    for (host, block) in [(0, OWN), (0, OWN + 1), (1, OWN + 1)] {
        damage(&cluster, host, ("image", block), Damage::Garbage);
    }
    assert_eq!(read_from(&mut cluster, Arc::clone(&new), OWN), Ok(1));
    assert_eq!(cluster.status(0).damage.repaired_blocks, 1);
    assert!(
        read_from(&mut cluster, old, OWN).is_err()
            && read_from(&mut cluster, new, OWN + 1).is_err()
    );
    cluster.verify()?;
    assert_eq!(
        [0, 1].map(|host| stored(&cluster, host, "image", OWN + 1)),
        [Some(0xf0), Some(0xf1)]
    );
    write(&mut cluster, ONE, 2)
}

#[test]
fn a_volume_and_its_snapshot_do_not_see_each_others_writes() -> Outcome {
    const BYTES: u64 = 128 * PAGE;
    let mut cluster = healthy(2, 16 * MIB)?;
    write(&mut cluster, OWN..OWN + 100, 1)?;
    let (snapshot, export, random) =
        (snapshot(&mut cluster)?, export(&cluster)?, cluster.executor.clone());
    cluster.call(async move {
        let mut live = application::read(&*export, OWN * PAGE, BYTES).await?;
        let mut kept = live.clone();
        for _ in 0..1600 {
            let start = random.below(BYTES);
            let range = start as usize..BYTES.min(start + 1 + random.below(5 * PAGE)) as usize;
            let (offset, bytes) = (OWN * PAGE + start, vec![random.below(256) as u8; range.len()]);
            match random.below(4) {
                0 => export.write(offset, &bytes).await.map(|()| live[range].fill(bytes[0]))?,
                1 => snapshot.write(offset, &bytes).await.map(|()| kept[range].fill(bytes[0]))?,
                2 => {
                    export.discard(offset / PAGE * PAGE, PAGE).await?;
                    live[(start / PAGE * PAGE) as usize..][..PAGE as usize].fill(0);
                }
                _ => assert!(
                    application::read(&*snapshot, offset, bytes.len() as u64).await? == kept[range]
                ),
            }
        }
        assert!(application::read(&*export, OWN * PAGE, BYTES).await? == live);
        assert!(application::read(&*snapshot, OWN * PAGE, BYTES).await? == kept);
        Ok(())
    })
}

#[test]
fn idle_volumes_share_their_traffic() -> Outcome {
    let monthly = |volumes: u64| -> Outcome<u64> {
        let mut cluster = Cluster::new(Executor::new(1), 3, 2, 4 * MIB);
        locked(&cluster.ledger).is_paused = true;
        (0..volumes).try_for_each(|id| cluster.create_volume(id, id as usize % 2))?;
        cluster.recover()?;
        cluster.run(40_000)?;
        let before = sent(&cluster);
        cluster.run(240_000).map(|()| (sent(&cluster) - before) * 15 * 24 * 30)
    };
    let (one, twenty) = (monthly(1)?, monthly(20)?);
    assert!(one <= 2_000_000_000 && twenty <= 2 * one, "{one} and {twenty}");
    Ok(())
}
