//! The journal on a real disk: what is refused stays as it was.

use super::*;

const CLUSTER: ClusterId = ClusterId::new([1; 32]);

fn node(n: u8) -> NodeId {
    Key::from_seed([n; 32]).id()
}

fn file(data: &Path) -> Vec<u8> {
    fs::read(data.join(FILE)).expect("journal")
}

/// A journal with one batch, closed again.
fn made(data: &Path) -> Batch {
    let key = Key::from_seed([1; 32]);
    let log = LogId { node: key.id(), start: 1, nonce: 2 };
    let batch = Batch::sign(&key, &ClusterId::new([1; 32]), log, 0, vec![vec![7; 5000]]);
    let (mut journal, contents) = Journal::open(data, node(1)).expect("opens");
    assert!(contents.batches.is_empty() && contents.membership.is_none());
    let rejected = vec![(log, 0, "bad".to_owned())];
    let writes =
        Writes { batches: vec![batch.clone()], rejected, start: Some(9), ..Writes::default() };
    journal.commit(&writes).expect("commits");
    batch
}

#[test]
fn what_was_committed_is_there_again_and_only_one_may_open_it() {
    let dir = tempfile::tempdir().expect("tempdir");
    let batch = made(dir.path());
    let (mut journal, contents) = Journal::open(dir.path(), node(1)).expect("opens");
    assert_eq!(contents.batches, std::slice::from_ref(&batch));
    assert_eq!(contents.start, 9);
    assert!(contents.rejected.contains_key(&(batch.log, 0)));
    assert_eq!(journal.read(&batch.log, 0, 1).expect("reads"), std::slice::from_ref(&batch));
    assert_eq!(journal.read(&batch.log, 1, 1).expect("reads"), []);
    let second = Journal::open(dir.path(), node(1));
    assert!(matches!(second, Err(JournalError::InUse { .. })));
    drop(journal);
    let other = Journal::open(dir.path(), node(2));
    assert!(matches!(other, Err(JournalError::OtherNode { .. })));
}

#[test]
fn a_damaged_journal_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().expect("tempdir");
    made(dir.path());
    let good = file(dir.path());
    let mut broken: Vec<Vec<u8>> = vec![vec![], b"hello".to_vec(), vec![0; 8192]];
    broken.push(good[..good.len() / 2].to_vec());
    // A bit in the batch itself, and whole pages of nonsense.
    let at = good.windows(64).position(|w| w.iter().all(|b| *b == 7)).expect("the record");
    let mut flipped = good.clone();
    flipped[at] ^= 1;
    broken.push(flipped);
    let mut nonsense = good.clone();
    nonsense[4096..20_000].fill(0xa5);
    broken.push(nonsense);
    for (case, bytes) in broken.into_iter().enumerate() {
        fs::write(dir.path().join(FILE), &bytes).expect("write");
        let opened = Journal::open(dir.path(), node(1));
        assert!(matches!(opened, Err(JournalError::Corrupt { .. })), "{case}: {opened:?}");
        assert!(file(dir.path()) == bytes, "{case} was changed");
    }
}

#[test]
fn a_newer_journal_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().expect("tempdir");
    made(dir.path());
    {
        let store = Database::open(dir.path().join(FILE)).expect("opens");
        let transaction = store.begin_write().expect("begins");
        let newer = 3_u32.to_be_bytes();
        let mut meta = transaction.open_table(META).expect("table");
        meta.insert("format", newer.as_slice()).expect("inserts");
        drop(meta);
        transaction.commit().expect("commits");
    }
    let before = file(dir.path());
    let opened = Journal::open(dir.path(), node(1));
    assert!(matches!(opened, Err(JournalError::Newer { format: 3, .. })), "{opened:?}");
    assert!(file(dir.path()) == before);
}

/// Commits so many batches of one to three pages, one by one.
fn written(journal: &mut Journal, count: u64) -> Vec<Batch> {
    let key = Key::from_seed([1; 32]);
    let log = LogId { node: key.id(), start: 1, nonce: 2 };
    journal.set_start(1).expect("commits");
    let commit = |first: u64| {
        let record = vec![7; 100 + 4096 * usize::try_from(first % 3).expect("small")];
        let batches = vec![Batch::unsigned(log, first, vec![record])];
        let mut writes = Writes { batches, ..Writes::default() };
        let is_ahead = journal.commit_ahead(&writes).expect("commits");
        journal.sign(&mut writes.batches, &key, &CLUSTER).expect("signs");
        if !is_ahead {
            journal.commit(&writes).expect("commits");
        }
        assert_eq!(writes.batches[0].verify(&CLUSTER), Ok(()));
        writes.batches.remove(0)
    };
    (0..count).map(commit).collect()
}

/// What a start finds after a power cut that did this to the tail.
fn after_a_cut(data: &Path, harm: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<Batch>, JournalError> {
    let copy = tempfile::tempdir().expect("tempdir");
    let mut bytes = fs::read(data.join(tail::FILE)).expect("a tail");
    harm(&mut bytes);
    fs::write(copy.path().join(tail::FILE), bytes).expect("written");
    fs::write(copy.path().join(FILE), file(data)).expect("written");
    let (mut journal, _) = Journal::open(copy.path(), node(1))?;
    journal.sign_tail(&Key::from_seed([1; 32]), &CLUSTER)?;
    journal.set_start(2)?;
    drop(journal);
    Ok(Journal::open(copy.path(), node(1))?.1.batches)
}

#[test]
fn store_and_tail_are_read_as_one_in_every_lap() {
    for count in [1, 64, 65, 66, 150] {
        let dir = tempfile::tempdir().expect("tempdir");
        let (mut journal, _) = Journal::open(dir.path(), node(1)).expect("opens");
        let all = written(&mut journal, count);
        assert!(after_a_cut(dir.path(), |_| ()).expect("sound") == all, "{count}");
        assert!(journal.read(&all[0].log, 0, usize::MAX).expect("reads") == all, "{count}");
        assert!(journal.read(&all[0].log, 0, 1000).expect("reads") == all[..1], "{count}");
        drop(journal);
        assert!(after_a_cut(dir.path(), Vec::clear).expect("needs no tail") == all, "{count}");
    }
}

#[test]
fn a_torn_last_page_loses_the_commit_that_it_was_of_and_any_other_is_damage() {
    let dir = tempfile::tempdir().expect("tempdir");
    let (mut journal, _) = Journal::open(dir.path(), node(1)).expect("opens");
    let all = written(&mut journal, 3);
    for page in 0..7 {
        let found = after_a_cut(dir.path(), |bytes| bytes[page * 4096..][..512].fill(0xa5));
        match page {
            0..3 => assert!(matches!(found, Err(JournalError::Corrupt { .. })), "{page}"),
            3..6 => assert!(found.expect("sound") == all[..2], "{page}"),
            _ => assert!(found.expect("sound") == all),
        }
    }
    assert!(matches!(after_a_cut(dir.path(), Vec::clear), Err(JournalError::Corrupt { .. })));
}
