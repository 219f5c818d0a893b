//! One of a job's documents at rest: verified bytes beside what they say.
//!
//! A job's first document, its first chapter, says whether it was stopped. Later ones hold
//! nothing but generations, [`gossip_core::slot::CHAPTER_GENERATIONS`] each, so that none of
//! them grows with every change for ever; `documents` says which are kept.
//!
//! Every document starts with the same genesis change, recomputed from the
//! job's id and its own number, that creates all containers; no later change may create, delete
//! or overwrite one. So documents that were made apart merge instead of
//! hiding one side, and what a document says only ever grows.
//!
//!     root ─┬─ flags        stopped, removed: true
//!           ├─ generations  "counter-spec": true
//!           ├─ info         submitted: milliseconds; "counter-spec over counter-spec": true
//!           └─ scales       left to later versions
//!
//! An actor names one log of one node: nobody can edit in another's name, and
//! no number of an actor is ever used twice, because no log is.

pub(crate) mod first;
pub(crate) mod packed;

use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock};

use automerge::legacy::{Key, ObjectId, Op, OpId, OpType, SortedVec};
use automerge::transaction::{CommitOptions, Transactable as _};
use automerge::{
    ActorId, Automerge, AutomergeError, Change, ChangeHash, ExpandedChange, ObjId, ObjType, ROOT,
    ReadDoc as _, ScalarValue, Value,
};
use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::log::LogId;
use gossip_core::moment::WallTime;
use gossip_core::slot::{COUNTER_MAX, Generation};

/// One of a job's documents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Chapter {
    pub(crate) job: JobId,
    pub(crate) number: u64,
}

/// The containers, in the order in which genesis creates them.
pub(crate) const CONTAINERS: [&str; 4] = ["flags", "generations", "info", "scales"];

const ACTOR_BYTES: usize = 16;

/// Every change begins with four bytes of the library's and the first ones of its hash, which is
/// of all behind them.
const CHECKSUM: std::ops::Range<usize> = 4..HEAD_BYTES;
pub(crate) const HEAD_BYTES: usize = 8;

/// Digits of the greatest counter there is.
const COUNTER_DIGITS: usize = 20;

/// Between a generation and one that its author had seen, in a key of `info`.
const OVER: &str = " over ";

/// The key of `info` by which a node seconds all that it has seen.
const SECONDED: &str = "seconded";

/// A node that wrote so many operations into a document seconds no more: its share is for edits.
const SECONDS_BELOW: usize = 256;

/// Why a document cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DocumentError {
    #[error(transparent)]
    Automerge(#[from] AutomergeError),
    #[error("the document's {0} is not what it should be")]
    Schema(String),
}

/// So many changes are read faster as one document.
const SINCE_MAX: u32 = 32;

/// A document that was proven to load, with what it says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resting {
    /// As the library reads it: the document, or its genesis, and the changes since.
    pub(crate) bytes: Vec<u8>,
    /// How many those are.
    since: u32,
    /// The number of the last operation.
    operations: u64,
    written: Vec<Writer>,
    pub(crate) heads: Vec<ChangeHash>,
    /// Shared with the state, because that of an object stays after its deletion.
    pub(crate) intent: Arc<JobIntent>,
}

/// What one log wrote into a document.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Writer {
    log: LogId,
    /// How many changes, and the last of them.
    last: (u64, ChangeHash),
    share: Share,
}

/// The size of changes as they came: the same on every node that has the same ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) bytes: usize,
    pub(crate) operations: usize,
}

impl Share {
    fn and(self, more: Self) -> Self {
        Self { bytes: self.bytes + more.bytes, operations: self.operations + more.operations }
    }
}

impl Resting {
    pub(crate) fn intent_mut(&mut self) -> &mut JobIntent {
        Arc::make_mut(&mut self.intent)
    }

    pub(crate) fn open(&self) -> Result<Automerge, DocumentError> {
        Ok(Automerge::load(&self.bytes)?)
    }

