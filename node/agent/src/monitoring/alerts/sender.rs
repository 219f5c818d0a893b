//! The loop of the node that sends alerts. Each receiver has at most one request under way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::slot::Generation;
use starling_api::types::monitoring::{AlertFormat, Receiver};
use starling_core::Core;
use starling_core::effect::{Ack, Now};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::damping::Damping;
use super::delivery::{DeliveryError, Http};
use super::payload::{self, Origin};
use super::queue::{Notification, Queue, Status};
use super::{
    Alerts, decrypt, queue_object, sender, silence, stored_queues, stored_receivers, successor,
};
use crate::agent::Agent;
use crate::error::Gone;
use crate::monitoring::locked;
use crate::objects::values;

const STEP_EVERY: Duration = Duration::from_secs(2);
/// A new agent first learns who is reachable, and whether another node has taken over.
const QUIET_AFTER_START: Duration = Duration::from_secs(20);
const RETRY_FIRST: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A longer `Retry-After` is cut to this, so that a receiver cannot hold back alerts for hours.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
/// Alertmanager expects firing alerts to be repeated.
const REPEAT_EVERY: Duration = Duration::from_secs(60);
/// A sender that delivers nothing for this long hands over, because another node may have an uplink.
/// Each further sender waits longer.
const HAND_OVER_AFTER: Duration = Duration::from_secs(60);
const HAND_OVER_AFTER_MAX: Duration = Duration::from_secs(1800);
/// A stalled disk must not stop the alerts.
const STORE_WITHIN: Duration = Duration::from_secs(3);

pub(super) async fn run(alerts: &Alerts) -> Result<(), Gone> {
    let (agent, started) = (&alerts.agent, Instant::now());
    let (mut changes, mut active) = (agent.store.changes(), None::<Sender>);
    loop {
        let look = |core: &Core, now| {
            let queues = stored_queues(core);
            let is_sender = sender(core, &queues) == Some(core.me())
                && core.own_removal().is_none()
                && !core.state().is_drill();
            (now, stored_receivers(core), queues, is_sender)
        };
        let (now, stored, queues, is_sender) = agent.store.look(look).await?;
        let is_idle = stored.is_empty() && queues.is_empty();
        if is_idle || !is_sender || started.elapsed() < QUIET_AFTER_START {
            active = None;
        } else if stored.is_empty() {
            active = None;
            store(agent, None).await;
        } else {
            let decrypted = stored.values().filter_map(|value| decrypt(value, &agent.facts.key));
            let sender = active.get_or_insert_with(|| Sender::new(&queues));
            sender.step(alerts, now, decrypted.collect(), queues).await?;
        }
        *locked(&alerts.queue) = active.as_ref().map(|sender| sender.queue.clone());
        tokio::time::sleep(STEP_EVERY).await;
        if is_idle {
            changes.changed().await.map_err(|_closed| Gone)?;
        }
    }
}

/// Returns whether it is stored. If not, only a takeover loses something.
async fn store(agent: &Agent, queue: Option<Queue>) -> bool {
    let principal = agent.own_principal();
    let put = values::put(agent, &principal, queue_object(), Ack::Local, queue);
    matches!(tokio::time::timeout(STORE_WITHIN, put).await, Ok(Ok(_)))
}

/// What one delivery carries.
#[derive(Clone, Copy, Debug)]
enum Content {
    /// The queue up to this number.
    Queued(u64),
    AllFiring,
    Heartbeat,
}

/// The timers of one receiver.
#[derive(Debug)]
struct Pace {
    is_busy: bool,
    not_before: Instant,
    retry: Duration,
    /// When a heartbeat or a repetition is due.
    periodic: Instant,
}

impl Pace {
    /// Delays the next delivery after one that failed.
    fn back_off(&mut self, began: Instant, retry_after: Option<Duration>) {
        let asked = retry_after.map(|wait| Instant::now() + wait.min(RETRY_AFTER_MAX));
        self.not_before = (began + self.retry).max(asked.unwrap_or(began));
        self.retry = (self.retry * 2).min(RETRY_MAX);
    }
}

