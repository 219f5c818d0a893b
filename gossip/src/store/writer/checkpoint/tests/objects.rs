//! Objects under seeded writes, deletions, restarts and checkpoints.

use gossip_core::fact::Grants;
use gossip_core::object::{Blob, Body, Keyring, Kind, Object, ObjectKeys, ObjectName};

use super::*;

fn name() -> ObjectName {
    ObjectName::new(Kind::Secret, "default", "db")
}

fn object(host: &Host) -> Object {
    host.state.object(&name().id()).cloned().unwrap_or_default()
}

fn three_hosts() -> [Host; 3] {
    let founder = Key::from_seed([1; 32]);
    let (cluster, chain) = Chain::found(&founder, 1);
    let [b, c] = [2, 3].map(|seed| {
        let key = Key::from_seed([seed; 32]);
        let chain = chain.extend(&founder, &cluster, key.id(), Role::Member, 1).expect("short");
        Host::new(key, cluster, chain)
    });
    [Host::new(founder, cluster, chain), b, c]
}

/// Writes a version. Counters skip ahead so that a short run spans several documents.
fn write(host: &mut Host, data: Option<Blob>) -> Generation {
    let (known, id, at) = (object(host), name().id(), WallTime(1));
    let body = Body { object: name(), counter: known.next_counter() + 9, at, data };
    let (version, bytes) = body.encode().expect("encoded");
    let sealed = [(host.key.id(), Blob(vec![1]))].into();
    let keys = ObjectKeys { object: id, version, sealed, removals: BTreeSet::new() };
    let over = known.heads().map(|(version, _)| version).collect();
    host.append(vec![
        Entry::Fact(Record::ObjectBody(bytes)),
        Entry::Fact(Record::ObjectKeys(keys)),
        Entry::EditObject(id, Edit::Submit { generation: version, over, at }),
    ]);
    version
}

/// The version of each body and each set of keys in the journal.
fn stored_versions(host: &mut Host) -> Vec<Generation> {
    let records = host.kept().into_iter().flat_map(|batch| batch.records).flatten();
    let version = |bytes: Vec<u8>| match Record::decode(&bytes).expect("valid")? {
        Record::ObjectBody(body) => Some(Body::decode(&body).expect("valid").0),
        Record::ObjectKeys(keys) => Some(keys.version),
        _ => None,
    };
    records.filter_map(version).collect()
}

#[test]
fn replicas_converge_and_checkpoints_keep_only_the_current_body() {
    for seed in seeds() {
        let dice = &mut StdRng::seed_from_u64(seed);
        let [mut a, mut b, mut late] = three_hosts();
        for step in 0..80 {
            let (one, other) =
                if dice.random_bool(0.5) { (&mut a, &mut b) } else { (&mut b, &mut a) };
            match dice.random_range(0..12) {
                0 => one.restart(),
                1 => one.checkpoint(),
                2..=6 => _ = one.pull(other, dice),
                7 => _ = write(one, None),
                _ => _ = write(one, Some(Blob(vec![step]))),
            }
        }
        while a.pull(&mut b, dice) || b.pull(&mut a, dice) {}
        assert_eq!(a.hash(), b.hash(), "seed {seed}");

        let last = write(&mut a, Some(Blob(b"last".to_vec())));
        while b.pull(&mut a, dice) {}
        a.checkpoint();
        b.checkpoint();
        while a.pull(&mut b, dice) || b.pull(&mut a, dice) {}
        while late.pull(&mut b, dice) {}
        for host in [&mut a, &mut b, &mut late] {
            host.restart();
            let heads: Vec<_> = object(host).heads().map(|(version, _)| version).collect();
            assert_eq!(heads, [last], "seed {seed}");
            assert_eq!(stored_versions(host), [last, last], "seed {seed}");
            assert_eq!(host.state.jobs().count(), 0);
        }
    }
}

#[test]
fn a_value_beats_a_concurrent_deletion() {
    let dice = &mut StdRng::seed_from_u64(1);
    let [mut a, mut b, _] = three_hosts();
    write(&mut a, Some(Blob(vec![1])));
    write(&mut a, None);
    let kept = write(&mut b, Some(Blob(vec![2])));
    while a.pull(&mut b, dice) {}
    assert!(object(&a).has_conflict());
    assert_eq!(object(&a).current().map(|it| it.0), Some(kept));
}

#[test]
fn a_member_that_missed_a_removal_passes_no_key_on() {
    let dice = &mut StdRng::seed_from_u64(1);
    let [mut a, mut b, mut removed] = three_hosts();
    while a.pull(&mut removed, dice) || b.pull(&mut a, dice) {}
    a.append(vec![Entry::Remove { node: removed.key.id(), grants: Grants::Keep, at: WallTime(1) }]);
    let keyring = Keyring { removals: a.state.removals().subjects(), ..Keyring::default() };
    assert!(b.state.members_without_key(&keyring).is_empty());
    while b.pull(&mut a, dice) {}
    assert_eq!(b.state.members_without_key(&keyring), BTreeSet::from([a.key.id(), b.key.id()]));
}
