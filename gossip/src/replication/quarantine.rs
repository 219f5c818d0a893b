//! What a peer's change must survive before a document sees it.
//!
//!     bytes ─▶ bounds, chunk kind ─▶ actor, deps, operations ─▶ behind the document's own:
//!     load all of it, read ─▶ these very bytes are kept, and swapped in
//!
//! Automerge panics on some malformed input, and a document that went through
//! a caught panic may save bytes that never load again. So nothing is ever applied
//! to a document that is kept: a change is put behind its bytes, all of them are
//! loaded anew, and only bytes that were loaded are kept. A verdict depends on the
//! change and what it builds on, never on what else has arrived: all nodes agree on it.

use std::iter;
use std::panic::{AssertUnwindSafe, catch_unwind};

use automerge::legacy::{Key, ObjectId, Op, OpType};
use automerge::{ActorId, Automerge, AutomergeError, Change, ReadDoc as _};
use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::slot::Generation;

use crate::replication::document::{self, CONTAINERS, Chapter, HEAD_BYTES, Resting, Share};

/// The largest change: user edits are a few hundred bytes.
pub(crate) const CHANGE_BYTES_MAX: usize = 64 * 1024;

/// The most operations of one change.
const OPERATIONS_MAX: usize = 1024;

/// The most changes that one builds on directly.
const DEPS_MAX: usize = 256;

/// The most that one node writes into one document: eight times all of a chapter's edits. It bounds
/// the time that a verdict takes, as no clock may: all nodes have to come to the same one. Nor may
/// a bound of the whole document, which would refuse whichever change came last.
const SHARE: Share = Share { bytes: 256 * 1024, operations: 1024 };

/// The same with the room that is kept for ending the job.
const SHARE_TO_END: Share =
    Share { bytes: SHARE.bytes + 32 * 1024, operations: SHARE.operations + 4 };

const MAGIC: [u8; 4] = [0x85, 0x6f, 0x4a, 0x83];
const CHUNK_UNCOMPRESSED_CHANGE: u8 = 1;

/// What becomes of a change.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// The document with it.
    Accepted(Resting),
    /// It was applied before.
    Known,
    /// It builds on changes that are not here yet.
    Waits,
    /// Never.
    Refused(String),
}

/// Tries `bytes`, by the writer of `log`, on a copy of that document.
pub(crate) fn judge(chapter: &Chapter, resting: &Resting, log: &LogId, bytes: &[u8]) -> Verdict {
    if let Err(reason) = check_chunk(bytes) {
        return Verdict::Refused(reason.to_owned());
    }
    // What was half done when it panicked is dropped whole, so nothing is seen unwound.
    catch_unwind(AssertUnwindSafe(|| attempt(chapter, resting, log, bytes)))
        .unwrap_or_else(|_panic| Err("it breaks the document library".to_owned()))
        .unwrap_or_else(Verdict::Refused)
}

/// The document that all of its changes make, each with the log of its writer, in whatever
/// order; `None` unless all of them hold and fit, and then each has to be judged by itself. What
/// was judged before is read again so, in a fraction of the time; a job's first change alone is
/// not even loaded, if it is byte for byte what this node would write.
pub(crate) fn judge_all(chapter: &Chapter, changes: &[(LogId, &[u8])]) -> Option<Resting> {
    if let [(log, change)] = changes
        && let Some(resting) = document::first::read(chapter, log, change)
    {
        return Some(resting);
    }
    catch_unwind(AssertUnwindSafe(|| attempt_all(chapter, changes))).unwrap_or_default()
}

fn attempt_all(chapter: &Chapter, changes: &[(LogId, &[u8])]) -> Option<Resting> {
    let (mut all, mut asked_for) = (Vec::new(), Vec::new());
    for (log, bytes) in changes {
        check_chunk(bytes).ok()?;
        let (change, generations) = read(chapter, log, bytes).ok()?;
        all.push((log, change));
        asked_for.extend(generations.into_iter().map(|generation| (generation, log.node)));
    }
    let genesis = document::genesis(chapter).ok()?;
    let kept = genesis.followed_by(changes.iter().map(|(_, bytes)| *bytes));
    // It fails where one of them waits for another that is not there.
    let scratch = Automerge::load(&kept).ok()?;
    let mut after = genesis.grown(&scratch, kept, changes.len()).ok()?;
    for (log, change) in &all {
        after.count(log, change);
        check_share(&after, &log.node, change).ok()?;
    }
    asked_for.into_iter().for_each(|(generation, node)| after.intent_mut().took(generation, node));
    Some(after)
}

