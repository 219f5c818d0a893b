//! Who bid what in a tender that placed something, for people who ask why a job runs where it does.
//!
//! Whoever called writes it down, and the last one of a job lives as long as the job. Must never be
//! decided by: earlier versions do not read it, and a crash may lose it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{JobId, NodeId};
use crate::moment::WallTime;
use crate::protocol::market::Answer;

/// Of so many nodes the answer is kept: the winners', the cheapest, then declines.
const ANSWERS_MAX: usize = 16;

/// Of the reason for a decline.
const REASON_CHARS_MAX: usize = 100;

/// One node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Bid {
    /// Whose.
    pub node: NodeId,
    /// Of its first slot; lower is better. A full node adds 1000, each copy that it has 1500, an
    /// image that it lacks up to 1400.
    pub price: u64,
    /// How many slots it would have taken.
    pub offered: usize,
    /// How many it was awarded.
    pub won: usize,
}

/// Those of one tender. Of two for one job the greater counts as the later.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Round {
    /// For which job.
    pub job: JobId,
    /// When it was over, by the caller's clock, but later than the last one that it knew of.
    pub at: WallTime,
    /// How many nodes were asked.
    pub asked: usize,
    /// How many of them took nothing.
    pub declined: usize,
    /// How many had not answered.
    pub silent: usize,
    /// The winners, then the cheapest of the others.
    pub bids: Vec<Bid>,
    /// Why some took nothing.
    pub declines: Vec<(NodeId, String)>,
}

impl Round {
    /// Without its time; `None` where nothing was awarded.
    pub fn of(
        job: JobId,
        answers: &BTreeMap<NodeId, Answer>,
        silent: usize,
        awards: &BTreeMap<NodeId, Vec<u32>>,
    ) -> Option<Self> {
        awards.first_key_value()?;
        let bid = |(node, answer): (&NodeId, &Answer)| {
            let (offered, won) = (answer.prices.len(), awards.get(node).map_or(0, Vec::len));
            Some(Bid { node: *node, price: *answer.prices.first()?, offered, won })
        };
        let mut bids: Vec<_> = answers.iter().filter_map(bid).collect();
        let (asked, declined) = (answers.len() + silent, answers.len() - bids.len());
        bids.sort_by_key(|it| (it.won == 0, it.price));
        bids.truncate(ANSWERS_MAX);
        bids.shrink_to_fit();
        let decline = |(node, answer): (&NodeId, &Answer)| {
            let why = answer.decline.as_ref().filter(|_| answer.prices.is_empty())?.to_string();
            Some((*node, why.chars().take(REASON_CHARS_MAX).collect()))
        };
        let declines = answers.iter().filter_map(decline).take(ANSWERS_MAX - bids.len()).collect();
        Some(Self { job, at: WallTime::default(), asked, declined, silent, bids, declines })
    }

    /// Whether it is no larger than [`Self::of`] makes one.
    pub fn is_bounded(&self) -> bool {
        self.bids.len() + self.declines.len() <= ANSWERS_MAX
            && self.declines.iter().all(|(_, why)| why.chars().count() <= REASON_CHARS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::slot::Epoch;
    use crate::protocol::market::Decline;

    #[test]
    fn a_winner_is_kept_however_dear_it_was_and_no_more_than_so_much_of_anything() {
        let (job, node) = (JobId::new([1; 16]), |number| NodeId::new([number; 32]));
        let answer = |number: u8| {
            let (epoch, prices) =
                (Epoch { counter: 1, tender: 1 }, vec![number.into(); number.into()]);
            let decline = Some(Decline::Full { lacks: "ä".repeat(999) });
            (node(number), Answer { epoch, prices, decline, held: Vec::new() })
        };
        let among = |count: u8| {
            let awards = [(node(count - 1), vec![1, 2])].into();
            Round::of(job, &(0..count).map(answer).collect(), 2, &awards).expect("awarded")
        };
        assert_eq!(Round::of(job, &[answer(1)].into(), 2, &BTreeMap::new()), None);
        let (few, many) = (among(3), among(30));
        assert_eq!((many.asked, many.declined, many.bids.len()), (32, 1, ANSWERS_MAX));
        let first = Bid { node: node(29), price: 29, offered: 29, won: 2 };
        assert_eq!((many.bids[0], many.bids[1].price), (first, 1));
        assert!(few.declines.len() == 1 && few.is_bounded() && many.is_bounded());
        assert!(!Round { declines: few.declines, ..many }.is_bounded());
    }
}
