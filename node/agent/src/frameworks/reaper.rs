//! Removes frameworks whose failover timeout has passed, and stops the tasks of removed ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_api::Ack;
use starling_api::frameworks::FrameworkState;
use starling_core::Core;
use starling_core::worker::frameworks::protocol::{FrameworkInput, SessionId};
use tokio::time::Instant;

use super::Frameworks;
use super::record::{self, Record};
use crate::error::Gone;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The shortest timeout, in which a subscription at another gateway is replicated.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The shortest timeout if the framework's gateway failed or was isolated.
const ORPHAN_TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// Older removed frameworks are forgotten, and could subscribe again.
const COMPLETED_KEPT: usize = 256;

/// The failover timeout of a subscription that is over.
#[derive(Clone, Copy)]
struct Timer {
    /// When this node first saw the end. Clocks of other nodes are not trusted.
    since: Instant,
    /// Whether this node had just started or rejoined, and may have missed a later subscription.
    was_isolated: bool,
}

#[derive(Default)]
struct Reaper {
    timers: BTreeMap<(String, SessionId), Timer>,
    /// At the previous check.
    had_majority: bool,
    /// The removed frameworks that the core was told of.
    told: BTreeSet<String>,
}

/// What the core knows about the frameworks and their gateways.
struct Seen {
    all: Vec<(String, Record, bool)>,
    /// Without a majority, a framework may have subscribed again where this node cannot see it.
    has_majority: bool,
    /// Whether this is the first node of a majority, which acts for gateways that are gone.
    is_deputy: bool,
}

pub(super) async fn run(frameworks: Frameworks) {
    let (mut changes, mut reaper) = (frameworks.agent.store.changes(), Reaper::default());
    let forever = async {
        while let Ok(deadline) = reaper.look(&frameworks).await {
            tokio::time::sleep(LOOK_EVERY).await;
            match deadline {
                Some(at) => _ = tokio::time::timeout_at(at, changes.changed()).await,
                None => _ = changes.changed().await,
            }
        }
    };
    frameworks.agent.stop.run_until_cancelled(forever).await;
}

fn see(core: &Core) -> Seen {
    let is_gone = |node: &_| core.is_lost(node) || core.state().is_out(node);
    let all = record::all(core.state()).into_iter();
    let all = all
        .map(|(id, it)| (id, is_gone(&it.session.gateway), it))
        .map(|(id, gone, it)| (id, it, gone));
    let (lost, alive): (Vec<_>, Vec<_>) = core.state().nodes().partition(|(node, _)| is_gone(node));
    let able = core.role_candidates(|_| true);
    let has_majority = alive.len() > lost.len();
    let is_deputy = has_majority && able.first() == Some(&core.me());
    Seen { all: all.collect(), has_majority, is_deputy }
}

impl Reaper {
    async fn look(&mut self, frameworks: &Frameworks) -> Result<Option<Instant>, Gone> {
        let Seen { all, has_majority, is_deputy } =
            frameworks.agent.store.look(|core, _| see(core)).await?;
        let (mut completed, live): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| it.1.state == FrameworkState::Completed);
        let removed: BTreeSet<_> = completed.iter().map(|it| it.0.clone()).collect();
        if removed != self.told {
            let ids = removed.iter().cloned().collect();
            frameworks.agent.store.framework(FrameworkInput::Removed(ids)).await?;
        }
        self.told = removed;
        completed.sort_by_key(|it| std::cmp::Reverse(it.1.session));
        for (id, ..) in completed.iter().skip(COMPLETED_KEPT).filter(|_| is_deputy) {
            let _tried_again_later = record::update(frameworks, id, Ack::Local, |_| Ok(None)).await;
        }

        let (now, before, mut deadline) =
            (Instant::now(), std::mem::take(&mut self.timers), None::<Instant>);
        let was_isolated = !std::mem::replace(&mut self.had_majority, has_majority);
        for (id, it, is_gateway_gone) in live {
            let is_own = it.session.gateway == frameworks.agent.facts.node;
            let is_served = is_own && frameworks.hub.gateways.lock().contains_key(&id);
            let is_connected = it.state == FrameworkState::Connected;
            if is_served || !has_majority || !(is_own || is_gateway_gone && is_deputy) {
                continue;
            }
            let timer = before
                .get(&(id.clone(), it.session))
                .copied()
                .unwrap_or(Timer { since: now, was_isolated });
            let is_orphan = is_connected || !is_own || timer.was_isolated;
            let least = if is_orphan { ORPHAN_TIMEOUT_MIN } else { TIMEOUT_MIN };
            match timer.since.checked_add(least.max(Duration::from_millis(it.failover_timeout_ms)))
            {
                Some(due) if due <= now => {
                    record::end_session(frameworks, &id, it.session, FrameworkState::Completed)
                        .await
                }
                due => deadline = deadline.into_iter().chain(due).min(),
            }
            self.timers.insert((id, it.session), timer);
        }
        Ok(deadline)
    }
}
