//! Nodes that shut down in any order.

use mirror::Presence;

use super::{Cluster, MIB, ONE, OWN, Outcome, healthy, read, stored, write};

fn announce(cluster: &Cluster, hosts: &[usize], presence: Presence) -> Outcome {
    hosts.iter().try_for_each(|host| cluster.node(*host).map(|node| node.announce(presence)))
}

/// Turns each host off as soon as it is released.
fn shut_down(cluster: &mut Cluster, hosts: &[usize]) -> Outcome {
    announce(cluster, hosts, Presence::Leaving)?;
    for _ in 0..50 {
        for host in hosts {
            if !cluster.status(*host).is_needed {
                cluster.cut_power(*host);
            }
        }
        cluster.run(100)?;
    }
    assert!(hosts.iter().all(|host| cluster.node(*host).is_err()), "a host was not released");
    Ok(())
}

fn voters(cluster: &Cluster) -> Option<usize> {
    cluster.status(0).record.map(|record| record.voters.len())
}

#[test]
fn a_closing_primary_keeps_its_replica_and_its_voters() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    let is_released =
        |cluster: &Cluster| [1, 2].iter().any(|host| !cluster.status(*host).is_needed);
    for _ in 0..60 {
        announce(&cluster, &[0], Presence::Closing)?;
        announce(&cluster, &[1, 2], Presence::Leaving)?;
        assert!(!cluster.run_until((1000, 100), is_released)?);
    }
    write(&mut cluster, ONE, 1)?;
    announce(&cluster, &[0], Presence::Leaving)?;
    cluster.run(200)?;
    cluster.cut_power(0);
    shut_down(&mut cluster, &[1, 2])?;
    [1, 2].into_iter().for_each(|host| cluster.boot(host));
    cluster.expect("a failover", |cluster| cluster.primary() == Ok(1))?;
    assert_eq!(read(&mut cluster, OWN)?, 1);
    Ok(())
}

#[test]
fn a_primary_serves_on_when_the_others_shut_down_in_any_order() -> Outcome {
    let orders: [&[&[usize]]; 3] = [&[&[1], &[2]], &[&[2], &[1]], &[&[1, 2]]];
    for order in orders {
        let mut cluster = healthy(3, 16 * MIB)?;
        for hosts in order {
            assert_eq!(voters(&cluster), Some(3), "{order:?}");
            shut_down(&mut cluster, hosts)?;
        }
        assert!(!cluster.run_until((30_000, 100), |cluster| cluster.primary() != Ok(0))?);
        write(&mut cluster, ONE, 1)?;
        cluster.recover()?;
        assert_eq!((voters(&cluster), stored(&cluster, 1, "image", OWN)), (Some(3), Some(1)));
        cluster.audit()?;
    }
    Ok(())
}

#[test]
fn a_node_that_shuts_down_does_not_wait_for_a_lost_primary() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    announce(&cluster, &[0], Presence::Closing)?;
    cluster.run(2000)?;
    cluster.cut_power(0);
    shut_down(&mut cluster, &[1, 2])
}

#[test]
fn a_primary_that_shut_down_last_starts_with_either_other_node() -> Outcome {
    for other in [1, 2] {
        let mut cluster = healthy(3, 16 * MIB)?;
        shut_down(&mut cluster, &[1, 2])?;
        write(&mut cluster, ONE, 1)?;
        announce(&cluster, &[0], Presence::Leaving)?;
        cluster.run(2000)?;
        cluster.cut_power(0);
        [0, other].into_iter().for_each(|host| cluster.boot(host));
        cluster.expect("the primary", |cluster| cluster.primary() == Ok(0))?;
        assert_eq!(read(&mut cluster, OWN)?, 1);
    }
    Ok(())
}

#[test]
fn a_primary_whose_agent_died_in_its_shutdown_releases_the_others() -> Outcome {
    let mut cluster = healthy(3, 16 * MIB)?;
    announce(&cluster, &[0], Presence::Closing)?;
    cluster.run(9000)?;
    shut_down(&mut cluster, &[1, 2])?;
    write(&mut cluster, ONE, 1)
}