    /// Its bytes with `changes` behind them, which are read as one document again.
    pub(crate) fn followed_by<'a>(&self, changes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let mut parts = vec![self.bytes.as_slice()];
        changes.for_each(|change| parts.push(change));
        // The result is stored, so it gets no spare capacity.
        parts.concat()
    }

    /// What is kept of `document`, which loads from `bytes`: this one and `count` changes.
    pub(crate) fn grown(
        &self,
        document: &Automerge,
        bytes: Vec<u8>,
        count: usize,
    ) -> Result<Self, DocumentError> {
        let since = self.since.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
        let (operations, written) = (self.operations, self.written.clone());
        let (heads, intent) = (heads(document), read(document)?.into());
        let after = Self { bytes, since, operations, written, heads, intent };
        if since <= SINCE_MAX {
            return Ok(after);
        }
        let whole = Self { bytes: document.save(), since: 0, ..after.clone() };
        Ok(if whole.survives() { whole } else { after })
    }

    /// Counts a change by the writer of `log` that it has now.
    pub(crate) fn count(&mut self, log: &LogId, change: &Change) {
        self.operations = self.operations.max(change.max_op());
        let last = (change.seq(), change.hash());
        let share = Share { bytes: change.raw_bytes().len(), operations: change.len() };
        match self.written.iter_mut().find(|writer| writer.log == *log) {
            Some(writer) => {
                (writer.last, writer.share) = (writer.last.max(last), writer.share.and(share));
            }
            None => {
                // As a rule there is one.
                self.written.reserve_exact(1);
                self.written.push(Writer { log: *log, last, share });
            }
        }
    }

    /// What a node wrote into it, in all its logs.
    pub(crate) fn share_of(&self, node: &NodeId) -> Share {
        let its = self.written.iter().filter(|writer| writer.log.node == *node);
        its.map(|writer| writer.share).fold(Share::default(), Share::and)
    }

    /// The same with `change`, which [`edit`] made of it. That is no byte of a peer's: nothing
    /// has to be proven of it, and what it says is known.
    pub(crate) fn edited(
        &self,
        log: &LogId,
        change: &Change,
        edit: &Edit,
    ) -> Result<Self, DocumentError> {
        let bytes = self.followed_by(std::iter::once(change.raw_bytes()));
        let mut after = if self.since < SINCE_MAX {
            let mut intent = Arc::clone(&self.intent);
            Arc::make_mut(&mut intent).apply(edit);
            let (heads, written) = (vec![change.hash()], self.written.clone());
            Self { bytes, since: self.since + 1, heads, intent, written, ..*self }
        } else {
            let mut after = self.grown(&Automerge::load(&bytes)?, bytes, 1)?;
            after.intent_mut().authors.clone_from(&self.intent.authors);
            after
        };
        after.count(log, change);
        Ok(after)
    }

    /// Whether its bytes load, and say what it says.
    pub(crate) fn survives(&self) -> bool {
        let says_so =
            |loaded: &Automerge| read(loaded).is_ok_and(|intent| intent.says(&self.intent));
        self.open().is_ok_and(|loaded| heads(&loaded) == self.heads && says_so(&loaded))
    }
}

fn heads(document: &Automerge) -> Vec<ChangeHash> {
    let mut heads = document.get_heads();
    heads.sort_unstable();
    heads
}

fn actor(parts: &[&[u8]]) -> ActorId {
    let hash = ContentHash::of(&parts.concat());
    ActorId::from(&hash.as_bytes()[..ACTOR_BYTES])
}

/// In whose name the writer of `log` edits.
pub(crate) fn actor_of(log: &LogId) -> ActorId {
    let (start, nonce) = (log.start.to_be_bytes(), log.nonce.to_be_bytes());
    actor(&[b"starling actor 1\0", log.node.as_bytes(), &start, &nonce])
}

/// Whose change creates the containers of `chapter`.
pub(crate) fn genesis_actor(chapter: &Chapter) -> ActorId {
    let number = chapter.number.to_be_bytes();
    // The first one is named by its job alone.
    let number: &[u8] = if chapter.number == 0 { &[] } else { &number };
    actor(&[b"starling genesis 1\0", chapter.job.as_bytes(), number])
}

