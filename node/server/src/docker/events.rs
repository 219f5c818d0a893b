//! `docker events`. Starts, ends and health come from the cluster's events, and creations and
//! removals from its list of containers. The other actions are those requested on this socket.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::slot::SlotId;
use serde_json::{Value, json};
use starling_api::event::{Event, What};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::timeout;

use super::container::{self, Container, ID_LABEL};
use super::filters::Filters;
use super::{Call, Reply, json_lines, lifecycle, text};
use crate::streams::{produced, send_line};

const KEPT: usize = 256;
/// How often a stream looks for containers that were created or removed elsewhere.
const LIST_INTERVAL: Duration = Duration::from_millis(500);

/// How long a `die` event waits for the journal to record the end.
const RECORDED_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Log {
    /// Each with its container's job, which may be removed before a reader gets to its events.
    past: Mutex<VecDeque<(Value, Option<JobId>)>>,
    live: broadcast::Sender<Value>,
}

impl Default for Log {
    fn default() -> Self {
        Self { past: Mutex::default(), live: broadcast::Sender::new(KEPT) }
    }
}

fn now_ns() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_nanosecond()).unwrap_or(0)
}

fn event(kind: &str, action: &str, actor: Value, at_ns: u64) -> Value {
    json!({
        "Type": kind,
        "Action": action,
        "status": action,
        "id": actor["ID"],
        "from": actor["Attributes"]["image"],
        "Actor": actor,
        "scope": "local",
        "time": at_ns / 1_000_000_000,
        "timeNano": at_ns,
    })
}

fn actor(it: &Container) -> Value {
    let mut attributes = it.labels();
    (attributes["name"], attributes["image"]) = (it.name.clone().into(), it.image().into());
    json!({ "ID": it.id, "Attributes": attributes })
}

fn creation(it: &Container) -> Value {
    let of_task = it.task.as_ref().filter(|_| it.record.is_none()).map(|it| it.view.since);
    event("container", "create", actor(it), of_task.unwrap_or(it.created()).0 * 1_000_000)
}

impl Log {
    pub(super) fn container(&self, action: &str, it: &Container) {
        self.add(
            event("container", action, actor(it), now_ns()),
            it.job.as_ref().filter(|it| it.label(ID_LABEL).is_some()).map(|it| it.view.id),
        );
    }

    pub(super) fn other(&self, kind: &str, action: &str, id: &str, name: &str) {
        self.add(
            event(kind, action, json!({ "ID": id, "Attributes": { "name": name } }), now_ns()),
            None,
        );
    }

    fn add(&self, event: Value, job: Option<JobId>) {
        let mut past = self.past.lock().unwrap_or_else(PoisonError::into_inner);
        if past.len() == KEPT {
            past.pop_front();
        }
        past.push_back((event.clone(), job));
        let _no_reader = self.live.send(event);
    }
}

/// Turns the cluster's events into those of containers that the caller can see.
struct Mapper {
    call: Call,
    known: Vec<Container>,
    /// The actors of the containers that exist as far as the client has been told, by id.
    present: BTreeMap<String, Value>,
    /// The submitted jobs of which no task has been seen to run or end.
    unstarted: BTreeSet<JobId>,
}

impl Mapper {
    /// A creation or a removal is found twice if it was requested on this socket.
    fn is_news(&mut self, event: &Value) -> bool {
        let id = text(&event["Actor"]["ID"]);
        match (text(&event["Type"]), text(&event["Action"])) {
            ("container", "create") => {
                self.present.insert(id.to_owned(), event["Actor"].clone()).is_none()
            }
            ("container", "destroy") => {
                self.known.retain(|it| it.id != id);
                self.present.remove(id).is_some()
            }
            _ => true,
        }
    }

    fn creations(&self) -> Vec<Value> {
        self.known.iter().filter(|it| !self.present.contains_key(&it.id)).map(creation).collect()
    }

