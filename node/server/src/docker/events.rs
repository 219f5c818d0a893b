//! `docker events`. Creations, starts, health, exits and removals come from the store. The other
//! actions are those requested on this socket.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use starling_agent::containers::Container;
use starling_agent::store::{Step, Transition};
use tokio::sync::broadcast;

use super::filters::Filters;
use super::{Call, Reply, json_lines, text};
use crate::streams::{produced, send_line};

const KEPT: usize = 256;

#[derive(Debug)]
pub(super) struct Log {
    past: Mutex<VecDeque<Value>>,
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
        self.add(event("container", action, actor(it), now_ns()));
    }

    pub(super) fn other(&self, kind: &str, action: &str, id: &str, name: &str) {
        self.add(event(
            kind,
            action,
            json!({ "ID": id, "Attributes": { "name": name } }),
            now_ns(),
        ));
    }

    fn add(&self, event: Value) {
        let mut past = self.past.lock().unwrap_or_else(PoisonError::into_inner);
        if past.len() == KEPT {
            past.pop_front();
        }
        past.push_back(event.clone());
        let _no_reader = self.live.send(event);
    }
}

/// `None` if the caller may not see its subject.
fn of_transition(call: &Call, Transition { at, subject, step }: &Transition) -> Option<Value> {
    let mut attributes = call.principal.sees(&subject.namespace).then(|| subject.labels.clone())?;
    attributes["name"] = call.shown(&subject.namespace, &subject.name).into();
    attributes["image"] = subject.image.as_deref().unwrap_or("<process>").into();
    let action = match step {
        Step::Created => "create",
        Step::Started => "start",
        Step::Checked(health) => &format!("health_status: {}", health.as_str()),
        Step::Exited(code) => {
            attributes["exitCode"] = code.to_string().into();
            "die"
        }
        Step::OutOfMemory => "oom",
        Step::Removed => "destroy",
    };
    let at_ns = at.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()?;
    Some(event("container", action, json!({ "ID": subject.id, "Attributes": attributes }), at_ns))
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
    let (past, mut live) = call.service.follow_transitions(&call.principal)?;
    let (mut all, mut own): (Vec<Value>, _) = {
        let past = call.engine.events.past.lock().unwrap_or_else(PoisonError::into_inner);
        (past.iter().cloned().collect(), call.engine.events.live.subscribe())
    };
    let (call, opened) = (call.clone(), now_ns());
    json_lines(produced(&call.service.clone(), async move |to| {
        let time = |it: &Value| it["timeNano"].as_u64().unwrap_or(0);
        let is_wanted = |it: &Value| {
            passes(&filters, it)
                && since.is_none_or(|since| time(it) >= since)
                && until.is_none_or(|until| time(it) <= until)
        };
        if since.is_some() || until.is_some() {
            all.extend(past.iter().filter_map(|transition| of_transition(&call, transition)));
            // The history starts with the agent, and is bounded.
            let created: BTreeSet<_> = all
                .iter()
                .filter(|event| event["Action"] == "create")
                .map(|event| text(&event["id"]).to_owned())
                .collect();
            let older = call
                .containers()
                .await
                .ok()?
                .into_iter()
                .filter(|container| !created.contains(&container.id));
            all.extend(
                older.map(|container| creation(&container)).filter(|event| time(event) < opened),
            );
            all.sort_by_key(time);
            for event in all.iter().filter(|event| is_wanted(event)) {
                send_line(&to, event).await?;
            }
        }
        let mut end = std::pin::pin!(tokio::time::sleep(
            until.map_or(Duration::MAX, |it| Duration::from_nanos(it.saturating_sub(now_ns())))
        ));
        loop {
            // A client that has missed events is disconnected, and lists again.
            let event = tokio::select! {
                biased;
                transition = live.recv() => of_transition(&call, &*transition.ok()?),
                event = own.recv() => Some(event.ok()?),
                () = &mut end => return Some(()),
            };
            if let Some(event) = event.filter(is_wanted) {
                send_line(&to, &event).await?;
            }
        }
    }))
}