/// One uncompressed change and nothing after it: a compressed one could unfold without bound.
fn check_chunk(bytes: &[u8]) -> Result<(), &'static str> {
    if bytes.len() > CHANGE_BYTES_MAX {
        return Err("it is too large");
    }
    if !bytes.starts_with(&MAGIC) {
        return Err("it is no change");
    }
    let [kind, rest @ ..] = bytes.get(HEAD_BYTES..).unwrap_or_default() else {
        return Err("it is cut off");
    };
    if *kind != CHUNK_UNCOMPRESSED_CHANGE {
        return Err("it is not an uncompressed change");
    }
    let (mut length, mut shift) = (0_usize, 0);
    for (at, byte) in rest.iter().enumerate() {
        length |= usize::from(byte & 0x7f) << shift;
        shift += 7;
        if byte & 0x80 == 0 {
            let body = rest.len() - at - 1;
            return if body == length { Ok(()) } else { Err("its length is wrong") };
        }
        if shift > 28 {
            break;
        }
    }
    Err("its length is wrong")
}

fn read(chapter: &Chapter, log: &LogId, bytes: &[u8]) -> Result<(Change, Vec<Generation>), String> {
    let change = Change::from_bytes(bytes.to_vec()).map_err(|error| error.to_string())?;
    let asked_for = check_change(chapter, &document::actor_of(log), &change)?;
    Ok((change, asked_for))
}

fn attempt(
    chapter: &Chapter,
    resting: &Resting,
    log: &LogId,
    bytes: &[u8],
) -> Result<Verdict, String> {
    let (change, asked_for) = read(chapter, log, bytes)?;
    // What is kept is what was read here, byte for byte.
    let kept = resting.followed_by(iter::once(bytes));
    let scratch = match Automerge::load(&kept) {
        Err(AutomergeError::MissingDeps) => return Ok(Verdict::Waits),
        loaded => loaded.map_err(|error| error.to_string())?,
    };
    let hash = change.hash();
    // Nothing builds on what is new.
    if !scratch.get_heads().contains(&hash) || resting.heads.contains(&hash) {
        let is_there = scratch.get_change_by_hash(&hash).is_some();
        return Ok(if is_there { Verdict::Known } else { Verdict::Waits });
    }
    let mut after = resting.grown(&scratch, kept, 1).map_err(|error| error.to_string())?;
    after.count(log, &change);
    check_share(&after, &log.node, &change)?;
    after.intent_mut().authors.clone_from(&resting.intent.authors);
    asked_for.into_iter().for_each(|generation| after.intent_mut().took(generation, log.node));
    Ok(Verdict::Accepted(after))
}

/// Whether `author` stays within its share of the document that has its `change` now.
pub(crate) fn check_share(after: &Resting, author: &NodeId, change: &Change) -> Result<(), String> {
    let has = after.share_of(author);
    let fits = |most: Share| has.bytes <= most.bytes && has.operations <= most.operations;
    let ends = |operation: &Op| matches!(&operation.key, Key::Map(key) if matches!(key.as_str(), "stopped" | "removed"));
    if fits(SHARE) || (fits(SHARE_TO_END) && change.decode().operations.iter().all(ends)) {
        return Ok(());
    }
    Err("its author's share of the document would be too large".to_owned())
}

/// The generations that a change asks for, if it is one that an edit makes.
fn check_change(
    chapter: &Chapter,
    actor: &ActorId,
    change: &Change,
) -> Result<Vec<Generation>, String> {
    if change.actor_id() != actor {
        return Err("it is written in another's name".to_owned());
    }
    if change.deps().is_empty() || change.deps().len() > DEPS_MAX {
        return Err(format!("it builds on {} changes", change.deps().len()));
    }
    if change.len() > OPERATIONS_MAX {
        return Err(format!("it has {} operations", change.len()));
    }
    if change.message().is_some() || !change.extra_bytes().is_empty() || change.author().is_some() {
        return Err("it carries more than its operations".to_owned());
    }
    let genesis = document::genesis_actor(chapter);
    let expanded = change.decode();
    if !expanded.operations.iter().all(|operation| is_allowed(&genesis, operation)) {
        return Err("it does what no edit of a job does".to_owned());
    }
    // No other container has keys of that form.
    let generation = |operation: &Op| match &operation.key {
        Key::Map(key) => document::parse_key(key),
        Key::Seq(_) => None,
    };
    let asked_for: Vec<_> = expanded.operations.iter().filter_map(generation).collect();
    // Whatever else is said belongs into the first one, which is never dropped.
    let fits = |generation: &Generation| generation.chapter() == chapter.number;
    if chapter.number > 0 && (asked_for.is_empty() || !asked_for.iter().all(fits)) {
        return Err("it is in the wrong one of the job's documents".to_owned());
    }
    Ok(asked_for)
}

/// An edit puts a value into one of the containers, and does nothing else.
fn is_allowed(genesis: &ActorId, operation: &Op) -> bool {
    let (ObjectId::Id(id), Key::Map(key), OpType::Put(value)) =
        (&operation.obj, &operation.key, &operation.action)
    else {
        return false;
    };
    // Genesis created the containers as its operations 1, 2, 3 and so on.
    let at = usize::try_from(id.0).ok().and_then(|number| number.checked_sub(1));
    let container = at.and_then(|at| CONTAINERS.get(at));
    id.1 == *genesis
        && !operation.insert
        && container.is_some_and(|container| document::may_set(container, key, value))
}

#[cfg(test)]
mod tests;
