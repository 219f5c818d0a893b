//! When a host name's certificate is ordered next. All nodes share one schedule for each name. Pure.
//!
//! Let's Encrypt allows five failed validations of a name and one more every 12 minutes, and pauses a
//! name that keeps failing more than once a day.
//!
//! Invariant: whatever asks for an order, one of those five is left for another client.

use std::time::Duration;

use gossip_core::moment::WallTime;
use serde::{Deserialize, Serialize};

const MINUTE: u64 = 60_000;
const REFILL: u64 = 12 * MINUTE;
const BURST: u64 = 4;
const DAY: u64 = 24 * 60 * MINUTE;
/// The pauses after consecutive failures.
const AFTER_VALIDATION: [u64; 4] = [MINUTE, 10 * MINUTE, 100 * MINUTE, DAY];
const AFTER_REQUEST: [u64; 5] = [MINUTE / 4, MINUTE, 4 * MINUTE, 16 * MINUTE, 60 * MINUTE];

/// How far an order has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Request,
    /// With the reason why this node could not fetch the challenge itself.
    Validation {
        obstacle: Option<String>,
    },
}

#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) error: String,
    pub(crate) stage: Stage,
    pub(crate) retry_after: Duration,
}

/// Its times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Schedule {
    /// Identifies the settings of the last order.
    settings: String,
    next: u64,
    /// Until then, an order is under way or the CA has asked for a pause.
    held_until: u64,
    /// Random. It tells a node whether that order is its own.
    order: u64,
    /// When the CA will have forgiven all failed validations.
    forgiven_at: u64,
    failed_validations: usize,
    /// Each passes the next order to another node, which may have a better link.
    pub(super) failed_requests: usize,
    pub(super) error: Option<String>,
    /// Set if the challenge could not be fetched before the last validation.
    pub(super) obstacle: Option<String>,
}

/// The time of a node whose clock is far ahead must not stop the others.
fn plausible(time: u64, now: WallTime) -> u64 {
    if time > now.0.saturating_add(2 * DAY) { 0 } else { time }
}

fn pause(pauses: &[u64], failures: usize) -> u64 {
    pauses[failures.min(pauses.len() - 1)]
}

impl Schedule {
    /// The first time at which the limits allow an order.
    pub(super) fn allowed_at(&self, now: WallTime) -> WallTime {
        let refilled = plausible(self.forgiven_at, now).saturating_sub((BURST - 1) * REFILL);
        WallTime(refilled.max(plausible(self.held_until, now)))
    }

    /// When it is ordered unless a check passes or a user asks. New settings are tried at once.
    pub(super) fn due_at(&self, settings: &str, now: WallTime) -> WallTime {
        let next = if self.settings == settings { plausible(self.next, now) } else { 0 };
        self.allowed_at(now).max(WallTime(next))
    }

    fn forgiven_with_another(&self, now: WallTime) -> u64 {
        plausible(self.forgiven_at, now).max(now.0) + REFILL
    }

    /// What is stored during an order. It counts as failed if its node is lost.
    pub(super) fn begun(&self, order: u64, now: WallTime, limit: Duration) -> Self {
        let held_until = now.0.saturating_add(millis(limit));
        Self { order, held_until, forgiven_at: self.forgiven_with_another(now), ..self.clone() }
    }

    pub(super) fn succeeded(&self) -> Self {
        Self { forgiven_at: self.forgiven_at, ..Self::default() }
    }

    pub(super) fn failed(&self, settings: &str, now: WallTime, failed: Failed) -> Self {
        let mut new = if self.settings == settings { self.clone() } else { self.succeeded() };
        let wait = match failed.stage {
            Stage::Request => {
                (new.failed_requests, new.obstacle) = (new.failed_requests + 1, None);
                pause(&AFTER_REQUEST, new.failed_requests - 1)
            }
            Stage::Validation { obstacle } => {
                // A check that passes will bring the next order forward.
                let failures = new.failed_validations.max(obstacle.is_some().into());
                new.forgiven_at = self.forgiven_with_another(now);
                (new.failed_validations, new.obstacle) = (failures + 1, obstacle);
                pause(&AFTER_VALIDATION, failures)
            }
        };
        Self {
            settings: settings.to_owned(),
            next: now.0 + wait,
            held_until: now.0 + millis(failed.retry_after),
            error: Some(failed.error),
            ..new
        }
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(DAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 20_000 * DAY;

    fn failure(stage: Stage, retry_after_s: u64) -> Failed {
        Failed { error: String::new(), stage, retry_after: Duration::from_secs(retry_after_s) }
    }

    /// The times of the validations in 30 days, each ordered when `next` says.
    fn validations(next: impl Fn(&Schedule, WallTime) -> WallTime) -> Vec<u64> {
        let (mut schedule, mut now, mut all) = (Schedule::default(), WallTime(START), Vec::new());
        while now.0 < START + 30 * DAY {
            all.push(now.0 - START);
            schedule = schedule.failed("a", now, failure(Stage::Validation { obstacle: None }, 0));
            now = next(&schedule, now).max(now);
        }
        all
    }

    #[test]
    fn a_wrong_name_is_soon_tried_only_once_a_day() {
        let all = validations(|schedule, now| schedule.due_at("a", now));
        assert_eq!(all[..5], [0, MINUTE, 11 * MINUTE, 111 * MINUTE, 111 * MINUTE + DAY]);
        assert_eq!(all.len(), 33);
    }

    #[test]
    fn retries_never_use_the_last_of_five_validations() {
        for (earlier, at) in (0..).zip(validations(Schedule::allowed_at)) {
            assert!(earlier < BURST + at / REFILL, "validation {earlier} after {at} ms");
        }
    }

    #[test]
    fn a_failed_request_costs_no_validation_and_heeds_retry_after() {
        let (now, mut schedule) = (WallTime(START), Schedule::default());
        for _ in 0..10 {
            schedule = schedule.failed("a", now, failure(Stage::Request, 0));
        }
        assert_eq!(schedule.due_at("a", now).0, START + 60 * MINUTE);
        assert_eq!(schedule.due_at("b", now), now);
        let refused = schedule.failed("a", now, failure(Stage::Request, 7200));
        assert_eq!(refused.allowed_at(now).0, START + 120 * MINUTE);
    }

    #[test]
    fn an_order_holds_off_other_nodes_unless_its_clock_is_far_ahead() {
        let (now, limit) = (WallTime(START), Duration::from_secs(90));
        assert_eq!(Schedule::default().begun(1, now, limit).allowed_at(now).0, START + 90_000);
        let ahead = Schedule::default().begun(1, WallTime(START + 400 * DAY), limit);
        assert!(ahead.due_at("", now) <= now);
    }
}