/// The document of a job of which nothing is known. Its bytes differ from those of any other job
/// in the name of the actor alone, which is much faster than to make all of it anew.
pub(crate) fn genesis(chapter: &Chapter) -> Result<Resting, DocumentError> {
    // One of them, and where the actor's name is in it.
    static FIRST: OnceLock<Option<(Vec<u8>, usize)>> = OnceLock::new();
    let first = || {
        let nobody = Chapter { job: JobId::new([0; JobId::LENGTH]), number: 0 };
        let (bytes, actor) = (make(&nobody).ok()?.save_after(&[]), genesis_actor(&nobody));
        let at = bytes.windows(ACTOR_BYTES).position(|window| window == actor.to_bytes())?;
        Some((bytes, at))
    };
    let Some((mut bytes, at)) = FIRST.get_or_init(first).clone() else {
        return Err(DocumentError::Schema("genesis".to_owned()));
    };
    bytes[at..at + ACTOR_BYTES].copy_from_slice(genesis_actor(chapter).to_bytes());
    let (heads, intent) = (vec![seal(&mut bytes)], Arc::default());
    let operations = CONTAINERS.len() as u64;
    Ok(Resting { bytes, since: 0, operations, written: Vec::new(), heads, intent })
}

/// Gives a change the checksum of what it says now; its hash.
fn seal(change: &mut [u8]) -> ChangeHash {
    let hash = *ContentHash::of(&change[HEAD_BYTES..]).as_bytes();
    change[CHECKSUM].copy_from_slice(&hash[..CHECKSUM.len()]);
    ChangeHash(hash)
}

/// A fresh document, made step by step.
fn make(chapter: &Chapter) -> Result<Automerge, DocumentError> {
    let mut document = Automerge::new().with_actor(genesis_actor(chapter));
    let mut transaction = document.transaction();
    for container in CONTAINERS {
        transaction.put_object(ROOT, container, ObjType::Map)?;
    }
    transaction.commit_with(CommitOptions::default().with_time(0));
    Ok(document)
}

/// The change that `edit` makes of `chapter` in the name of `log`; `None` if that has said so
/// already. Written as the library would, which takes thirty times as long to open the document.
///
/// What only others have said is seconded, by a change that builds on theirs: whoever confirms
/// this log then has theirs, too.
pub(crate) fn edit(
    chapter: &Chapter,
    before: &Resting,
    log: &LogId,
    edit: &Edit,
) -> Option<Change> {
    let (intent, genesis) = (&before.intent, genesis_actor(chapter));
    let mut operations = Vec::new();
    let operation = |container: &str, key: &str, value: ScalarValue| {
        // Genesis made the containers with its operations 1, 2, 3 and so on.
        let at = CONTAINERS.iter().position(|it| *it == container).map_or(0, |at| at as u64 + 1);
        Op {
            action: OpType::Put(value),
            obj: ObjectId::Id(OpId(at, genesis.clone())),
            key: Key::Map(key.into()),
            pred: SortedVec::new(),
            insert: false,
        }
    };
    let mut put =
        |container: &str, key: &str, value| operations.push(operation(container, key, value));
    match edit {
        Edit::Submit { generation, over, at } => {
            if !intent.generations.contains(generation) {
                put("generations", &key(generation), true.into());
            }
            for earlier in over.iter().filter(|it| !intent.seen.contains(&(*generation, **it))) {
                put("info", &[key(generation), key(earlier)].join(OVER), true.into());
            }
            if intent.submitted == WallTime::default() {
                put("info", "submitted", ScalarValue::Uint(at.0));
            }
        }
        Edit::Stop | Edit::Remove => {
            if !intent.stopped {
                put("flags", "stopped", true.into());
            }
            if *edit == Edit::Remove && !intent.removed {
                put("flags", "removed", true.into());
            }
        }
    }
    let last = before.written.iter().find(|writer| writer.log == *log).map(|writer| writer.last);
    let is_its_word = last.is_some_and(|(_, hash)| before.heads == [hash]);
    let may_second = chapter.number == 0 && before.share_of(&log.node).operations < SECONDS_BELOW;
    if operations.is_empty() && !is_its_word && may_second {
        operations.push(operation("info", SECONDED, true.into()));
    }
    // Every change builds on its writer's last one, too.
    let mut deps: Vec<_> = before.heads.iter().copied().chain(last.map(|(_, hash)| hash)).collect();
    deps.sort_unstable();
    deps.dedup();
    let start_op = NonZeroU64::new(before.operations.saturating_add(1))?;
    (!operations.is_empty()).then(|| {
        Change::from(ExpandedChange {
            operations,
            actor_id: actor_of(log),
            hash: None,
            seq: last.map_or(0, |(count, _)| count) + 1,
            start_op,
            time: 0,
            message: None,
            deps,
            extra_bytes: Vec::new(),
            author: None,
        })
    })
}

