//! Bulletins: what a member says of itself to all, signed once and handed on by others.
//!
//!     author ─▶ its neighbours ─▶ theirs ─▶ …        each hands on what is news to it
//!     two that meet, and now and then ─▶ numbers ─▶ what the other one lacks
//!
//! Only the newest of each member counts, so a [`Board`] is all the memory that it takes, and its
//! numbers tell a duplicate before any signature is checked. Must never be written to a disk.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};
use crate::id::{ClusterId, NodeId, Signature};
use crate::protocol::advert::{ADVERT_BYTES_MAX, Advert};
use crate::protocol::wire::gate::Life;
use crate::replica::log::LogId;
use crate::sign::{Domain, Key, verifies};

/// The most members that one bulletin names in each of its lists.
pub const NAMED_MAX: usize = 64;

/// What is said.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bulletin {
    /// Who says it, and what it has free.
    pub advert: Advert,
    /// Which agent it is, as it says at the gate.
    pub life: Life,
    /// Those that it watches and hears, where not all are connected with all.
    pub hears: Vec<NodeId>,
    /// Those that it dials in vain although they live: they may get through to it.
    pub seeks: Vec<NodeId>,
    /// Its agent ends now, and means to be back within so many milliseconds.
    pub away_ms: Option<u32>,
}

/// A bulletin as it travels. Nothing of it is to be believed before [`Sealed::open`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// Which start of which member.
    pub log: LogId,
    /// That of its advert.
    pub number: u64,
    body: Vec<u8>,
    signature: Signature,
}

impl Bulletin {
    /// An advert, and nothing else.
    pub fn of(advert: Advert) -> Self {
        Self { advert, life: Life::default(), hears: Vec::new(), seeks: Vec::new(), away_ms: None }
    }

    /// Signs it for the wire.
    pub fn seal(&self, key: &Key, cluster: &ClusterId) -> Result<Sealed, CodecError> {
        let body = codec::to_cbor(self)?;
        let signature = key.sign(Domain::Advert, cluster, &body);
        Ok(Sealed { log: self.advert.log, number: self.advert.number, body, signature })
    }
}

impl Sealed {
    /// What it says; `None` unless its member signed that, under this number and within bounds.
    pub fn open(&self, cluster: &ClusterId) -> Option<Bulletin> {
        let Self { log, number, body, signature } = self;
        if !self.is_bounded() || !verifies(&log.node, Domain::Advert, cluster, body, signature) {
            return None;
        }
        let it: Bulletin = codec::from_cbor(body).ok()?;
        let is_bounded = it.hears.len().max(it.seeks.len()) <= NAMED_MAX;
        (is_bounded && (it.advert.log, it.advert.number) == (*log, *number)).then_some(it)
    }

    /// Whether it is no longer than one may be.
    pub fn is_bounded(&self) -> bool {
        self.body.len() <= ADVERT_BYTES_MAX
    }
}

/// The newest bulletin of each member.
#[derive(Debug, Default)]
pub struct Board(BTreeMap<NodeId, Sealed>);

impl Board {
    /// Whether it would take the place of what is there.
    pub fn is_news(&self, sealed: &Sealed) -> bool {
        let before = self.0.get(&sealed.log.node);
        before.is_none_or(|it| (it.log, it.number) < (sealed.log, sealed.number))
    }

    /// Keeps one that is news.
    pub fn pin(&mut self, sealed: Sealed) {
        self.0.insert(sealed.log.node, sealed);
    }

    /// One member's.
    pub fn get(&self, node: &NodeId) -> Option<&Sealed> {
        self.0.get(node)
    }

    /// Takes one member's away.
    pub fn remove(&mut self, node: &NodeId) -> Option<Sealed> {
        self.0.remove(node)
    }

    /// Of how many members there is one.
    pub fn members(&self) -> usize {
        self.0.len()
    }

    /// Which are here, for another to see what is missing.
    pub fn numbers(&self) -> Vec<(LogId, u64)> {
        self.0.values().map(|it| (it.log, it.number)).collect()
    }

