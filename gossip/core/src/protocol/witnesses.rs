//! Panels: who the witnesses of a job are now, and how others come to be.
//!
//! ```text
//! term 0: those of the spec ──most of them close it in favour of the same ones──▶ term 1 ─▶ …
//!                           └─ they voted apart, and none can win: the same ones once more
//! ```
//!
//! A witness votes once in a term, on its card, and lets nothing run by that term from then on. So
//! when a term is over most of its panel refuse whoever has not heard of that. A vote says which panel
//! it closes: only the last one of each node is needed to tell where things stand.
//!
//! Must never let a removal alone make fewer enough, as long as most of a panel are members.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{JobId, NodeId};
use crate::protocol::lease::WITNESSES_MAX;

/// The most votes on a card, which goes with every opening and checkpoint: 100 KiB.
pub const VOTES_MAX: usize = 256;

/// The last vote of a node on each job's witnesses.
pub type Votes = BTreeMap<JobId, Vote>;

/// The witnesses of a job in one term.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Panel {
    /// How many there were before.
    pub term: u32,
    /// Who; some may have been removed since.
    pub witnesses: Vec<NodeId>,
}

/// "This panel is over as far as I go, and these are to follow it."
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// Which.
    pub closes: Panel,
    /// Who.
    pub next: Vec<NodeId>,
}

/// Where things stand once somebody has voted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tally {
    /// The panel that counts.
    pub panel: Panel,
    /// Where some have closed it: whom most of these want.
    pub favoured: Option<Vec<NodeId>>,
}

impl Panel {
    /// The one that a spec names.
    pub fn first(witnesses: Vec<NodeId>) -> Self {
        Self { term: 0, witnesses }
    }

    /// How many are most, where so many of it are members. Whoever removes most of a panel gives
    /// their word that those let nothing run: most of the others will do then.
    pub fn most(&self, members: usize) -> usize {
        let all = self.witnesses.len();
        if members * 2 > all { all / 2 + 1 } else { members / 2 + 1 }
    }

    /// Of these votes, with so many members yet to vote.
    fn count(&self, votes: &[&Vote], open: usize) -> Option<Count> {
        let wanted_by = |next: &Vec<NodeId>| votes.iter().filter(|it| it.next == *next).count();
        let (best, next) = votes.iter().map(|it| (wanted_by(&it.next), &it.next)).max()?;
        Some(Count {
            next: next.clone(),
            lacks: self.most(votes.len() + open).saturating_sub(best),
        })
    }
}

impl Tally {
    /// Of all votes on one job, those of former members too; `None` where there is none.
    pub fn of<'a>(
        votes: impl Iterator<Item = (&'a NodeId, &'a Vote)>,
        is_member: impl Fn(&NodeId) -> bool,
    ) -> Option<Self> {
        let is_sound = |(by, vote): &(&NodeId, &Vote)| {
            let Vote { closes: Panel { witnesses, .. }, next } = vote;
            let is_panel = |all: &[NodeId]| (1..=WITNESSES_MAX).contains(&all.len());
            is_panel(witnesses) && is_panel(next) && witnesses.contains(by)
        };
        let mut votes: BTreeMap<_, _> = votes.filter(is_sound).collect();
        let panel = votes.values().map(|vote| &vote.closes).max()?.clone();
        // A job that was taken on two sides of a cut has two first panels, and a vote closes both.
        votes.retain(|by, vote| vote.closes.term == panel.term && panel.witnesses.contains(by));
        let open = panel.witnesses.iter().filter(|it| is_member(it) && !votes.contains_key(it));
        let open = open.count();
        // What members decided stands, whichever vote of a former one turns up later.
        let of_members = votes.iter().filter(|(by, _)| is_member(by)).map(|(_, vote)| *vote);
        let won = panel.count(&of_members.collect::<Vec<_>>(), open).filter(|it| it.lacks == 0);
        let Count { next, lacks } =
            won.or(panel.count(&Vec::from_iter(votes.into_values()), open))?;
        let term = panel.term.saturating_add(1);
        Some(match lacks {
            0 => Self { panel: Panel { term, witnesses: next }, favoured: None },
            _ if lacks > open => Self { panel: Panel { term, ..panel }, favoured: None },
            _ => Self { panel, favoured: Some(next) },
        })
    }
}

/// Whom most of some votes are for, and how many more that takes.
struct Count {
    next: Vec<NodeId>,
    lacks: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(names: &str) -> Vec<NodeId> {
        names.bytes().map(|name| NodeId::new([name; 32])).collect()
    }

    #[test]
    fn a_panel_is_followed_by_whom_most_of_it_want() {
        type Said<'a> = (&'a str, u32, &'a str, &'a str);
        let [a, b]: [Said<'_>; 2] = [("a", 0, "abc", "abd"), ("b", 0, "abc", "abd")];
        // Who votes, on which term and panel, for whom; who was removed; what follows.
        let cases: [(&[Said<'_>], &str, _); 10] = [
            (&[a, b, ("c", 0, "abcde", "abd")], "e", Some((1, "abd", None))),
            (&[a], "c", Some((0, "abc", Some("abd")))),
            (&[a, b], "c", Some((1, "abd", None))),
            (&[a, b], "abc", Some((1, "abd", None))),
            (&[a], "bc", Some((1, "abd", None))),
            (&[a, ("b", 0, "abc", "abe")], "c", Some((1, "abc", None))),
            (&[a, ("b", 0, "abc", "abe")], "", Some((0, "abc", Some("abe")))),
            (&[a, ("b", 0, "abc", "bxy")], "ac", Some((1, "bxy", None))),
            (&[a, ("b", 1, "abd", "bde")], "ac", Some((1, "abd", Some("bde")))),
            (&[("x", 0, "abc", "x"), ("a", 0, "abc", "")], "c", None),
        ];
        for (said, removed, follows) in cases {
            let vote = |(by, term, closes, next): &Said<'_>| {
                let closes = Panel { term: *term, witnesses: nodes(closes) };
                (nodes(by)[0], Vote { closes, next: nodes(next) })
            };
            let votes: BTreeMap<_, _> = said.iter().map(vote).collect();
            let follows = follows.map(|(term, witnesses, favoured): (_, _, Option<_>)| Tally {
                panel: Panel { term, witnesses: nodes(witnesses) },
                favoured: favoured.map(nodes),
            });
            let tally = Tally::of(votes.iter(), |it| !nodes(removed).contains(it));
            assert_eq!(tally, follows, "{said:?} without {removed}");
        }
    }

    #[test]
    fn fewer_are_most_only_once_most_were_removed() {
        assert_eq!(
            [5, 4, 3, 2, 1, 0].map(|it| Panel::first(nodes("abcde")).most(it)),
            [3, 3, 3, 2, 1, 1]
        );
    }
}