/// A generation as a key that sorts.
fn key(generation: &Generation) -> String {
    format!("{:0COUNTER_DIGITS$}-{}", generation.counter, generation.spec)
}

/// Reads a key back; one printed form only.
pub(crate) fn parse_key(text: &str) -> Option<Generation> {
    let (counter, spec) = text.split_once('-')?;
    let generation = Generation { counter: counter.parse().ok()?, spec: spec.parse().ok()? };
    (generation.counter <= COUNTER_MAX && key(&generation) == text).then_some(generation)
}

/// Whether a change may set `key` of `container` to `value`: what this version
/// knows only grows, and what it does not know is left alone.
pub(crate) fn may_set(container: &str, key: &str, value: &ScalarValue) -> bool {
    match (container, key) {
        ("flags", "stopped" | "removed") => *value == ScalarValue::Boolean(true),
        ("flags", _) => matches!(value, ScalarValue::Boolean(_)),
        ("generations", _) => *value == ScalarValue::Boolean(true) && parse_key(key).is_some(),
        ("info", "submitted") => matches!(value, ScalarValue::Uint(_)),
        ("info" | "scales", _) => true,
        _ => false,
    }
}

fn containers(document: &Automerge) -> Result<[ObjId; 4], DocumentError> {
    let mut found = [const { ObjId::Root }; 4];
    for (name, slot) in CONTAINERS.iter().zip(&mut found) {
        match document.get_all(ROOT, *name)?.as_slice() {
            [(Value::Object(ObjType::Map), id)] => *slot = id.clone(),
            _ => return Err(DocumentError::Schema((*name).to_owned())),
        }
    }
    Ok(found)
}

/// All values that concurrent edits gave `key`.
fn values(
    document: &Automerge,
    map: &ObjId,
    key: &str,
) -> Result<Vec<ScalarValue>, AutomergeError> {
    let all = document.get_all(map, key)?;
    Ok(all.into_iter().filter_map(|(value, _)| value.as_scalar().cloned()).collect())
}

fn uints(values: Vec<ScalarValue>) -> impl Iterator<Item = u64> {
    values.into_iter().filter_map(|value| match value {
        ScalarValue::Uint(number) => Some(number),
        _ => None,
    })
}

