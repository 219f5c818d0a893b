//! Hints for a job that no node takes, one for each cause of a decline.

use std::collections::BTreeSet;

use starling_api::types::Why;
use starling_core::view::Opinion;
use starling_core::worker::decline::DeclineCause;

/// A hint for each cause, or none if some node would take the job.
pub(crate) fn of(why: &Why) -> Vec<&'static str> {
    hints(&why.opinions)
}

fn hints(opinions: &[Opinion]) -> Vec<&'static str> {
    if opinions.iter().any(|opinion| opinion.would_bid) {
        return Vec::new();
    }
    let causes: BTreeSet<_> = opinions.iter().filter_map(|opinion| opinion.cause).collect();
    causes.into_iter().filter_map(hint).collect()
}

fn hint(cause: DeclineCause) -> Option<&'static str> {
    Some(match cause {
        DeclineCause::Constraint => {
            "change the constraint, or label a node: starling node label NODE NAME=VALUE"
        }
        DeclineCause::Cordoned => "make a node schedulable: starling node uncordon NODE",
        DeclineCause::NeedsTrust => {
            "remove the options that need trust, or give jobs full access to a node: \
             starling down && starling up --trust-jobs"
        }
        DeclineCause::UnenforcedLimit => "remove the limit, or check that node: starling doctor",
        DeclineCause::TooLarge => "request fewer resources, or add a larger node: starling invite",
        DeclineCause::Full => {
            "request fewer resources, raise --priority, or stop another job: starling ps"
        }
        DeclineCause::MissingResource => {
            "add the resource to a node: starling node resource NODE NAME=AMOUNT"
        }
        DeclineCause::PortTaken => {
            "publish another port, or stop the job that uses this one: starling ps"
        }
        DeclineCause::Quota => {
            "stop a job in the namespace, or raise the quota: starling quota set"
        }
        DeclineCause::NearOrAvoid => {
            "omit --near or --avoid, or see where that job runs: starling ps"
        }
        DeclineCause::MaxPerNode => "raise --replicas-max-per-node, or add a node: starling invite",
        DeclineCause::Unknown => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn opinion(cause: Option<&str>) -> Opinion {
        let mut sent = json!({
            "node": "0a".repeat(32), "name": "h1", "would_bid": false, "reason": "no room now",
        });
        if let Some(cause) = cause {
            sent["cause"] = cause.into();
        }
        serde_json::from_value(sent).expect("an opinion")
    }

    #[test]
    fn every_cause_has_its_hint() {
        for (cause, expected) in [
            ("constraint", "starling node label"),
            ("cordoned", "starling node uncordon"),
            ("needs_trust", "starling up --trust-jobs"),
            ("unenforced_limit", "starling doctor"),
            ("too_large", "add a larger node"),
            ("full", "raise --priority"),
            ("missing_resource", "starling node resource"),
            ("port_taken", "publish another port"),
            ("quota", "starling quota set"),
            ("near_or_avoid", "omit --near or --avoid"),
            ("max_per_node", "raise --replicas-max-per-node"),
        ] {
            let found = hints(&[opinion(Some(cause)), opinion(Some(cause))]);
            assert!(found.len() == 1 && found[0].contains(expected), "{cause}: {found:?}");
        }
    }

    #[test]
    fn a_missing_or_unknown_cause_has_no_hint() {
        assert!(hints(&[opinion(None), opinion(Some("of_a_later_release"))]).is_empty());
    }

    #[test]
    fn a_job_that_some_node_takes_has_no_hint() {
        let willing = Opinion { would_bid: true, ..opinion(None) };
        assert!(hints(&[opinion(Some("full")), willing]).is_empty());
    }
}