    fn removals(&self) -> Vec<Value> {
        let known: BTreeSet<&String> = self.known.iter().map(|it| &it.id).collect();
        let gone = self.present.iter().filter(|it| !known.contains(it.0));
        gone.map(|it| event("container", "destroy", it.1.clone(), now_ns())).collect()
    }

    fn find(&self, slot: &SlotId) -> Option<Value> {
        let is_it = |it: &&Container| {
            it.job.as_ref().is_some_and(|it| it.lineage.contains(&slot.job))
                && it.task.as_ref().is_none_or(|it| it.view.slot.index == slot.index)
        };
        let past = self.call.engine.events.past.lock().unwrap_or_else(PoisonError::into_inner);
        self.known.iter().find(is_it).map(actor).or_else(|| {
            Some(past.iter().rev().find(|it| it.1 == Some(slot.job))?.0["Actor"].clone())
        })
    }

    /// Whether this is the end of a program whose start has not reached this node. Gossip carries
    /// only the newest state of a task, so that happens to short ones.
    fn skips_start(&mut self, what: &What) -> bool {
        match what {
            What::JobSubmitted { job, .. } => _ = self.unstarted.insert(*job),
            What::JobStopped { job } => _ = self.unstarted.remove(job),
            What::Running { slot, .. } | What::Checked { slot, .. } => {
                _ = self.unstarted.remove(&slot.job)
            }
            What::Ended { slot, end, .. } | What::Restarting { slot, end, .. } => {
                return self.unstarted.remove(&slot.job)
                    && matches!(
                        end,
                        TaskEnd::Exited { .. } | TaskEnd::Signalled { .. } | TaskEnd::OutOfMemory
                    );
            }
            _ => {}
        }
        false
    }

    async fn map(&mut self, it: &Event, may_look: bool) -> Vec<Value> {
        let skips_start = self.skips_start(&it.what);
        let Some(found) = self.translate(it, may_look).await else { return Vec::new() };
        if let What::Ended { slot, node, .. } = &it.what
            && may_look
        {
            self.wait_until_recorded(text(&found["id"]), (slot, *node), it.at).await;
        }
        let start = skips_start.then(|| {
            let mut actor = found["Actor"].clone();
            if let Some(attributes) = actor["Attributes"].as_object_mut() {
                attributes.remove("exitCode");
            }
            event("container", "start", actor, found["timeNano"].as_u64().unwrap_or(0))
        });
        start.into_iter().chain([found]).collect()
    }

    /// A node reports its own task's end before the journal has it. Compose inspects a container
    /// on `die`, and waits for another `die` if it is still listed as running.
    async fn wait_until_recorded(&self, id: &str, (slot, node): (&SlotId, NodeId), at: WallTime) {
        // Listing once per end would be too slow for the many tasks of native jobs.
        if self.known.iter().any(|it| it.id == id && it.record.is_none()) {
            return;
        }
        let is_recorded = |it: &Container| {
            it.task.as_ref().map(|it| &it.view).is_none_or(|it| {
                it.ended || it.slot != *slot || it.node != Some(node) || it.since > at
            })
        };
        let _late = timeout(RECORDED_WITHIN, lifecycle::watch(&self.call, id, is_recorded)).await;
    }

    async fn translate(&mut self, it: &Event, may_look: bool) -> Option<Value> {
        let (slot, action, end) = match &it.what {
            What::Running { slot, .. } => (slot, "start".to_owned(), None),
            What::Ended { slot, end, .. } | What::Restarting { slot, end, .. } => {
                (slot, "die".to_owned(), Some(end.exit_code()))
            }
            What::Checked { slot, health, .. } => {
                (slot, format!("health_status: {}", health.state.as_str()), None)
            }
            _ => return None,
        };
        if may_look && self.find(slot).is_none() {
            self.known = container::all(&self.call).await.ok()?;
        }
        let mut actor = self.find(slot)?;
        end.into_iter().for_each(|code| actor["Attributes"]["exitCode"] = code.to_string().into());
        Some(event("container", &action, actor, it.at.0 * 1_000_000 + 999_999))
    }
}