fn read(document: &Automerge) -> Result<JobIntent, DocumentError> {
    let [flags, generations, info, _] = containers(document)?;
    let flag = |name| -> Result<bool, DocumentError> {
        Ok(values(document, &flags, name)?.contains(&ScalarValue::Boolean(true)))
    };
    let mut intent = JobIntent::default();
    for key in document.keys(&generations) {
        let generation = parse_key(&key);
        intent.generations.insert(generation.ok_or_else(|| DocumentError::Schema(key))?);
    }
    let pair = |key: String| {
        let (later, earlier) = key.split_once(OVER)?;
        parse_key(later).zip(parse_key(earlier))
    };
    intent.seen.extend(document.keys(&info).filter_map(pair));
    intent.removed = flag("removed")?;
    intent.stopped = flag("stopped")? || intent.removed;
    // Submitted twice, apart: the earlier counts, and on every node the same.
    let submitted = uints(values(document, &info, "submitted")?).min();
    intent.submitted = WallTime(submitted.unwrap_or_default());
    intent.forget();
    Ok(intent)
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: Chapter = Chapter { job: JobId::new([7; JobId::LENGTH]), number: 0 };

    /// What the library makes of the same edit.
    fn by_the_library(
        before: &Resting,
        actor: &ActorId,
        puts: &[(&str, &str, ScalarValue)],
    ) -> Vec<u8> {
        let mut document = before.open().expect("loads").with_actor(actor.clone());
        let containers = containers(&document).expect("there");
        let mut transaction = document.transaction();
        for (container, key, value) in puts {
            let at = CONTAINERS.iter().position(|it| it == container).expect("one of them");
            transaction.put(&containers[at], *key, value.clone()).expect("put");
        }
        transaction.commit_with(CommitOptions::default().with_time(0));
        document.get_last_local_change().expect("a change").raw_bytes().to_vec()
    }

    #[test]
    fn an_edit_is_what_the_library_would_make_and_says_what_it_would_read() {
        let generation =
            |counter: u64| Generation { counter, spec: ContentHash::of(&counter.to_be_bytes()) };
        let at = WallTime(5);
        let submit = |counter: u64| {
            let over = (1..counter).map(generation).next_back().into_iter().collect();
            Edit::Submit { generation: generation(counter), over, at }
        };
        let submitted = ("info", "submitted", ScalarValue::Uint(5));
        let keys = [1, 2].map(|counter| key(&generation(counter)));
        let asked = |at: usize| ("generations", keys[at].as_str(), ScalarValue::Boolean(true));
        let flag = |name| ("flags", name, ScalarValue::Boolean(true));
        let over = format!("{}{OVER}{}", keys[1], keys[0]);
        let seconded = ("info", SECONDED, ScalarValue::Boolean(true));
        let steps = [
            (submit(1), vec![asked(0), submitted]),
            (submit(1), vec![]),
            (submit(1), vec![seconded]),
            (submit(1), vec![]),
            (submit(2), vec![asked(1), ("info", &over, ScalarValue::Boolean(true))]),
            (Edit::Stop, vec![flag("stopped")]),
            (Edit::Remove, vec![flag("removed")]),
            (Edit::Stop, vec![]),
        ];
        let mut resting = genesis(&JOB).expect("made");
        for (number, (made, puts)) in steps.into_iter().enumerate() {
            // Two write in turns of two.
            let start = number as u64 / 2 % 2;
            let log = LogId { node: NodeId::new([1; 32]), start, nonce: 1 };
            let actor = actor_of(&log);
            let Some(change) = edit(&JOB, &resting, &log, &made) else {
                assert!(puts.is_empty(), "{made:?}");
                continue;
            };
            assert_eq!(change.raw_bytes(), by_the_library(&resting, &actor, &puts), "{made:?}");
            resting = resting.edited(&log, &change, &made).expect("kept");
            assert!(resting.survives(), "{made:?}");
        }
        for counter in 3..100 {
            let made = submit(counter);
            let log = LogId { node: NodeId::new([2; 32]), start: 1, nonce: 1 };
            let change = edit(&JOB, &resting, &log, &made);
            resting = resting.edited(&log, &change.expect("news"), &made).expect("kept");
            assert!(resting.survives() && resting.since <= SINCE_MAX, "{counter}");
        }
    }

    #[test]
    fn a_genesis_is_what_the_library_would_make() {
        for byte in [0, 1, 0xff] {
            let job = JobId::new([byte; JobId::LENGTH]);
            let chapter = Chapter { job, number: u64::from(byte % 3) };
            let (ours, theirs) = (genesis(&chapter).expect("made"), make(&chapter).expect("made"));
            assert_eq!(
                (ours.bytes.clone(), ours.heads.clone()),
                (theirs.save_after(&[]), theirs.get_heads())
            );
            assert!(ours.survives());
        }
    }
}
