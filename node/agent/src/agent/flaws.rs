//! What members wrote that does not hold: named in `status`, for whoever runs that member.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use gossip::Flawed;
use gossip_core::id::NodeId;

/// The most members of which it is told.
const AUTHORS_MAX: usize = 64;

/// What is known of one member's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Flaw {
    /// How many of them do not hold.
    pub(crate) count: u64,
    /// Which is the last, and why.
    pub(crate) last: String,
}

/// The same of all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Flaws(Arc<Mutex<BTreeMap<NodeId, Flaw>>>);

impl Flaws {
    pub(crate) fn note(&self, Flawed { author, reason }: Flawed) {
        let mut flaws = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if flaws.len() >= AUTHORS_MAX && !flaws.contains_key(&author) {
            return;
        }
        let flaw = flaws.entry(author).or_insert(Flaw { count: 0, last: String::new() });
        *flaw = Flaw { count: flaw.count.saturating_add(1), last: reason };
    }

    /// Who wrote some.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Flaw> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl FromIterator<Flawed> for Flaws {
    fn from_iter<I: IntoIterator<Item = Flawed>>(all: I) -> Self {
        let flaws = Self::default();
        all.into_iter().for_each(|flawed| flaws.note(flawed));
        flaws
    }
}
