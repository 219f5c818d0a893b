//! Three nodes that keep no tombstone a moment longer than they must, of which one is mostly away:
//! no job that was removed is there in the end, no other one is lost, and nothing else is left.

use gossip_core::grant::Role;

use super::*;

pub(super) fn hosts() -> [Host; 3] {
    let founder = Key::from_seed([9; 32]);
    let (cluster, chain) = Chain::found(&founder, 1);
    [1, 2, 3].map(|n| {
        let key = Key::from_seed([n; 32]);
        let chain = chain.extend(&founder, &cluster, key.id(), Role::Member, 1).expect("short");
        let mut host = Host::new(key, cluster, chain);
        host.tombstones = 0;
        host.restart();
        host
    })
}

pub(super) fn submit(job: JobId, counter: u64) -> Vec<Entry> {
    let generation = Generation { counter, spec: ContentHash::of(b"spec") };
    vec![Entry::Edit { job, edit: Edit::Submit { generation, over: Vec::new(), at: WallTime(1) } }]
}

fn live(host: &Host) -> BTreeSet<JobId> {
    host.state.jobs().filter(|(_, intent)| !intent.removed).map(|(job, _)| *job).collect()
}

pub(super) fn exchange(hosts: &mut [Host], dice: &mut StdRng) {
    let count = hosts.len();
    let mut pulls = |pair: usize| {
        let both = hosts.get_disjoint_mut([pair / count, pair % count]);
        both.is_ok_and(|[one, other]| one.pull(other, dice))
    };
    while (0..count * count).filter(|pair| pulls(*pair)).count() > 0 {}
}

/// Until they have forgotten all that they can.
fn age(hosts: &mut [Host], dice: &mut StdRng) {
    for _ in 0..4 {
        exchange(hosts, dice);
        hosts.iter_mut().for_each(Host::checkpoint);
    }
    exchange(hosts, dice);
}

fn run(seed: u64) {
    let (dice, mut hosts) = (&mut StdRng::seed_from_u64(seed), hosts());
    let (mut wanted, mut removed) = (BTreeSet::new(), Vec::new());
    for step in 1..=120 {
        let (at, further) = (dice.random_range(0..3), dice.random_range(1..3));
        let [one, other] = hosts.get_disjoint_mut([at, (at + further) % 3]).expect("two");
        match (dice.random_range(0..22), live(one).into_iter().nth(dice.random_range(0..3))) {
            (0, _) => one.restart(),
            (1..=2, _) => one.checkpoint(),
            (3, _) => one.save_or_restore(other, dice),
            (4, _) => age(&mut hosts[..2], dice),
            (5, _) => exchange(&mut hosts, dice),
            (6..=11, _) => drop(one.pull(other, dice)),
            (12..=13, Some(job)) => one.append(submit(job, step.into())),
            (14..=16, Some(job)) => {
                one.append(vec![Entry::Edit { job, edit: Edit::Remove }]);
                removed.extend(wanted.take(&job));
            }
            (20.., _) => one.unload(),
            _ => {
                one.append(submit(JobId::new([step; 16]), 1));
                wanted.insert(JobId::new([step; 16]));
            }
        }
    }
    exchange(&mut hosts, dice);
    hosts.iter().for_each(|host| assert_eq!(live(host), wanted, "seed {seed}"));
    age(&mut hosts, dice);
    assert!(hosts.iter().all(|host| host.hash() == hosts[0].hash()), "seed {seed}");
    for host in &mut hosts {
        assert!(removed.iter().all(|job| host.state.job(job).is_none()), "seed {seed}");
        host.restart();
        assert_eq!(live(host), wanted, "seed {seed}: from its disk");
    }
}

#[test]
fn without_tombstones_nothing_comes_back_and_nothing_is_lost() {
    seeds().step_by(3).for_each(run);
}

#[test]
fn a_forgotten_job_is_not_taken_from_an_old_disk_of_whoever_submitted_it() {
    let (dice, mut hosts, job) = (&mut StdRng::seed_from_u64(0), hosts(), JobId::new([1; 16]));
    let [a, b, _] = &mut hosts;
    a.append(submit(job, 1));
    a.save_or_restore(b, dice);
    a.append(vec![Entry::Edit { job, edit: Edit::Remove }]);
    age(&mut hosts, dice);
    let [a, b, _] = &mut hosts;
    assert_eq!(b.state.job(&job), None);
    a.save_or_restore(b, dice);
    a.checkpoint();
    assert_eq!(live(a), [job].into());
    while b.pull(a, dice) {
        assert_eq!(live(b), [].into());
    }
    exchange(&mut hosts, dice);
    assert_eq!(live(&hosts[0]), [].into());
}

#[test]
fn what_comes_of_a_log_in_the_commit_that_covers_its_beginning_is_kept() {
    let (dice, mut hosts, job) = (&mut StdRng::seed_from_u64(0), hosts(), JobId::new([1; 16]));
    let [a, b, _] = &mut hosts;
    a.save_or_restore(b, dice);
    a.append(submit(job, 1));
    let unknown = a.written.last().cloned().expect("written");
    a.save_or_restore(b, dice);
    a.commit(|scribe, round| {
        scribe.checkpoint(round).expect("written");
        scribe.take(b.key.id(), unknown, round);
    });
    age(&mut hosts, dice);
    hosts.iter().for_each(|host| assert_eq!(live(host), [job].into()));
}

#[test]
fn a_record_at_which_the_agent_crashed_twice_is_named_and_its_job_not_taken_for_removed() {
    let (dice, [mut a, mut b, _], job) =
        (&mut StdRng::seed_from_u64(0), hosts(), JobId::new([1; 16]));
    a.append(submit(job, 1));
    while b.pull(&mut a, dice) {}
    a.checkpoint();
    let checkpoint = a.kept().pop().expect("one batch");
    let open = || Suspects::open(b.dir.path()).expect("opens");
    (0..2).for_each(|_crash| open().touch(&checkpoint.hashes[1]));
    let (mut knowledge, mut news) = (Knowledge::reading(b.cluster, open()), Default::default());
    b.kept().iter().chain([&checkpoint]).for_each(|it| knowledge.learn(it, |_| false, &mut news));
    assert!(knowledge.settled(&mut news).documents().intent(&job).is_some());
    assert!(matches!(&news.rejected[..], [(_, _, why)] if why.contains("crashed twice")));
}