fn passes(filters: &Filters, event: &Value) -> bool {
    let (actor, action) = (&event["Actor"], text(&event["Action"]));
    let is_named = |kind: &str| {
        filters.any(kind, |it| {
            event["Type"] == kind
                && (text(&actor["ID"]).starts_with(it) || actor["Attributes"]["name"] == it)
        })
    };
    filters.is("type", text(&event["Type"]))
        && filters.any("event", |it| action == it || action.split(':').next() == Some(it))
        && filters.any("image", |it| {
            actor["Attributes"]["image"] == it || actor["Attributes"]["name"] == it
        })
        && filters.has_labels(&actor["Attributes"])
        && ["container", "network", "volume"].into_iter().all(is_named)
}

pub(super) fn stream(call: &Call) -> Reply {
    let filters =
        call.filters(&["type", "event", "container", "image", "network", "volume", "label"])?;
    let (since, until) = (call.time("since")?, call.time("until")?);
    let (past, mut live): (Vec<Arc<Event>>, _) =
        call.service.follow_task_events(&call.principal)?;
    let (mut all, mut own): (Vec<Value>, _) = {
        let past = call.engine.events.past.lock().unwrap_or_else(PoisonError::into_inner);
        (past.iter().map(|it| it.0.clone()).collect(), call.engine.events.live.subscribe())
    };
    let mut mapper = Mapper {
        call: call.clone(),
        known: Vec::new(),
        present: BTreeMap::new(),
        unstarted: BTreeSet::new(),
    };
    let (opened, mut changes) = (now_ns(), call.service.changes());
    json_lines(produced(&call.service, async move |to| {
        let time = |it: &Value| it["timeNano"].as_u64().unwrap_or(0);
        let is_wanted = |it: &Value| {
            passes(&filters, it)
                && since.is_none_or(|since| time(it) >= since)
                && until.is_none_or(|until| time(it) <= until)
        };
        mapper.known = container::all(&mapper.call).await.ok()?;
        for event in mapper.creations() {
            mapper.is_news(&event);
            if !all.iter().any(|it| it["Action"] == "create" && it["id"] == event["id"]) {
                all.push(event);
            }
        }
        for event in &past {
            all.extend(mapper.map(event, false).await);
        }
        all.retain(|it| {
            (since.is_some() || until.is_some() || time(it) >= opened) && is_wanted(it)
        });
        all.sort_by_key(time);
        for event in &all {
            send_line(&to, event).await?;
        }
        let mut end = std::pin::pin!(tokio::time::sleep(
            until.map_or(Duration::MAX, |it| Duration::from_nanos(it.saturating_sub(now_ns())))
        ));
        let mut ticks = tokio::time::interval(LIST_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            // The cluster's events come first, so that an end is told before the removal.
            let found: Vec<Value> = tokio::select! {
                biased;
                event = live.recv() => match event {
                    Ok(event) => {
                        let mapped = mapper.map(&event, true).await;
                        mapper.creations().into_iter().chain(mapped).collect()
                    }
                    // A client that has missed events lists again when it reconnects.
                    Err(RecvError::Lagged(_) | RecvError::Closed) => return None,
                },
                event = own.recv() => vec![event.ok()?],
                () = &mut end => return Some(()),
                _ = ticks.tick() => {
                    if !changes.has_changed().ok()? {
                        continue;
                    }
                    changes.mark_unchanged();
                    let listed = container::all(&mapper.call).await.ok()?;
                    if !live.is_empty() || !own.is_empty() {
                        changes.mark_changed();
                        continue;
                    }
                    mapper.known = listed;
                    [mapper.creations(), mapper.removals()].concat()
                }
            };
            for event in found {
                if mapper.is_news(&event) && is_wanted(&event) {
                    send_line(&to, &event).await?;
                }
            }
        }
    }))
}