    /// Those that would be news to whoever has these numbers.
    pub fn beyond(&self, numbers: &[(LogId, u64)]) -> impl Iterator<Item = &Sealed> {
        let theirs: BTreeMap<_, _> = numbers.iter().map(|it| (it.0.node, *it)).collect();
        self.0.values().filter(move |it| theirs.get(&it.log.node) < Some(&(it.log, it.number)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ContentHash;
    use crate::job::pool::POOLS_MAX;
    use crate::job::resources::Resources;
    use crate::moment::WallTime;
    use crate::protocol::advert::{Details, Disk, Images};

    const CLUSTER: ClusterId = ClusterId::new([3; 32]);

    fn bulletin(key: &Key, start: u64, number: u64) -> Bulletin {
        let (log, free) = (LogId { node: key.id(), start, nonce: 2 }, Resources::default());
        let (next, running, bidding, wall) = (3, 0, true, WallTime(5));
        let (capacity, details) = (free, None);
        Bulletin::of(Advert { log, next, number, free, capacity, running, bidding, wall, details })
    }

    #[test]
    fn the_most_that_an_honest_node_says_is_within_the_bound() {
        let (key, most) = (Key::from_seed([1; 32]), Some(u64::MAX));
        let pool = |nth| (format!("{nth:032}").parse().expect("a name"), u64::MAX);
        let ids = (0..1000_u32).map(|nth| ContentHash::of(&nth.to_be_bytes())).collect();
        let mut said = bulletin(&key, u64::MAX, u64::MAX);
        said.advert.details = Some(Box::new(Details {
            problems: Some(u64::MAX),
            conditions: Some([crate::condition::NodeCondition::MemoryPressure].into()),
            memory_headroom: most,
            memory_used: vec![(u32::MAX, 1 << 15); crate::advert::SIZES_NAMED_MAX],
            platform: Some("linux/loongarch64".to_owned()),
            pools: (0..POOLS_MAX).map(pool).collect(),
            disk: Some(Disk { free: u64::MAX, all: u64::MAX }),
            images: Images::of(&ids),
            bandwidth: most,
            round_trip_us: most,
            pressure: Some(u8::MAX),
        }));
        (said.hears, said.seeks) = (vec![key.id(); NAMED_MAX], vec![key.id(); NAMED_MAX]);
        assert_eq!(said.seal(&key, &CLUSTER).expect("seals").open(&CLUSTER), Some(said));
    }

    #[test]
    fn a_bulletin_speaks_for_its_signer_only_and_under_its_own_number() {
        let (key, other) = (Key::from_seed([1; 32]), Key::from_seed([2; 32]));
        let mut said = bulletin(&key, 1, 4);
        (said.hears, said.seeks) = (vec![other.id(); NAMED_MAX], vec![key.id(); NAMED_MAX]);
        let sealed = said.seal(&key, &CLUSTER).expect("seals");
        assert_eq!(sealed.open(&CLUSTER), Some(said.clone()));
        assert_eq!(sealed.open(&ClusterId::new([4; 32])), None);
        assert_eq!(Sealed { number: 5, ..sealed }.open(&CLUSTER), None);
        assert_eq!(said.seal(&other, &CLUSTER).expect("seals").open(&CLUSTER), None);
        said.hears.push(key.id());
        assert_eq!(said.seal(&key, &CLUSTER).expect("seals").open(&CLUSTER), None);
    }

    #[test]
    fn a_board_hands_over_what_is_newer_or_missing() {
        let sealed = |seed, start, number| {
            let key = Key::from_seed([seed; 32]);
            bulletin(&key, start, number).seal(&key, &CLUSTER).expect("seals")
        };
        let (mut ours, mut theirs) = (Board::default(), Board::default());
        [(1, 1, 5), (2, 2, 1), (3, 1, 7), (4, 1, 1), (5, 1, 1)]
            .into_iter()
            .for_each(|(seed, start, number)| ours.pin(sealed(seed, start, number)));
        [(1, 1, 4), (2, 1, 9), (3, 1, 7), (4, 1, 2)]
            .into_iter()
            .for_each(|(seed, start, number)| theirs.pin(sealed(seed, start, number)));
        let handed: Vec<_> = ours.beyond(&theirs.numbers()).collect();
        assert_eq!(handed.len(), 3);
        assert!(handed.iter().all(|it| theirs.is_news(it) && !ours.is_news(it)));
    }
}
