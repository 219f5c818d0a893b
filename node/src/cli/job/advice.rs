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
                "change the constraint, or label a node: starling node label NODE NAME=VALUE"
            }
            Self::Cordoned => "make a node schedulable: starling node uncordon NODE",
            Self::NoPool => "add the resource to a node: starling node resource NODE NAME=AMOUNT",
            Self::PortTaken => {
                "publish another port, or stop the job that uses this one: starling ps"
            }
            Self::Quota => "stop a job in the namespace, or raise the quota: starling quota set",
            Self::Company => "omit --near or --avoid, or see where that job runs: starling ps",
            Self::HasItsMost => "raise --replicas-max-per-node, or add a node: starling invite",
            Self::Distrust => {
                "remove the options that need trust, or give jobs full access to a node: \
                 starling down && starling up --trust-jobs"
            }
            Self::Unenforced => "remove the limit, or check that node: starling doctor",
            Self::TooLarge => "request fewer resources, or add a larger node: starling invite",
            Self::Full => {
                "request fewer resources, raise --priority, or stop another job: starling ps"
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
