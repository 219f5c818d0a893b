//! Copies that share the network of another job's.

use gossip_core::container::NetworkSpec;

use crate::core::tests::*;

/// A service of containers, in the network of another job's or in their own.
fn container(id: u8, name: &str, count: u32, joins: Option<&str>) -> Ask {
    let mut spec = JobSpec { name: name.to_owned(), ..spec(100) };
    let root = RootSpec::Path("/srv/root".to_owned());
    let mut container = ContainerSpec::new(root, vec!["true".to_owned()]);
    container.network = joins.map_or(NetworkSpec::None, |job| NetworkSpec::Job(job.to_owned()));
    spec.groups[0].tasks[0].run = Program::Container(Box::new(container));
    spec.groups[0].count = count;
    Ask::Submit { job: JobId::new([id; 16]), spec: Box::new(spec) }
}

/// Where each copy of a job runs, by its number.
fn of(cluster: &Cluster, id: u8) -> BTreeMap<u32, usize> {
    let alive = |at: &usize| !cluster.dead.contains(at);
    let of = |(at, it): &(usize, AllocationId)| it.slot.job == JobId::new([id; 16]) && alive(at);
    let tasks = cluster.tasks.keys().filter(|task| of(task));
    tasks.map(|(at, it)| (it.slot.index, *at)).collect()
}

#[test]
fn each_runs_where_the_copy_is_whose_network_it_shares_and_follows_it() {
    let mut cluster = Cluster::new(&[1000, 1000, 1000]);
    cluster.ask(0, container(2, "cache", 3, Some("web")));
    cluster.run(2000);
    assert!(of(&cluster, 2).is_empty(), "nobody's network is there");
    let pending = cluster.cores[1].task_views(&JobId::new([2; 16]), crate::view::Ended::Hidden);
    assert_eq!(pending[0].detail, "needs the network of web.1, which is not running");
    cluster.ask(1, container(1, "web", 3, None));
    cluster.run(2000);
    let web = of(&cluster, 1);
    assert_eq!((web.len(), &of(&cluster, 2)), (3, &web));
    // A node is lost, and both go on together elsewhere.
    cluster.dead.push(web[&2]);
    cluster.run(15_000);
    let web = of(&cluster, 1);
    assert_eq!((web.len(), &of(&cluster, 2)), (3, &web));
}

#[test]
fn who_shares_a_network_starts_anew_with_it_and_leaves_with_it() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, container(1, "web", 1, None));
    cluster.ask(1, container(2, "cache", 1, Some("web")));
    cluster.run(1000);
    let restarts = |cluster: &Cluster, id: u8| {
        let views = cluster.cores[0].task_views(&JobId::new([id; 16]), crate::view::Ended::Hidden);
        (views[0].restarts, views[0].state.to_string())
    };
    let (at, id) = cluster
        .tasks
        .keys()
        .find(|(_, id)| id.slot.job == JobId::new([1; 16]))
        .cloned()
        .expect("runs");
    cluster.tasks.remove(&(at, id.clone()));
    let end = TaskEnd::Exited { code: 1 };
    cluster.mail.push_back((at, Input::Ended { id, end }));
    cluster.run(2000);
    let running = "running".to_owned();
    assert_eq!(
        (restarts(&cluster, 1), restarts(&cluster, 2)),
        ((1, running.clone()), (1, running))
    );
    // Without the other there is no network to be in.
    cluster.ask(0, Ask::Stop(JobId::new([1; 16])));
    cluster.run(3000);
    assert!(of(&cluster, 2).is_empty());
    let opinion = cluster.cores[0].opinion_on(cluster.clock().moment, &JobId::new([2; 16]));
    let reason = opinion.expect("known").reason;
    assert!(reason.ends_with("needs the network of web, which does not run here"), "{reason}");
}

#[test]
fn a_copy_stays_where_the_one_keeps_files_that_would_follow_it() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.ask(0, container(1, "web", 1, None));
    let Ask::Submit { job, mut spec } = container(2, "cache", 1, Some("web")) else {
        unreachable!()
    };
    let (name, target) = ("data".to_owned(), "/data".to_owned());
    if let Program::Container(container) = &mut spec.groups[0].tasks[0].run {
        container.mounts =
            vec![MountSpec::Volume { name, target, read_only: false, options: Default::default() }];
    }
    cluster.ask(0, Ask::Submit { job, spec: spec.clone() });
    cluster.run(1000);
    let (web, cache) = (of(&cluster, 1), of(&cluster, 2));
    assert_eq!((web.len(), &cache), (1, &web));
    let drain =
        Some(crate::effect::Drain { deadline_ms: 1000, leaves_files: false, moves_volumes: false });
    let said = crate::effect::Description { drain, ..Default::default() };
    cluster.ask(web[&1], Ask::Describe(said));
    cluster.run(5000);
    assert_eq!((of(&cluster, 1), of(&cluster, 2)), (web.clone(), cache));
    // Of two versions the newer one runs in the same place: nobody else has the network.
    let over = cluster.cores[0].state().spec_of(&job).expect("known").0;
    spec.groups[0].tasks[0].env.insert("LEVEL".to_owned(), "debug".to_owned());
    cluster.ask(0, Ask::Update { job, spec, over });
    cluster.run(5000);
    assert_eq!(of(&cluster, 2), web);
}
