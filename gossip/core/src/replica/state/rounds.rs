//! Of each job the last round of bids, whoever called and in whatever order that is heard.
//!
//! Must never keep one of a job that is buried, nor make anybody look at a job again.

use super::{State, Touched};
use crate::id::{JobId, NodeId};
use crate::replica::bid_round::Round;

impl State {
    /// Who bid what when something of a job was placed last, and who called.
    pub fn round(&self, job: &JobId) -> Option<(&Round, NodeId)> {
        self.rounds.get(job).map(|(round, by)| (round, *by))
    }

    pub(super) fn keep_round(&mut self, round: Round, by: NodeId) -> Touched {
        if !self.buried.contains(&round.job) && self.round(&round.job) < Some((&round, by)) {
            self.rounds.insert(round.job, (round, by));
        }
        Touched::Nothing
    }
}
