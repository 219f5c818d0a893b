//! Sparse copies, full and slow disks, and atomic changes.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use mirror::host::{FileSystem as _, Host as _};

use super::super::machine::node_id;
use super::*;

fn elastic(hosts: usize, size: u64) -> Outcome<Cluster> {
    let mut cluster = healthy(hosts, 16 * MIB)?;
    (cluster.needed, cluster.size) = (Some(MIB), size);
    cluster.recover().map(|()| cluster)
}

fn allocated(cluster: &Cluster, host: usize, path: &std::path::Path) -> u64 {
    let found = cluster.machine(host).open(path).and_then(|file| file.metadata());
    found.map_or(0, |found| found.allocated)
}

#[test]
fn a_fixed_volume_becomes_sparse_and_returns_what_is_discarded() -> Outcome {
    let mut cluster = healthy(3, 256 * MIB)?;
    write(&mut cluster, mib(0..16), 1)?;
    let images = |cluster: &Cluster| {
        [0, 1].map(|host| allocated(cluster, host, &path(VOLUME, "image")) / MIB)
    };
    assert_eq!(images(&cluster), [256; 2]);
    (cluster.needed, cluster.size) = (Some(MIB), 1 << 40);
    cluster.recover()?;
    assert_eq!((images(&cluster), read(&mut cluster, OWN)), ([16; 2], Ok(1)));
    write(&mut cluster, mib(32..40), 0)?;
    let device = export(&cluster)?;
    cluster
        .call(async move { device.discard(OWN * PAGE, 1 << 40).await.and(device.flush().await) })?;
    assert_eq!(images(&cluster), [0; 2]);
    let before = sent(&cluster);
    cluster.cut_power(1);
    cluster.recover()?;
    assert!(sent(&cluster) - before < MIB);
    cluster.audit()
}

#[test]
fn what_a_file_system_has_allocated_can_be_written_to_full_disks() -> Outcome {
    let mut cluster = elastic(3, 1 << 30)?;
    let first = export(&cluster)?;
    cluster.needed = Some(150 * MIB);
    cluster.run(2000)?;
    for host in [1, 0] {
        assert!(
            cluster.status(0).limit.is_some_and(|(limit, _)| (limit < 150 * MIB) == (host == 0))
        );
        cluster.disk(host).condition = Condition::Full;
        cluster.run(1000)?;
    }
    write(&mut cluster, mib(0..150), 1)?;
    assert!(cluster.is_healthy() && Arc::ptr_eq(&first, &export(&cluster)?));
    cluster.audit()
}

#[test]
fn writes_that_no_agent_has_reported_count_once() -> Outcome {
    let mut cluster = elastic(3, 1 << 30)?;
    let limit = |cluster: &Cluster| cluster.status(0).limit.map_or(0, |(limit, _)| limit / MIB);
    locked(&cluster.network).cut.insert([0, 1]);
    cluster.run(10_000)?;
    let before = limit(&cluster);
    write(&mut cluster, mib(0..32), 1)?;
    cluster.run(1000)?;
    // The simulated disk's free space does not change.
    assert!(limit(&cluster).abs_diff(before + 32) <= 1);
    Ok(())
}

#[test]
fn a_volume_that_outgrew_its_disks_opens_again() -> Outcome {
    let mut cluster = elastic(2, 1 << 30)?;
    write(&mut cluster, ONE, 1)?;
    [0, 1].into_iter().for_each(|host| cluster.disk(host).condition = Condition::Full);
    assert!(write(&mut cluster, mib(1..200), 2).is_err());
    cluster.expect("the primary", |cluster| cluster.primary().is_ok())?;
    assert_eq!(read(&mut cluster, OWN), Ok(1));
    write(&mut cluster, mib(300..304), 3)
}

#[test]
fn a_slow_disk_is_named() -> Outcome {
    for host in [0, 1] {
        let mut cluster = healthy(3, 16 * MIB)?;
        assert!(!cluster.run_until((60_000, 250), |cluster| !cluster.status(0).slow.is_empty())?);
        cluster.disk(host).condition = Condition::Worn;
        let is_named = |cluster: &Cluster| cluster.status(0).slow == [node_id(host)].into();
        assert!(cluster.run_until((60_000, 250), is_named)?);
        cluster.disk(host).condition = Condition::Healthy;
        assert!(cluster.run_until((60_000, 250), |cluster| cluster.status(0).slow.is_empty())?);
    }
    Ok(())
}

#[test]
fn an_offline_change_is_applied_whole_or_not_at_all() -> Outcome {
    let (blocks, mut outcomes) = ([1, 2, 3].map(|index| index * OWN), BTreeSet::new());
    for (step, delay) in (0..90).step_by(2).chain((250..1000).step_by(15)).enumerate() {
        let mut cluster = healthy(3, 16 * MIB)?;
        cluster.is_offline = true;
        cluster.kill(0);
        cluster.boot(0);
        cluster.expect("a replica", |cluster| {
            cluster.status(0).links.values().any(|link| link.is_current)
        })?;
        let (changed, volume) = (snapshot(&mut cluster)?, cluster.volume(0)?);
        for block in blocks {
            let changed = Arc::clone(&changed);
            cluster.call(async move { changed.write(block * PAGE, &[2; PAGE as usize]).await })?;
        }
        let machine = cluster.machine(0);
        machine.spawn(async move { _ = volume.commit_snapshot().await }.boxed());
        cluster.run(delay)?;
        cluster.executor.kill(machine.process);
        cut_site(&mut cluster);
        cluster.is_offline = false;
        [step % 2, 2].into_iter().for_each(|host| cluster.boot(host));
        if cluster.run_until((30_000, 250), |cluster| cluster.primary().is_ok())? {
            outcomes.insert((step % 2, blocks.map(|block| read(&mut cluster, block).ok())));
        }
        cluster.recover()?;
        cluster.audit()?;
    }
    let whole = [0, 1].into_iter().flat_map(|host| [0, 2].map(|byte| (host, [Some(byte); 3])));
    assert_eq!(outcomes, whole.collect());
    Ok(())
}

#[test]
fn a_snapshot_of_a_volume_in_use_cannot_be_committed() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    let (changed, volume) = (snapshot(&mut cluster)?, cluster.volume(0)?);
    let commit = async move {
        changed.write(OWN * PAGE, &[2; PAGE as usize]).await?;
        volume.commit_snapshot().await
    };
    assert!(cluster.call(commit).is_err());
    assert_eq!(read(&mut cluster, OWN), Ok(0));
    Ok(())
}
