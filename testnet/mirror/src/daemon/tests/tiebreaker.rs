//! Two nodes for which a store votes.

use super::{
    Cluster, Executor, MIB, ONE, OWN, Outcome, VOLUME, commits, cut_site, locked, read, write,
};

fn pair() -> Outcome<Cluster> {
    let mut cluster = Cluster::new(Executor::new(1), 2, 2, 16 * MIB);
    cluster.has_tiebreaker = true;
    cluster.create_volume(VOLUME, 0)?;
    cluster.recover().map(|()| cluster)
}

fn serves_within(cluster: &mut Cluster, host: usize, time: u64) -> Outcome<bool> {
    cluster.run_until((time, 100), |cluster| cluster.primary() == Ok(host))
}

fn votes(cluster: &Cluster) -> bool {
    cluster.status(0).record.is_some_and(|record| record.voting_tiebreaker().is_some())
}

#[test]
fn each_node_is_survived_in_turn_and_the_votes_are_removed() -> Outcome {
    let mut cluster = pair()?;
    for (byte, (lost, other)) in (1..).zip([(0, 1), (1, 0), (1, 0)]) {
        write(&mut cluster, ONE, byte)?;
        cluster.cut_power(lost);
        assert!(serves_within(&mut cluster, other, 12_000)?);
        assert_eq!(read(&mut cluster, OWN)?, byte);
        write(&mut cluster, ONE, 0)?;
        cluster.recover()?;
        assert_eq!(locked(&cluster.store).objects.len(), 1);
    }
    cluster.audit()
}

#[test]
fn the_survivor_restarts_alone() -> Outcome {
    for (lost, other) in [(0, 1), (1, 0)] {
        let mut cluster = pair()?;
        cluster.cut_power(lost);
        cluster.run(15_000)?;
        cluster.cut_power(other);
        cluster.boot(other);
        assert!(serves_within(&mut cluster, other, 10_000)?);
    }
    Ok(())
}

#[test]
fn a_lost_store_pauses_nothing_and_a_working_one_gets_no_writes() -> Outcome {
    let mut cluster = pair()?;
    let before = (locked(&cluster.store).writes, commits(&cluster));
    cluster.run(120_000)?;
    assert!(locked(&cluster.store).writes == before.0 && commits(&cluster) > before.1);
    locked(&cluster.store).cut = [0, 1].into();
    assert!(!cluster.run_until((30_000, 50), |cluster| cluster.primary() != Ok(0))?);
    assert!(!votes(&cluster) && cluster.status(1).tiebreaker_error.is_some());
    cluster.cut_power(1);
    write(&mut cluster, ONE, 1)?;
    locked(&cluster.store).cut.clear();
    cluster.recover()
}

#[test]
fn a_restored_or_emptied_store_elects_no_stale_copy() -> Outcome {
    for (is_emptied, is_off) in [(false, false), (false, true), (true, false), (true, true)] {
        for (stale, other) in [(0, 1), (1, 0)] {
            let mut cluster = pair()?;
            let mut old = locked(&cluster.store).objects.clone();
            old.retain(|_, _| !is_emptied);
            if is_off {
                cluster.cut_power(stale);
            }
            locked(&cluster.network).cut = [[0, 1], [1, 0]].into();
            locked(&cluster.store).cut.insert(stale);
            cluster.run(13_000)?;
            write(&mut cluster, ONE, 1)?;
            cluster.cut_power(other);
            locked(&cluster.network).cut.clear();
            locked(&cluster.store).cut.clear();
            locked(&cluster.store).objects = old;
            cluster.boot(stale);
            assert!(!serves_within(&mut cluster, stale, 120_000)?);
            cluster.recover()?;
            assert_eq!(read(&mut cluster, OWN)?, 1);
        }
    }
    Ok(())
}

#[test]
fn an_emptied_store_votes_again_by_itself() -> Outcome {
    let mut cluster = pair()?;
    locked(&cluster.store).objects.clear();
    cluster.run(10_000)?;
    cluster.cut_power(0);
    assert!(serves_within(&mut cluster, 1, 12_000)?);
    Ok(())
}

#[test]
fn a_store_that_overwrites_loses_its_vote_at_the_next_check() -> Outcome {
    let mut cluster = pair()?;
    locked(&cluster.store).overwrites = true;
    cut_site(&mut cluster);
    [0, 1].into_iter().for_each(|host| cluster.boot(host));
    cluster.run(30_000)?;
    assert!(!votes(&cluster) && cluster.status(0).tiebreaker_error.is_some());
    assert_eq!(cluster.primary(), Ok(0));
    Ok(())
}

#[test]
fn a_switch_restart_moves_nothing() -> Outcome {
    let mut cluster = pair()?;
    for outage in (2_000..40_000).step_by(2_700) {
        locked(&cluster.network).cut = [[0, 1], [1, 0]].into();
        locked(&cluster.store).cut = [0, 1].into();
        cluster.run(outage)?;
        locked(&cluster.network).cut.clear();
        locked(&cluster.store).cut.clear();
        cluster.recover()?;
        assert_eq!(cluster.primary(), Ok(0), "{outage}");
    }
    Ok(())
}

#[test]
fn after_a_blackout_a_node_goes_on_alone_once_the_other_is_removed() -> Outcome {
    for (is_stale, (survivor, lost)) in
        [(false, (0, 1)), (false, (1, 0)), (true, (0, 1)), (true, (1, 0))]
    {
        let mut cluster = pair()?;
        write(&mut cluster, ONE, 1)?;
        cluster.cut_power(survivor);
        cluster.run(if is_stale { 15_000 } else { 0 })?;
        cluster.cut_power(lost);
        cluster.boot(survivor);
        assert!(!serves_within(&mut cluster, survivor, 30_000)?);
        cluster.removed = Some(lost);
        assert_eq!(serves_within(&mut cluster, survivor, 30_000)?, !is_stale);
        assert_eq!(cluster.status(survivor).is_in_sync, !is_stale);
        assert!(is_stale || read(&mut cluster, OWN)? == 1);
    }
    Ok(())
}

#[test]
fn a_store_that_fails_a_vote_is_reported_and_votes_once_it_can() -> Outcome {
    let mut cluster = pair()?;
    locked(&cluster.store).is_full = true;
    cluster.cut_power(1);
    cluster.run(40_000)?;
    assert!(cluster.status(0).tiebreaker_error.is_some() && cluster.primary().is_err());
    locked(&cluster.store).is_full = false;
    assert!(serves_within(&mut cluster, 0, 5_000)?);
    Ok(())
}
