//! Jobs go to where their volumes are.

use crate::core::tests::*;

fn place(cluster: &mut Cluster, (number, count): (u8, u32), mut spec: JobSpec) -> Vec<usize> {
    let job = JobId::new([number; 16]);
    (spec.name, spec.groups[0].count) = (format!("job-{number}"), count);
    cluster.ask(0, Ask::Submit { job, spec: Box::new(spec) });
    cluster.tasks.keys().filter(|(_, id)| id.slot.job == job).map(|(at, _)| *at).collect()
}

#[test]
fn a_volume_that_is_written_to_counts_more_than_one_that_lies_there_and_copies_spread_still() {
    let mut cluster = Cluster::new(&[8000, 4000, 1000]);
    let reader = || JobSpec { kind: JobKind::Batch, ..keeping(false) };
    cluster.cores[2].bidding.bidder_mut().stock.volumes.insert("data".to_owned());
    assert_eq!(place(&mut cluster, (1, 2), reader()), [2, 2]);
    assert_eq!(place(&mut cluster, (2, 2), keeping(false)), [0, 2]);
    assert_eq!(place(&mut cluster, (3, 1), keeping(true)), [2]);
    cluster.cores[0].bidding.bidder_mut().stock.volumes.insert("data".to_owned());
    assert_eq!(place(&mut cluster, (4, 1), reader()), [2]);
}
