//! The quarantine against hostile bytes, and merges in any order.

use super::*;
use crate::replication::document::{actor_of, genesis};
use crate::replication::documents::{Documents, Offer, Outcome};
use automerge::transaction::{CommitOptions, Transactable as _};
use automerge::{ObjType, ROOT};
use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::intent::Edit;
use gossip_core::log::LogId;
use gossip_core::moment::WallTime;
use gossip_core::slot::{CHAPTER_GENERATIONS, Generation};

const JOB: JobId = JobId::new([7; 16]);
const FIRST: Chapter = chapter(0);

const fn chapter(number: u64) -> Chapter {
    Chapter { job: JOB, number }
}

fn log(n: u8) -> LogId {
    LogId { node: NodeId::new([n; 32]), start: 1, nonce: 1 }
}

fn submit(counter: u64) -> Edit {
    let generation = Generation { counter, spec: ContentHash::of(&counter.to_be_bytes()) };
    Edit::Submit { generation, over: Vec::new(), at: WallTime(100 + counter) }
}

/// Makes `edit` on `documents` as `log`, and answers the change.
fn edited(documents: &mut Documents, log: LogId, number: u64, edit: &Edit) -> Vec<u8> {
    let tried = documents.attempt_edit(&log, &chapter(edit.chapter()), edit, None).expect("edits");
    let (change, _after) = tried.expect("changes something");
    let offer = Offer { chapter: edit.chapter(), ..offer(log, number, change.clone()) };
    assert_eq!(documents.offer(JOB, offer), [Outcome::Applied(log)]);
    change
}

