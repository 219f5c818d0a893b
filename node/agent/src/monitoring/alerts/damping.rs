//! Decides when a problem fires and when it resolves, so that one that flaps is sent once. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::moment::Moment;
use starling_core::effect::Now;
use starling_core::problems::{Key, Problem};

use super::queue::{Notification, QUEUED_MAX, Status};

const FIRE_AFTER: Duration = Duration::from_secs(10);
/// How long a problem must be gone. It doubles each time that a resolved problem returns soon.
const RESOLVE_AFTER: Duration = Duration::from_secs(20);
const RESOLVE_AFTER_MAX: Duration = Duration::from_secs(600);
/// An alert that has gained effects is sent again, at most this often.
const UPDATE_AFTER: Duration = Duration::from_secs(300);
const RETURNS_WITHIN: Duration = Duration::from_secs(900);

#[derive(Debug)]
struct Episode {
    began: Moment,
    last_seen: Moment,
    resolve_after: Duration,
    is_resolved: bool,
}

impl Episode {
    fn new(now: Moment, resolve_after: Duration) -> Self {
        Self { began: now, last_seen: now, resolve_after, is_resolved: false }
    }
}

#[derive(Debug, Default)]
pub(super) struct Damping(BTreeMap<Key, Episode>);

impl Damping {
    /// Makes `firing` follow `problems`, and returns the changes.
    pub(super) fn step(
        &mut self,
        now: Now,
        problems: Vec<Problem>,
        firing: &mut Vec<Problem>,
    ) -> Vec<Notification> {
        let mut changes = Vec::new();
        let mut notify =
            |status, problem| changes.push(Notification { status, at: now.wall, problem });
        let fresh = || Episode::new(now.moment, RESOLVE_AFTER);
        for problem in problems {
            let key = problem.key();
            let is_new = firing.len() < QUEUED_MAX && firing.iter().all(|known| known.key() != key);
            // An effect that outlasts its cause fires once that has resolved.
            let is_covered = |known: &Problem| known.effects.contains(&problem.as_effect());
            if is_new && (problem.caused_by.is_some() || firing.iter().any(is_covered)) {
                continue;
            }
            let episode = self.0.entry(key).or_insert_with(fresh);
            if episode.is_resolved {
                *episode =
                    Episode::new(now.moment, (episode.resolve_after * 2).min(RESOLVE_AFTER_MAX));
            }
            episode.last_seen = now.moment;
            if is_new && now.moment.since(episode.began) >= FIRE_AFTER {
                firing.push(problem.clone());
                notify(Status::Firing, problem);
            } else if let Some(known) = firing.iter_mut().find(|known| known.key() == problem.key())
                && problem.effects.iter().any(|effect| !known.effects.contains(effect))
                && now.moment.since(episode.began) >= UPDATE_AFTER
            {
                (*known, episode.began) = (problem.clone(), now.moment);
                notify(Status::Firing, problem);
            }
        }
        let is_over = |problem: &mut Problem| {
            let episode = self.0.entry(problem.key()).or_insert_with(fresh);
            episode.is_resolved = now.moment.since(episode.last_seen) >= episode.resolve_after;
            episode.is_resolved
        };
        firing.extract_if(.., is_over).for_each(|problem| notify(Status::Resolved, problem));
        self.0.retain(|_, episode| {
            let memory = if episode.is_resolved { RETURNS_WITHIN } else { Duration::ZERO };
            now.moment.since(episode.last_seen) < episode.resolve_after + memory
        });
        changes
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::moment::WallTime;
    use starling_core::problems::{Code, Condition};

    use super::*;

    /// The second and the status of each notification in an hour.
    fn sent(is_present: impl Fn(u64) -> bool) -> Vec<(u64, Status)> {
        let problem =
            Condition::new(Code::TaskUnhealthy, "web", String::new(), "").problem().clone();
        let (mut damping, mut firing, mut all) = (Damping::default(), Vec::new(), Vec::new());
        for second in 0..3600 {
            let now = Now { moment: Moment(second * 1000), wall: WallTime(second * 1000) };
            let problems = Vec::from_iter(is_present(second).then(|| problem.clone()));
            all.extend(
                damping.step(now, problems, &mut firing).iter().map(|sent| (second, sent.status)),
            );
        }
        all
    }

    #[test]
    fn a_brief_problem_is_not_sent_and_a_lasting_one_is_sent_once() {
        assert_eq!(sent(|second| second % 600 < 5), []);
        assert_eq!(sent(|second| second <= 100), [(10, Status::Firing), (120, Status::Resolved)]);
    }

    #[test]
    fn a_flapping_problem_stays_firing() {
        assert_eq!(sent(|second| second % 12 < 6), [(12, Status::Firing)]);
        let slow = sent(|second| second % 120 < 30);
        assert_eq!((slow.len(), slow.last().map(|last| last.1)), (7, Some(Status::Firing)));
    }
}
