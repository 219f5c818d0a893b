//! What a job may count on when a node is lost or the network splits: the worst of it, in time.
//!
//! The bounds are sums of the waits that the market's own constants allow, so they follow those.
//! They hold where the others have room, and what a copy needs is there.
//!
//! ```text
//! the node says nothing ─lost after, or its lease─▶ its copies are open ─MOVED_WITHIN─▶ they start
//! the network is whole again ─HEALED_WITHIN─▶ of two copies one was told to stop
//! ```

use std::time::Duration;

use gossip_core::settings::ClusterSettings;
use gossip_core::spec::{GroupSpec, Heal, JobKind, JobSpec, OnLoss};
use serde::{Deserialize, Serialize};

use crate::cluster::liveness::AWAY_MAX;
use crate::leases::lease::{LEASE_FOR, MARGIN};
use crate::scheduler::driver::HEIR_DELAY;
use crate::scheduler::election::SILENT_AFTER;
use crate::scheduler::tender::{AWARD_TIMEOUT, UNSURE_TIMEOUT};

/// From when a slot is open to its start elsewhere: whoever drove the job may be lost too, and one
/// of those who are asked may answer nothing.
const MOVED_WITHIN: Duration = SILENT_AFTER
    .saturating_add(HEIR_DELAY)
    .saturating_add(UNSURE_TIMEOUT)
    .saturating_add(AWARD_TIMEOUT);

/// From the end of all faults until each copy that is wanted and fits runs once. The simulator
/// holds the market to it.
pub const HEALED_WITHIN: Duration = Duration::from_secs(15);

/// The start deadline: for so long a better claim may try to become ready beside a copy that is.
pub(crate) const READY_BY: Duration = Duration::from_secs(15);

/// The same for the one that has the files, which may take long to be put in order after a crash.
pub(crate) const READY_WITH_FILES_BY: Duration = Duration::from_secs(3600);

/// What a job may count on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    /// The longest that a copy is missing once its node is lost, in milliseconds. Without one it
    /// is until that node is back, or removed.
    pub gap_ms: Option<u64>,
    /// The same if that node was falsely declared lost shortly before.
    #[serde(default)]
    pub flapping_gap_ms: Option<u64>,
    /// The same if the only survivor has lost all its peers at once, or its link.
    #[serde(default)]
    pub isolated_gap_ms: Option<u64>,
    /// The longest that two of a copy run on after a split of the network is over, in
    /// milliseconds; while it lasts each side may run one. Without one there are never two.
    pub overlap_ms: Option<u64>,
    /// What is added to that where the copy that is to stay does not become ready, in milliseconds.
    #[serde(default)]
    pub unready_ms: u64,
    /// Whether replicas wait for the nodes that have their volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_volumes: bool,
}

impl Promise {
    /// What a job may count on.
    pub fn of(spec: &JobSpec, settings: &ClusterSettings) -> Self {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let grace = spec.groups.iter().map(GroupSpec::grace_ms);
        // A copy that is told to stop runs on for its grace.
        let overlap = ms(HEALED_WITHIN).saturating_add(grace.max().unwrap_or(0));
        let (gap, overlap_ms) = match spec.on_loss {
            // There is one on each node, and none for two.
            _ if spec.global => (None, None),
            _ if spec.groups.iter().all(|group| group.path_pin().is_some()) => (None, None),
            _ if spec.is_declared_once() && !spec.groups.iter().any(GroupSpec::writes_volumes) => {
                (None, None)
            }
            OnLoss::Wait => (None, None),
            OnLoss::NeverTwice => (Some(LEASE_FOR + MARGIN * 2 + MOVED_WITHIN), None),
            OnLoss::Replace => (Some(settings.lost_after() + MOVED_WITHIN), Some(overlap)),
        };
        let unready = match spec.heal.or(spec.implied_heal()) {
            _ if overlap_ms.is_none() || spec.kind == JobKind::Batch => Duration::ZERO,
            Some(Heal::Original) if spec.may_leave_files() => READY_WITH_FILES_BY,
            _ => READY_BY,
        };
        let waits_for_volumes = spec.groups.iter().any(|it| spec.waits_for_volumes(it));
        let gap_ms = gap.filter(|_| !waits_for_volumes).map(ms);
        // A lease ends at the same time in any case, and a lone node gets none.
        let is_replaced = spec.on_loss == OnLoss::Replace;
        let patience = if is_replaced {
            settings.flap_delay().saturating_sub(settings.lost_after())
        } else {
            Duration::ZERO
        };
        let flapping_gap_ms = gap_ms.map(|gap| gap + ms(patience));
        let isolated_gap_ms =
            flapping_gap_ms.filter(|_| is_replaced).map(|gap| gap + ms(settings.isolation_delay()));
        Self {
            gap_ms,
            flapping_gap_ms,
            isolated_gap_ms,
            overlap_ms,
            unready_ms: ms(unready),
            waits_for_volumes,
        }
    }