/// A change that does `what` to a fresh document, well-formed and in the name of `log(1)`.
fn custom(what: impl FnOnce(&mut automerge::transaction::Transaction<'_>)) -> Vec<u8> {
    let base = genesis(&FIRST).expect("genesis");
    let mut document = Automerge::load(&base.bytes).expect("loads").with_actor(actor_of(&log(1)));
    let mut transaction = document.transaction();
    what(&mut transaction);
    let (hash, _) = transaction.commit_with(CommitOptions::default().with_time(0));
    let change = document.get_change_by_hash(&hash.expect("a change")).expect("there");
    change.raw_bytes().to_vec()
}

fn refusal(change: &[u8]) -> String {
    let base = genesis(&FIRST).expect("genesis");
    match judge(&FIRST, &base, &log(1), change) {
        Verdict::Refused(reason) => reason,
        other => panic!("{other:?}"),
    }
}

fn offer(log: LogId, number: u64, change: Vec<u8>) -> Offer {
    Offer { log, number, writer: log, chapter: 0, change }
}

#[test]
fn edits_made_apart_merge_to_one_intent_in_any_order() {
    let (mut a, mut b) = (Documents::default(), Documents::default());
    let first = edited(&mut a, log(1), 0, &submit(1));
    let second = edited(&mut a, log(1), 1, &submit(2));
    let other = edited(&mut b, log(2), 0, &submit(3));
    let stop = edited(&mut b, log(2), 1, &Edit::Remove);
    assert_eq!(a.attempt_edit(&log(1), &FIRST, &submit(2), None), Ok(None), "nothing to change");

    a.offer(JOB, offer(log(2), 0, other));
    a.offer(JOB, offer(log(2), 1, stop));
    // Out of order: the second waits for the first.
    assert_eq!(b.offer(JOB, offer(log(1), 1, second)), []);
    let both = [Outcome::Applied(log(1)), Outcome::Applied(log(1))];
    assert_eq!(b.offer(JOB, offer(log(1), 0, first)), both);
    assert_eq!(a.intent(&JOB), b.intent(&JOB));
    let intent = a.intent(&JOB).expect("known");
    assert_eq!(intent.generations.len(), 3);
    assert!(intent.stopped && intent.removed);
    assert_eq!(intent.submitted, WallTime(101), "the earlier of the two");
}

#[test]
fn a_change_that_no_edit_makes_is_refused() {
    let base = genesis(&FIRST).expect("genesis");
    let document = Automerge::load(&base.bytes).expect("loads");
    let object = |name: &str| document.get(ROOT, name).expect("reads").expect("there").1;
    let (flags, generations) = (object("flags"), object("generations"));
    let fits = custom(|t| t.put(&flags, "stopped", true).expect("put"));
    let judged = judge(&FIRST, &base, &log(1), &fits);
    assert!(matches!(judged, Verdict::Accepted(_)), "{judged:?}");

    let hostile = [
        custom(|t| t.put(&flags, "stopped", false).expect("put")),
        custom(|t| t.put(&generations, "1-x", true).expect("put")),
        custom(|t| t.put(ROOT, "flags", true).expect("put")),
        custom(|t| t.delete(ROOT, "generations").expect("delete")),
        custom(|t| {
            t.put_object(&flags, "more", ObjType::Map).expect("put");
        }),
    ];
    for change in hostile {
        assert!(refusal(&change).contains("no edit"));
    }
    let theirs = judge(&FIRST, &base, &log(2), &fits);
    assert!(matches!(theirs, Verdict::Refused(reason) if reason.contains("name")));
    let elsewhere = Chapter { job: JobId::new([8; 16]), number: 0 };
    let wrong = genesis(&elsewhere).expect("genesis");
    let judged = judge(&elsewhere, &wrong, &log(1), &fits);
    assert!(matches!(judged, Verdict::Refused(_)), "{judged:?}");
}

#[test]
fn malformed_bytes_are_refused_and_never_panic_out() {
    let base = genesis(&FIRST).expect("genesis");
    let document = Automerge::load(&base.bytes).expect("loads");
    let flags = document.get(ROOT, "flags").expect("reads").expect("there").1;
    let good = custom(|t| t.put(&flags, "stopped", true).expect("put"));
    refusal(b"");
    refusal(&vec![0; CHANGE_BYTES_MAX + 1]);
    refusal(&[good.as_slice(), good.as_slice()].concat());
    for kind in [0, 2, 3, 9] {
        let mut other = good.clone();
        other[8] = kind;
        assert!(refusal(&other).contains("uncompressed"));
    }
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    for at in 0..good.len() {
        for value in [0, 1, 0x7f, 0x80, 0xff, good[at].wrapping_add(1)] {
            let mut bytes = good.clone();
            bytes[at] = value;
            // The checksum is right, so that the parser behind it is reached.
            let sum = ContentHash::of(&bytes[8..]);
            bytes[4..8].copy_from_slice(&sum.as_bytes()[..4]);
            if let Verdict::Accepted(after) = judge(&FIRST, &base, &log(1), &bytes) {
                Automerge::load(&after.bytes).expect("what is accepted loads");
            }
        }
    }
    std::panic::set_hook(hook);
    let judged = judge(&FIRST, &base, &log(1), &good);
    assert!(matches!(judged, Verdict::Accepted(_)));
}

#[test]
fn who_took_what_two_were_asked_for_apart_is_named_the_same_everywhere() {
    let (mut a, mut b) = (Documents::default(), Documents::default());
    let of_a = edited(&mut a, log(1), 0, &submit(1));
    let of_b = edited(&mut b, log(2), 0, &submit(1));
    a.offer(JOB, offer(log(2), 0, of_b));
    b.offer(JOB, offer(log(1), 0, of_a));
    let taker = |it: &Documents| it.intent(&JOB).map(|intent| intent.authors.clone());
    assert_eq!(taker(&a), taker(&b));
    assert!(taker(&a).is_some_and(|all| all.values().eq([&log(1).node])));
}

#[test]
fn a_job_that_is_changed_for_ever_stays_small_and_can_be_stopped() {
    let (mut a, mut b) = (Documents::default(), Documents::default());
    let mut changes = Vec::new();
    for counter in 1..=5 * CHAPTER_GENERATIONS {
        changes
            .push((submit(counter).chapter(), edited(&mut a, log(1), counter, &submit(counter))));
    }
    let bytes = |it: &Documents| it.bytes(&JOB);
    assert!(bytes(&a) < 4 * 300 * CHAPTER_GENERATIONS as usize, "{}", bytes(&a));
    let kept = a.intent(&JOB).expect("known").generations.clone();
    let counters: Vec<_> = kept.iter().map(|generation| generation.counter).collect();
    assert_eq!((counters[0], counters[1]), (1, 4 * CHAPTER_GENERATIONS));
    assert_eq!(counters.last(), Some(&(5 * CHAPTER_GENERATIONS)));
    assert_eq!(a.attempt_edit(&log(1), &chapter(1), &submit(CHAPTER_GENERATIONS), None), Ok(None));

    // Whoever hears of the last change first has no use for those in between, whether they are
    // there or not.
    let offered = |number: usize| {
        let (chapter, change) = changes[number].clone();
        Offer { chapter, ..offer(log(1), number as u64, change) }
    };
    for number in (0..changes.len()).rev() {
        b.offer(JOB, offered(number));
    }
    assert_eq!(a.intent(&JOB), b.intent(&JOB));
    assert!(!b.has_waiting(&log(1).node));
    let mut c = Documents::gathering();
    (0..changes.len()).for_each(|number| drop(c.offer(JOB, offered(number))));
    assert_eq!(c.settle(), []);
    assert_eq!(a.intent(&JOB), c.intent(&JOB));

    // One who knows nothing of all that stops it.
    let mut d = Documents::default();
    let stop = edited(&mut d, log(2), 0, &Edit::Stop);
    assert_eq!(a.offer(JOB, offer(log(2), 0, stop)), [Outcome::Applied(log(2))]);
    assert!(a.intent(&JOB).is_some_and(|intent| intent.stopped));
}

/// Changes by `log(1)` as a later version might make them, of so many operations each.
fn later_words(sizes: &[u64]) -> Vec<Offer> {
    let mut document =
        genesis(&FIRST).expect("genesis").open().expect("loads").with_actor(actor_of(&log(1)));
    let info = document.get(ROOT, "info").expect("reads").expect("there").1;
    let change = |(number, size): (u64, &u64)| {
        let mut transaction = document.transaction();
        (0..*size).for_each(|it| transaction.put(&info, "later", it).expect("put"));
        transaction.commit_with(CommitOptions::default().with_time(0));
        let change = document.get_last_local_change().expect("a change");
        offer(log(1), number, change.raw_bytes().to_vec())
    };
    (0..).zip(sizes).map(change).collect()
}

#[test]
fn what_later_versions_write_is_kept_up_to_a_bound_at_which_the_job_can_still_be_ended() {
    let mut documents = Documents::default();
    for one in later_words(&[256; 5]) {
        let (number, outcomes) = (one.number, documents.offer(JOB, one));
        assert_eq!(outcomes == [Outcome::Applied(log(1))], number < 4, "{outcomes:?}");
    }
    assert!(documents.attempt_edit(&log(1), &FIRST, &submit(1), None).is_err());
    edited(&mut documents, log(1), 5, &Edit::Stop);
    let removed = documents.attempt_edit(&log(1), &FIRST, &Edit::Remove, None).expect("edits");
    let kept = removed.expect("changes").1.open().expect("loads");
    let info = kept.get(ROOT, "info").expect("reads").expect("there").1;
    assert!(kept.get(&info, "later").expect("reads").is_some());
}

#[test]
fn who_fills_a_document_has_no_honest_change_refused_whichever_comes_first() {
    let honest = |writer, edit| {
        offer(log(writer), 0, edited(&mut Documents::default(), log(writer), 0, &edit))
    };
    let all = || vec![honest(2, submit(1)), honest(3, Edit::Stop), honest(4, Edit::Stop)];
    let filling = || later_words(&[OPERATIONS_MAX as u64; 4]);
    let take = |first: Vec<Offer>, then: Vec<Offer>| {
        let mut documents = Documents::default();
        let outcomes = first.into_iter().chain(then).flat_map(|it| documents.offer(JOB, it));
        let refused: Vec<_> = outcomes.filter(|it| matches!(it, Outcome::Refused(..))).collect();
        assert!(matches!(refused[..], [Outcome::Refused(by, 1, _)] if by == log(1)), "{refused:?}");
        documents.intent(&JOB).cloned()
    };
    assert_eq!(take(all(), filling()), take(filling(), all()));
}
