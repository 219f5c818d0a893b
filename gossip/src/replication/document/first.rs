//! The change by which a job is submitted, which most jobs have alone.
//!
//!     head │ hash of genesis │ actor │ … │ actor of genesis │ … │ generation │ … │ time │ …
//!
//! All are alike but for those five, so the library writes one and the others are copies of it:
//! a commit need not wait for the library, and a start loads no document for such a job.
//!
//! Must never: give or take one byte that the library would not have written.

use std::ops::Range;
use std::sync::OnceLock;

use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::intent::Edit;
use gossip_core::log::LogId;
use gossip_core::moment::WallTime;
use gossip_core::slot::Generation;

use super::{Chapter, Resting, Share, Writer};
use super::{actor_of, edit, genesis, genesis_actor, key, parse_key, seal};

/// Of a time the library writes so many bits to a byte, the least first (LEB128); the other one
/// says that more follow.
const BITS: usize = 7;
const MORE: u8 = 0x80;

/// Bytes of the greatest time that is written here: nine times seven bits.
const TIME_BYTES_MAX: usize = 9;

/// One for the generation, one for the time.
const OPERATIONS: usize = 2;

/// One such change, and where its five parts are.
#[derive(Debug)]
struct Pattern {
    bytes: Vec<u8>,
    places: [Range<usize>; 5],
}

impl Pattern {
    /// That for times of so many bytes.
    fn of(time_bytes: usize) -> Option<&'static Self> {
        static ALL: [OnceLock<Option<Pattern>>; TIME_BYTES_MAX] =
            [const { OnceLock::new() }; TIME_BYTES_MAX];
        ALL.get(time_bytes.checked_sub(1)?)?.get_or_init(|| Self::make(time_bytes)).as_ref()
    }

    fn make(time_bytes: usize) -> Option<Self> {
        let chapter = Chapter { job: JobId::new([0; JobId::LENGTH]), number: 0 };
        let log = LogId { node: NodeId::new([0; NodeId::LENGTH]), start: 0, nonce: 0 };
        let generation = Generation { counter: 1, spec: ContentHash::of(&[]) };
        let at = WallTime((1 << (BITS * time_bytes)) - 1);
        let (before, over) = (genesis(&chapter).ok()?, Vec::new());
        let change = edit(&chapter, &before, &log, &Edit::Submit { generation, over, at })?;
        let bytes = change.raw_bytes().to_vec();
        let place = |part: Vec<u8>| {
            let start = bytes.windows(part.len()).rposition(|window| window == part)?;
            Some(start..start + part.len())
        };
        let [a, b, c, d, e] = parts(&chapter, &before, &log, &generation, at).map(place);
        Some(Self { places: [a?, b?, c?, d?, e?], bytes })
    }
}

fn parts(
    chapter: &Chapter,
    genesis: &Resting,
    log: &LogId,
    generation: &Generation,
    WallTime(mut at): WallTime,
) -> [Vec<u8>; 5] {
    let mut time = Vec::with_capacity(TIME_BYTES_MAX);
    while at >= u64::from(MORE) {
        time.push(at.to_le_bytes()[0] | MORE);
        at >>= BITS;
    }
    time.push(at.to_le_bytes()[0]);
    [
        genesis.heads.iter().flat_map(|head| head.0).collect(),
        actor_of(log).to_bytes().to_vec(),
        genesis_actor(chapter).to_bytes().to_vec(),
        key(generation).into_bytes(),
        time,
    ]
}