#[derive(Debug, Default)]
struct Sender {
    queue: Queue,
    /// What was last replicated, without the times of deliveries.
    stored: Queue,
    merged: BTreeSet<Generation>,
    damping: Damping,
    paces: BTreeMap<String, Pace>,
    deliveries: JoinSet<(Receiver, Content, Result<(), DeliveryError>)>,
    http: Option<Http>,
    /// Those of `http`.
    proxies: runtime::http::Proxies,
    /// Since when every delivery has failed.
    failing_since: Option<Instant>,
}

impl Sender {
    fn new(queues: &[(Generation, Queue)]) -> Self {
        let Some((version, queue)) = queues.first().cloned() else { return Self::default() };
        Self { stored: durable_part(&queue), queue, merged: [version].into(), ..Self::default() }
    }

    async fn step(
        &mut self,
        alerts: &Alerts,
        now: Now,
        receivers: Vec<Receiver>,
        queues: Vec<(Generation, Queue)>,
    ) -> Result<(), Gone> {
        let (agent, me) = (&alerts.agent, Some(alerts.agent.facts.node));
        let is_current = matches!(&queues[..], [(_, only)] if only.sender == me);
        self.merged.retain(|merged| queues.iter().any(|(version, _)| version == merged));
        for (version, other) in queues {
            if other.sender != me && self.merged.insert(version) {
                self.queue.merge(other);
            }
        }
        self.queue.sender = me;
        let kinds = receivers
            .iter()
            .map(|receiver| (receiver.name.as_str(), receiver.interval_s.is_none()));
        let kinds: BTreeMap<_, _> = kinds.collect();
        self.queue.set_receivers(&kinds);
        self.paces.retain(|name, _| kinds.contains_key(name.as_str()));
        while let Some(Ok((receiver, content, result))) = self.deliveries.try_join_next() {
            self.finish(now, &receiver, content, result);
        }
        let settings = |core: &Core, now: Now| {
            // An isolated node would report every healthy peer as lost.
            let is_held = core.is_isolated() || silence::until(core, now.wall).is_some();
            (core.state().cluster_settings().group_alerts, is_held)
        };
        if let (is_grouped, false) = agent.store.look(settings).await? {
            let mut problems = alerts.problems.observe().await?.problems;
            for problem in problems.iter_mut().filter(|_| !is_grouped) {
                (problem.caused_by, problem.effects) = (None, Vec::new());
            }
            for notification in self.damping.step(now, problems, &mut self.queue.firing) {
                self.queue.push(notification);
            }
        }
        let proxies = crate::objects::defaults::own_proxies(agent).await?;
        if self.http.is_none() || self.proxies != proxies {
            self.proxies = proxies.clone();
            self.http =
                tokio::task::spawn_blocking(|| Http::new(proxies)).await.ok().and_then(Result::ok);
        }
        for receiver in receivers {
            self.start(agent, now, receiver);
        }
        if self.queue.receivers.values().all(|progress| progress.error.is_none()) {
            self.failing_since = None;
        }
        let patience = HAND_OVER_AFTER.saturating_mul(self.queue.handovers.saturating_add(1));
        if self
            .failing_since
            .take_if(|since| since.elapsed() >= patience.min(HAND_OVER_AFTER_MAX))
            .is_some()
            && let Some(next) = agent.store.look(|core, _| successor(core)).await?
        {
            (self.queue.sender, self.queue.handovers) =
                (Some(next), self.queue.handovers.saturating_add(1));
        }
        let durable = durable_part(&self.queue);
        if (durable != self.stored || !is_current) && store(agent, Some(self.queue.clone())).await {
            self.stored = durable;
        }
        Ok(())
    }

