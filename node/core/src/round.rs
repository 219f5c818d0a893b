//! Who bid what in the last tender that placed something of a job, for people who ask why it runs
//! where it does.
//!
//! It is in the memory of whoever called, and nowhere else. Must never be decided by.

use std::collections::BTreeMap;

use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Answer;
use gossip_core::moment::WallTime;
use serde::{Deserialize, Serialize};

/// So many bids of one tender are kept, the winners' first.
const BIDS_MAX: usize = 16;

/// For so many jobs; the one that was placed longest ago goes first.
const JOBS_MAX: usize = 1024;

/// One node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

/// Those of one tender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// How many nodes were asked.
    pub asked: usize,
    /// How many of them took nothing.
    pub declined: usize,
    /// How many had not answered.
    pub silent: usize,
    /// The winners, then the cheapest of the others.
    pub bids: Vec<Bid>,
}

impl Round {
    /// `None` where nothing was awarded.
    pub fn of(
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
        bids.truncate(BIDS_MAX);
        bids.shrink_to_fit();
        Some(Self { asked, declined, silent, bids })
    }
}

/// The last of each job, and when it was.
#[derive(Debug, Default)]
pub(crate) struct Rounds(BTreeMap<JobId, (WallTime, Round)>);

impl Rounds {
    pub(crate) fn keep(&mut self, job: JobId, at: WallTime, round: Round) {
        if self.0.len() >= JOBS_MAX && !self.0.contains_key(&job) {
            let oldest = self.0.iter().min_by_key(|(_, (at, _))| *at).map(|(job, _)| *job);
            oldest.iter().for_each(|job| _ = self.0.remove(job));
        }
        self.0.insert(job, (at, round));
    }

    pub(crate) fn of(&self, job: &JobId) -> Option<&(WallTime, Round)> {
        self.0.get(job)
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::slot::Epoch;

    use super::*;

    #[test]
    fn a_winner_is_kept_however_dear_it_was_and_no_more_than_so_many_of_anything() {
        let node = |number| NodeId::new([number; 32]);
        let answer = |number: u8| {
            let (epoch, prices) =
                (Epoch { counter: 1, tender: 1 }, vec![number.into(); number.into()]);
            (node(number), Answer { epoch, prices, decline: None, held: Vec::new() })
        };
        let answers = (0..30).map(answer).collect();
        assert_eq!(Round::of(&answers, 2, &BTreeMap::new()), None);
        let round = Round::of(&answers, 2, &[(node(29), vec![1, 2])].into()).expect("awarded");
        assert_eq!((round.asked, round.declined, round.bids.len()), (32, 1, BIDS_MAX));
        let first = Bid { node: node(29), price: 29, offered: 29, won: 2 };
        assert_eq!((round.bids[0], round.bids[1].price), (first, 1));
        let (mut rounds, job) =
            (Rounds::default(), |it: u64| JobId::new(u128::from(it).to_le_bytes()));
        (0..=JOBS_MAX as u64).for_each(|it| rounds.keep(job(it), WallTime(it), round.clone()));
        assert!(rounds.of(&job(0)).is_none() && rounds.0.len() == JOBS_MAX);
    }
}
