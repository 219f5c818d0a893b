//! The slots that a call names, as runs of numbers: every bidder gets them, and they are mostly
//! thousands in a row.
//!
//! Must never cost a bidder time or memory for each slot of a run that it does not take.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::job::spec::COUNT_MAX;

/// Indices in some order. They are encoded one by one, as every version reads them; see
/// [`Self::runs`] for the short form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<u32>", into = "Vec<u32>")]
pub struct Indices(Vec<(u32, u32)>);

impl Indices {
    /// The first and the last of each run.
    pub fn runs(&self) -> &[(u32, u32)] {
        &self.0
    }

    /// From those; `None` where one goes backwards, or they are more than a group may have.
    pub fn from_runs(runs: Vec<(u32, u32)>) -> Option<Self> {
        let length = |(first, last): &(u32, u32)| Some(u64::from(last.checked_sub(*first)?) + 1);
        let all: u64 = runs.iter().map(length).sum::<Option<_>>()?;
        (all <= u64::from(COUNT_MAX)).then_some(Self(runs))
    }

    fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u32>> {
        self.0.iter().map(|(first, last)| *first..=*last)
    }

    /// One after the other.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        self.ranges().flatten()
    }

    /// How many.
    pub fn len(&self) -> usize {
        self.ranges().map(Iterator::count).sum()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether that is one of them.
    pub fn contains(&self, index: &u32) -> bool {
        self.ranges().any(|run| run.contains(index))
    }

    /// Leaves those that are to stay.
    pub fn retain(&mut self, stays: impl Fn(&u32) -> bool) {
        *self = self.iter().filter(stays).collect();
    }

    /// Leaves the first so many.
    pub fn truncate(&mut self, most: usize) {
        if most < self.len() {
            *self = self.iter().take(most).collect();
        }
    }
}

impl FromIterator<u32> for Indices {
    fn from_iter<All: IntoIterator<Item = u32>>(all: All) -> Self {
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for index in all {
            match runs.last_mut() {
                Some((_, last)) if last.checked_add(1) == Some(index) => *last = index,
                _ => runs.push((index, index)),
            }
        }
        Self(runs)
    }
}

impl From<Vec<u32>> for Indices {
    fn from(all: Vec<u32>) -> Self {
        all.into_iter().collect()
    }
}

impl From<Indices> for Vec<u32> {
    fn from(all: Indices) -> Self {
        all.iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::to_bincode;

    #[test]
    fn they_keep_their_order_and_are_encoded_as_a_list() {
        let list = vec![7, 8, 9, 3, u32::MAX, 0];
        let mut all = Indices::from(list.clone());
        assert_eq!((all.runs().len(), all.len()), (4, 6));
        assert!(all.contains(&8) && !all.contains(&4));
        assert_eq!(to_bincode(&all).expect("encoded"), to_bincode(&list).expect("encoded"));
        all.retain(|it| *it != 8);
        all.truncate(3);
        assert_eq!(Vec::from(all), [7, 9, 3]);
    }

    #[test]
    fn a_few_bytes_do_not_name_billions() {
        for runs in [vec![(0, u32::MAX)], vec![(2, 1)], vec![(1, COUNT_MAX), (1, 1)]] {
            assert_eq!(Indices::from_runs(runs), None);
        }
        assert!(Indices::from_runs(vec![(1, COUNT_MAX)]).is_some());
    }
}