    /// The promise while members run different builds. An older one may replace work that was
    /// declared once, and its card does not show whether it would.
    pub(crate) fn among_mixed_builds(self, spec: &JobSpec, settings: &ClusterSettings) -> Self {
        let is_pinned = spec.groups.iter().all(|group| group.pinned_node().is_some());
        if is_pinned || !spec.is_declared_once() {
            return self;
        }
        let replaced = Self::of(&JobSpec { heals: true, ..spec.clone() }, settings);
        Self { overlap_ms: replaced.overlap_ms, unready_ms: replaced.unready_ms, ..self }
    }

    fn longer_gaps(&self, spec: &JobSpec) -> String {
        let after_down = u64::try_from((AWAY_MAX + MOVED_WITHIN).as_millis()).ok();
        let cases = [
            (self.flapping_gap_ms, "if its link flapped before"),
            (after_down, "after `starling down`"),
            (self.isolated_gap_ms, "if all nodes but one are lost at once"),
        ];
        let longer = cases.into_iter().filter_map(|(gap, when)| {
            (gap? > self.gap_ms? && spec.on_loss == OnLoss::Replace)
                .then_some(format!("{} s {when}", gap?.div_ceil(1000)))
        });
        let text = longer.collect::<Vec<_>>().join(", ");
        if text.is_empty() { text } else { format!(" ({text})") }
    }

    /// The same for people.
    pub fn say(&self, spec: &JobSpec) -> String {
        if self.waits_for_volumes && spec.on_loss != OnLoss::Wait {
            let twice = if self.overlap_ms.is_some() {
                "one runs twice only if a partition interrupts its first placement"
            } else {
                "no task ever runs twice"
            };
            return format!(
                "if a node is lost, tasks with volumes on it wait until it is back or removed \
                 (`--on-loss replace` starts them elsewhere with empty volumes), unless all \
                 their volumes are replicated; {twice}"
            );
        }
        let seconds = |ms: u64| ms.div_ceil(1000);
        let what =
            if spec.kind == JobKind::Service { "its replicas restart" } else { "its tasks rerun" };
        let lost = match self.gap_ms {
            _ if spec.global => "its replica returns with the node".to_owned(),
            None if spec.runs_once() => {
                "its tasks wait until it is back or removed, and fail if they did not survive"
                    .into()
            }
            None if spec.kind == JobKind::Batch && spec.is_declared_once() => {
                "its task waits until it is back or removed (`--rerun on-loss` reruns it elsewhere)"
                    .into()
            }
            None => "its replicas wait until it is back or removed".to_owned(),
            Some(gap) => format!("{what} elsewhere within {} s", seconds(gap)),
        };
        // Only an older build replaces a task that is awaited.
        let until = if self.gap_ms.is_none() { "until all nodes run one build, " } else { "" };
        let split = match self.overlap_ms {
            None => "no task ever runs twice".to_owned(),
            Some(overlap) => format!(
                "{until}a task may run twice during a network partition, and up to {} s longer",
                seconds(overlap)
            ),
        };
        let often = spec.reruns.filter(|most| *most > 0);
        let often = often.map_or_else(String::new, |most| format!(", at most {most} times"));
        let away = self.longer_gaps(spec);
        let files = if spec.may_leave_files() && self.gap_ms.is_some() {
            ", without their files (`--on-loss wait` prevents that)"
        } else {
            ""
        };
        let unready = match seconds(self.unready_ms) {
            0 => String::new(),
            more => format!(" ({more} s more if the preferred replica does not become ready)"),
        };
        // A plan does not pull images, so their volumes may not be known yet.
        let mut tasks = spec.groups.iter().flat_map(|group| &group.tasks);
        let may_wait = self.gap_ms.is_some()
            && !spec.abandons_volumes
            && !spec.asks_to_move()
            && tasks.any(|task| task.run.container().is_some_and(|it| it.image().is_some()));
        let image = if may_wait { ", but wait for it if the image declares a volume" } else { "" };
        format!("if a node is lost, {lost}{away}{often}{files}{image}; {split}{unready}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::tests::spec;

    #[test]
    fn what_may_be_doubled_moves_soonest_and_what_may_not_says_so() {
        let of = |on_loss| {
            let spec = JobSpec { on_loss, ..spec(100) };
            let promise = Promise::of(&spec, &ClusterSettings::default());
            (promise.gap_ms, promise.overlap_ms, promise.say(&spec))
        };
        let (gap, overlap, told) = of(OnLoss::Replace);
        assert_eq!((gap, overlap), (Some(12_200), Some(25_000)));
        assert!(
            told.contains("elsewhere within 13 s") && told.contains("25 s longer (15 s more"),
            "{told}"
        );
        let (gap, overlap, told) = of(OnLoss::NeverTwice);
        assert!(gap > Some(12_200) && overlap.is_none(), "{gap:?}");
        assert!(told.ends_with("no task ever runs twice"), "{told}");
        let (gap, overlap, told) = of(OnLoss::Wait);
        assert_eq!((gap, overlap), (None, None));
        assert!(told.contains("until it is back or removed"), "{told}");
    }
}