    fn start(&mut self, agent: &Agent, now: Now, receiver: Receiver) -> Option<()> {
        let (name, instant) = (&receiver.name, Instant::now());
        let pace = self.paces.entry(name.clone()).or_insert(Pace {
            is_busy: false,
            not_before: instant,
            retry: RETRY_FIRST,
            periodic: instant,
        });
        let progress = self
            .queue
            .receivers
            .get(name)
            .filter(|_| !pace.is_busy && instant >= pace.not_before)?;
        let waiting: Vec<_> =
            self.queue.waiting(name).take(payload::batch_size(receiver.format)).collect();
        let is_due = instant >= pace.periodic;
        let repeats =
            is_due && receiver.format == AlertFormat::Alertmanager && !self.queue.firing.is_empty();
        let (content, notifications): (_, Vec<_>) = match waiting.last() {
            Some((last, _)) => {
                (Content::Queued(*last), waiting.iter().map(|(_, one)| (*one).clone()).collect())
            }
            None if progress.needs_all || repeats => {
                let firing = self.queue.firing.iter().cloned();
                let notify =
                    |problem| Notification { status: Status::Firing, at: now.wall, problem };
                (Content::AllFiring, firing.map(notify).collect())
            }
            None if is_due && receiver.format == AlertFormat::Heartbeat => {
                (Content::Heartbeat, Vec::new())
            }
            None => return None,
        };
        let origin = Origin {
            cluster: agent.facts.cluster.short(),
            sender: agent.facts.name.clone(),
            dropped: progress.dropped,
            now: now.wall,
        };
        let http = self.http.clone()?;
        pace.is_busy = true;
        self.deliveries.spawn(async move {
            let result = http.deliver(&receiver, &origin, &notifications).await;
            (receiver, content, result)
        });
        Some(())
    }

    fn finish(
        &mut self,
        now: Now,
        receiver: &Receiver,
        content: Content,
        result: Result<(), DeliveryError>,
    ) {
        let name = &receiver.name;
        let Some((pace, progress)) =
            self.paces.get_mut(name).zip(self.queue.receivers.get_mut(name))
        else {
            return;
        };
        // The delivery began one step ago, or earlier.
        let began = Instant::now().checked_sub(STEP_EVERY).unwrap_or_else(Instant::now);
        pace.is_busy = false;
        if let Err(error) = result {
            if progress.error.is_none() {
                tracing::warn!(receiver = name, %error, "cannot deliver to an alert receiver");
            }
            // A receiver that asks for a pause is reachable, and another sender would not wait.
            if error.retry_after().is_none() {
                self.failing_since.get_or_insert(began);
            }
            progress.error = Some(crate::host::launch::naming::short(&error.to_string()));
            pace.back_off(began, error.retry_after());
            return;
        }
        (progress.error, progress.last_delivery, pace.retry) = (None, Some(now.wall), RETRY_FIRST);
        (self.failing_since, self.queue.handovers) = (None, 0);
        match content {
            Content::Queued(last) => self.queue.acknowledge(name, last),
            Content::AllFiring | Content::Heartbeat => {
                progress.needs_all = false;
                pace.periodic =
                    began + receiver.interval_s.map_or(REPEAT_EVERY, Duration::from_secs);
            }
        }
    }
}

/// A heartbeat, or another wording of a failure, is not worth a write to every member's disk.
fn durable_part(queue: &Queue) -> Queue {
    let mut queue = queue.clone();
    for progress in queue.receivers.values_mut() {
        progress.last_delivery = None;
        progress.error.iter_mut().for_each(String::clear);
    }
    queue
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_extends_the_pause_up_to_a_limit() {
        for (asked, expected) in [(None, 2), (Some(120), 120), (Some(u64::MAX), 600)] {
            let now = Instant::now();
            let mut pace =
                Pace { is_busy: false, not_before: now, retry: RETRY_FIRST, periodic: now };
            pace.back_off(now, asked.map(Duration::from_secs));
            let pause = (pace.not_before - now).as_secs();
            assert!((expected..expected + 30).contains(&pause), "{asked:?}: {pause}");
        }
    }
}