/// The change that `edit` makes of a job of which nothing is known, in the name of `log`, and the
/// document with it; `None` if it is not such a one.
pub(crate) fn write(chapter: &Chapter, log: &LogId, edit: &Edit) -> Option<(Vec<u8>, Resting)> {
    let Edit::Submit { generation, over, at } = edit else { return None };
    if !over.is_empty() || chapter.number != 0 || generation.chapter() != 0 {
        return None;
    }
    let mut after = genesis(chapter).ok()?;
    let parts = parts(chapter, &after, log, generation, *at);
    let pattern = Pattern::of(parts[4].len())?;
    let mut change = pattern.bytes.clone();
    for (place, part) in pattern.places.iter().zip(&parts) {
        change.get_mut(place.clone()).filter(|it| it.len() == part.len())?.copy_from_slice(part);
    }
    let hash = seal(&mut change);
    let share = Share { bytes: change.len(), operations: OPERATIONS };
    after.bytes = after.followed_by(std::iter::once(change.as_slice()));
    (after.since, after.operations) = (1, after.operations + OPERATIONS as u64);
    (after.heads, after.written) = (vec![hash], vec![Writer { log: *log, last: (1, hash), share }]);
    after.intent_mut().apply(edit);
    after.intent_mut().took(*generation, log.node);
    Some((change, after))
}

/// The document that has `change` alone, if [`write`] makes that very one: then it is as good as
/// this node's own, and nothing has to be proven of it.
pub(crate) fn read(chapter: &Chapter, log: &LogId, change: &[u8]) -> Option<Resting> {
    let mut patterns = (1..=TIME_BYTES_MAX).filter_map(Pattern::of);
    let [.., key, time] = patterns.find(|it| it.bytes.len() == change.len())?.places.clone();
    let generation = parse_key(str::from_utf8(change.get(key)?).ok()?)?;
    let at = change.get(time)?.iter().rfold(0, |at, byte| at << BITS | u64::from(byte & !MORE));
    let edit = Edit::Submit { generation, over: Vec::new(), at: WallTime(at) };
    write(chapter, log, &edit).filter(|(own, _)| own == change).map(|(_, after)| after)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::document::HEAD_BYTES;
    use crate::replication::quarantine::{Verdict, judge};

    fn submitted(seed: u8, at: u64) -> (Chapter, LogId, Edit) {
        let generation = Generation { counter: 1, spec: ContentHash::of(&[seed]) };
        (
            Chapter { job: JobId::new([seed; JobId::LENGTH]), number: 0 },
            LogId { node: NodeId::new([seed; NodeId::LENGTH]), start: seed.into(), nonce: at },
            Edit::Submit { generation, over: Vec::new(), at: WallTime(at) },
        )
    }

    fn by_the_library(chapter: &Chapter, log: &LogId, change: &[u8]) -> Option<Resting> {
        match judge(chapter, &genesis(chapter).expect("made"), log, change) {
            Verdict::Accepted(after) => Some(after),
            _ => None,
        }
    }

    #[test]
    fn it_is_written_and_read_as_the_library_does() {
        for (seed, at) in (0..63).flat_map(|bit| [(bit, 1 << bit), (!bit, (1 << bit) - 1)]) {
            let (chapter, log, submit) = submitted(seed, at);
            let theirs = edit(&chapter, &genesis(&chapter).expect("made"), &log, &submit);
            let (change, after) = write(&chapter, &log, &submit).expect("written");
            assert_eq!(change, theirs.expect("news").raw_bytes(), "{at}");
            assert_eq!(by_the_library(&chapter, &log, &change).as_ref(), Some(&after), "{at}");
            assert_eq!(read(&chapter, &log, &change), Some(after), "{at}");
        }
        let (chapter, log, submit) = submitted(1, u64::MAX);
        assert_eq!(write(&chapter, &log, &submit), None);
    }

    #[test]
    fn nothing_is_read_that_the_quarantine_would_read_otherwise() {
        let (chapter, log, submit) = submitted(1, 1_800_000_000_000);
        let (change, _) = write(&chapter, &log, &submit).expect("written");
        assert_eq!(read(&chapter, &LogId { start: 9, ..log }, &change), None, "another's name");
        for (at, bit) in (HEAD_BYTES..change.len()).flat_map(|at| [(at, 1), (at, MORE)]) {
            let mut other = change.clone();
            other[at] ^= bit;
            seal(&mut other);
            if let Some(after) = read(&chapter, &log, &other) {
                assert_eq!(by_the_library(&chapter, &log, &other), Some(after), "byte {at}");
            }
        }
    }
}
