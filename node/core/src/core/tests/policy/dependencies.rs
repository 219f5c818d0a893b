//! Jobs that start after others.

use gossip_core::fact::{Grants, TaskEnd};
use gossip_core::spec::JobKind;

use crate::core::tests::*;
use crate::view::Ended;

fn named(name: &str, kind: JobKind, after: &[&str]) -> JobSpec {
    let mut spec = JobSpec { kind, name: name.into(), ..spec(100) };
    spec.after = after.iter().map(|name| (*name).to_owned()).collect();
    spec.groups[0].count = 1;
    spec
}

fn ask(cluster: &mut Cluster, number: u8, spec: JobSpec) -> JobId {
    let job = JobId::new([number; 16]);
    cluster.ask(usize::from(number) % 2, Ask::Submit { job, spec: Box::new(spec) });
    job
}

#[test]
fn a_job_starts_once_those_before_it_are_well_or_ended_well() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    let web = ask(&mut cluster, 1, named("web", JobKind::Service, &["db", "import"]));
    let detail = |cluster: &Cluster, job: &JobId| {
        cluster.cores[0].task_views(job, Ended::Hidden)[0].detail.clone()
    };
    let runs =
        |cluster: &Cluster, job: JobId| cluster.tasks.keys().any(|(_, id)| id.slot.job == job);
    cluster.run(2000);
    assert_eq!(detail(&cluster, &web), "depends on db, which does not exist");
    cluster.starts_wait = true;
    ask(&mut cluster, 2, named("db", JobKind::Service, &[]));
    cluster.run(2000);
    assert_eq!(detail(&cluster, &web), "depends on db, which is not healthy yet");
    cluster.starts_wait = false;
    let late = std::mem::take(&mut cluster.late);
    cluster.mail.extend(late);
    let import = ask(&mut cluster, 3, named("import", JobKind::Batch, &["db"]));
    cluster.run(2000);
    assert_eq!(detail(&cluster, &web), "depends on import, which has not finished yet");
    assert!(runs(&cluster, import) && !runs(&cluster, web));
    let end = |cluster: &mut Cluster, job: JobId| {
        let task = cluster.tasks.keys().find(|(_, id)| id.slot.job == job).expect("runs").clone();
        cluster.tasks.remove(&task);
        let end = TaskEnd::Exited { code: 0 };
        cluster.mail.push_back((task.0, Input::Ended { id: task.1, end }));
    };
    end(&mut cluster, import);
    cluster.run(2000);
    assert!(runs(&cluster, web));
    // Once it ran it waits for nobody.
    cluster.ask(0, Ask::Stop(JobId::new([2; 16])));
    end(&mut cluster, web);
    cluster.run(2000);
    assert!(runs(&cluster, web));
}

#[test]
fn a_job_has_begun_though_the_only_node_that_ran_it_was_removed() {
    let mut cluster = Cluster::new(&[1000, 8000]);
    let db = ask(&mut cluster, 2, named("db", JobKind::Service, &[]));
    ask(&mut cluster, 4, named("web", JobKind::Service, &["db"]));
    cluster.run(2000);
    cluster.ask(0, Ask::Stop(db));
    assert_eq!(cluster.places(), [(1, 1)]);
    cluster.dead.push(1);
    cluster.ask(0, Ask::RemoveNode { node: cluster.logs[1].node, grants: Grants::Keep });
    cluster.run(10_000);
    assert_eq!(cluster.places(), [(0, 1)]);
}
