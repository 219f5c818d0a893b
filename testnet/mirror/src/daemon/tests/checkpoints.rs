//! Checkpoints through power cuts, failovers and full disks.

use super::super::checkpoints::{cut, unmount};
use super::*;

fn cut_busy_site(cluster: &mut Cluster) -> Outcome {
    cluster.run(cluster.executor.below(4000))?;
    cluster.run_until((3000, 1), |cluster| cluster.disk(0).files.has_unsynced_data())?;
    cluster.run(cluster.executor.below(12))?;
    cut_site(cluster);
    cluster.recover()
}

#[test]
fn power_cuts_lose_no_checkpoint_on_any_copy() -> Outcome {
    for seed in 0..60 {
        let mut cluster = Cluster::new(Executor::new(seed), 3, 2, 4 * MIB);
        cluster.create_volume(VOLUME, 0)?;
        cluster.recover()?;
        cluster.run(20_000)?;
        let saved = cut(&mut cluster)?;
        (0..3).try_for_each(|_| cut_busy_site(&mut cluster))?;
        cluster.move_to = Some(seed as usize % 2);
        cluster.recover()?;
        unmount(&mut cluster)?;
        assert_eq!(saved.finish_rollback(&mut cluster, false), Ok(true), "seed {seed}");
        cluster.audit()?;
    }
    Ok(())
}

#[test]
fn a_replica_keeps_its_checkpoint_through_a_resync_and_a_rollback_keeps_the_others() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    write(&mut cluster, mib(0..3), 1)?;
    let first = cut(&mut cluster)?;
    cluster.cut_power(1);
    write(&mut cluster, mib(2..6), 2)?;
    cluster.size = 32 * MIB;
    cluster.recover()?;
    write(&mut cluster, mib(20..21), 3)?;
    let second = cut(&mut cluster)?;
    cluster.move_to = Some(1);
    cluster.recover()?;
    let blocks = [0, 2, 5, 20].map(|at| mib(at..at).start);
    for (saved, expected) in [(first, [1, 1, 0, 0]), (second, [1, 2, 2, 3])] {
        unmount(&mut cluster)?;
        assert_eq!(saved.finish_rollback(&mut cluster, false), Ok(true));
        assert_eq!(blocks.map(|block| read(&mut cluster, block)), expected.map(Ok));
        cluster.audit()?;
    }
    Ok(())
}

#[test]
fn an_interrupted_rollback_leaves_each_copy_in_one_state() -> Outcome {
    let mut outcomes = std::collections::BTreeSet::new();
    for (step, delay) in (0..120).step_by(4).chain((250..1200).step_by(30)).enumerate() {
        let (mut cluster, blocks) = (healthy(3, 16 * MIB)?, [1, 2, 3].map(|index| index * OWN));
        blocks.into_iter().try_for_each(|block| write(&mut cluster, block..block + 1, 1))?;
        let saved = cut(&mut cluster)?;
        blocks.into_iter().try_for_each(|block| write(&mut cluster, block..block + 1, 2))?;
        unmount(&mut cluster)?;
        saved.begin_rollback(&cluster)?;
        cluster.run(delay)?;
        cut_site(&mut cluster);
        [step % 2, 2].into_iter().for_each(|host| cluster.boot(host));
        cluster.expect("a primary", |cluster| cluster.status(step % 2).may_serve)?;
        let snapshot = Arc::new(cluster.call(SnapshotExport::begin(cluster.volume(step % 2)?))?);
        let found = blocks.map(|block| read_from(&mut cluster, Arc::clone(&snapshot), block).ok());
        outcomes.insert((step % 2, found));
        assert_eq!(saved.finish_rollback(&mut cluster, true), Ok(true));
        assert_eq!(blocks.map(|block| read(&mut cluster, block)), [1; 3].map(Ok));
    }
    let whole = [0, 1].into_iter().flat_map(|host| [1, 2].map(|byte| (host, [Some(byte); 3])));
    assert_eq!(outcomes, whole.collect());
    Ok(())
}

#[test]
fn a_full_disk_ends_the_checkpoint_and_fails_no_write() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    write(&mut cluster, mib(0..4), 1)?;
    let (saved, first) = (cut(&mut cluster)?, export(&cluster)?);
    cluster.disk(0).condition = Condition::Full;
    write(&mut cluster, mib(0..4), 2)?;
    assert_eq!([0, 1].map(|host| saved.is_on(&cluster, host)), [false, true]);
    assert!(cluster.is_healthy() && Arc::ptr_eq(&first, &export(&cluster)?));
    Ok(())
}

#[test]
fn a_damaged_checkpoint_is_refused_and_changes_nothing() -> Outcome {
    let mut cluster = healthy(2, 16 * MIB)?;
    write(&mut cluster, OWN..OWN + 2, 1)?;
    let saved = cut(&mut cluster)?;
    write(&mut cluster, OWN..OWN + 2, 2)?;
    let pages =
        cluster.disk(0).files.get(&path(VOLUME, "checkpoint-0")).map(|own| own.pages.clone());
    let last = pages.into_iter().flatten().rfind(|(_, bytes)| bytes.iter().all(|byte| *byte == 1));
    damage(&cluster, 0, ("checkpoint-0", last.ok_or("nothing was saved")?.0), Damage::FlippedBit);
    unmount(&mut cluster)?;
    assert_eq!(saved.finish_rollback(&mut cluster, false), Ok(false));
    assert_eq!([OWN, OWN + 1].map(|block| read(&mut cluster, block)), [2; 2].map(Ok));
    cluster.audit()
}
