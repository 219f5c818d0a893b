//! What helps a job that no node takes: a hint for each cause of a decline.
//!
//! A decline comes from its node as a sentence, so causes are told apart by how the
//! sentences of [`Decline`](gossip_core::market::Decline) and of the bidder begin or end;
//! a test holds them together. A sentence of a newer node gets no hint rather than a wrong
//! one.

use starling_api::types::Why;

/// Why a node does not take a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Elsewhere,
    Cordoned,
    Distrust,
    Unenforced,
    TooLarge,
    Full,
    NoPool,
    PortTaken,
    Quota,
    Company,
    HasItsMost,
}

impl Cause {
    fn of(reason: &str) -> Option<Self> {
        if reason.contains("this node has no --trust-jobs") {
            return Some(Self::Distrust);
        }
        if reason.contains("which this node cannot enforce") {
            return Some(Self::Unenforced);
        }
        match () {
            () if reason.contains("the job asks for node.") => Some(Self::Elsewhere),
            () if reason.contains("starling node uncordon") => Some(Self::Cordoned),
            () if reason.contains("it has no resource") => Some(Self::NoPool),
            () if reason.contains(" is taken by ") => Some(Self::PortTaken),
            () if reason.contains("the quota of ") => Some(Self::Quota),
            () if reason.contains("the two share no node") => Some(Self::Company),
            () if reason.contains("it is to be near ") => Some(Self::Company),
            () if reason.contains("as one node may have") => Some(Self::HasItsMost),
            () if reason.starts_with("too large for this node") => Some(Self::TooLarge),
            () if reason.starts_with("no room now") => Some(Self::Full),
            () => None,
        }
    }

    fn hint(self) -> &'static str {
        match self {
            Self::Elsewhere => {
                "ask for a node that is there, or say so of one: starling node label NODE NAME=VALUE"
            }
            Self::Cordoned => "have a node take work again: starling node uncordon NODE",
            Self::NoPool => "say which node has it: starling node resource NODE NAME=AMOUNT",
            Self::PortTaken => "publish another port, or stop what has this one: starling ps",
            Self::Quota => "stop something of its namespace, or allow more: starling quota set",
            Self::Company => "leave out --near or --avoid, or see where that job runs: starling ps",
            Self::HasItsMost => {
                "raise --replicas-max-per-node, or let a node join: starling invite"
            }
            Self::Distrust => {
                "leave out what needs trust, or, on a node that jobs may take over: starling \
                 down && starling up --trust-jobs"
            }
            Self::Unenforced => "leave that limit out, or see there what it takes: starling doctor",
            Self::TooLarge => "ask for less, or let a larger node join: starling invite",
            Self::Full => {
                "ask for less, say that it matters more: --priority, or stop what has the room: \
                 starling ps"
            }
        }
    }
}

/// A hint for each cause, none if some node would take it.
pub(crate) fn of(why: &Why) -> Vec<&'static str> {
    if why.opinions.iter().any(|opinion| opinion.would_bid) {
        return Vec::new();
    }
    let causes = why.opinions.iter().filter_map(|opinion| Cause::of(&opinion.reason));
    let causes: std::collections::BTreeSet<Cause> = causes.collect();
    causes.into_iter().map(Cause::hint).collect()
}

#[cfg(test)]
mod tests {
    use gossip_core::constraint::{Constraint, Place};
    use gossip_core::id::NodeId;
    use gossip_core::labels::Labels;
    use gossip_core::market::Decline;

    use super::*;

    #[test]
    fn declines_have_hints_of_their_own() {
        let lacks = || "cpu 1 < 4".to_owned();
        let unfit = |reason: &str| Decline::Unfit { reason: reason.to_owned() };
        let distrust = "it asks for the node's own user ids, and this node has no --trust-jobs";
        let unenforced = "it asks for io, which this node cannot enforce: no bfq";
        let constraint: Constraint = "node.labels.zone==attic".parse().expect("one");
        let (id, name, labels) = (NodeId::new([1; 32]), "h1".to_owned(), Labels::new());
        let elsewhere = constraint.against(&Place { id, name, labels }).expect("a reason");
        for (decline, cause) in [
            (Decline::TooLarge { lacks: lacks() }, Some(Cause::TooLarge)),
            (Decline::Full { lacks: lacks() }, Some(Cause::Full)),
            (unfit(distrust), Some(Cause::Distrust)),
            (unfit(unenforced), Some(Cause::Unenforced)),
            (unfit("no group x"), None),
            (unfit(&elsewhere), Some(Cause::Elsewhere)),
            (Decline::Outdated { answered: 1 }, None),
        ] {
            assert_eq!(Cause::of(&decline.to_string()), cause, "{decline}");
        }
    }
}
