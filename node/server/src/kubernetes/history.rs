//! Remembers what clients have been sent, so that a watch can resume from a `resourceVersion`.
//!
//! Versions have no order, so changes cannot be replayed. Instead, a version identifies the objects
//! that the client knew when it received that version, and the watch sends what differs now.
//!
//! An object's version can occur several times, with different objects around it. The client may be
//! at any of those points, so every object on which they disagree is sent again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use starling_api::frameworks::kubernetes::meta;

/// Limits on the lists, writes and closed watches that are kept. The newest is always kept.
const CLOSED_MAX: usize = 512;
const CLOSED_BYTES_MAX: usize = 8 << 20;
/// How many of a watch's latest events it can be resumed from.
const STEPS_MAX: usize = 256;
/// Limits on the terminating pods that are kept.
const AWAITED_MAX: usize = 16;
const AWAITED_FOR: Duration = Duration::from_secs(5);

/// The estimated memory of an entry without its metadata.
const ENTRY_BYTES: usize = 192;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Scope {
    /// The caller's name, and the namespace that it is limited to.
    pub(super) caller: (String, Option<String>),
    pub(super) kind: &'static str,
    pub(super) namespace: Option<String>,
}

#[derive(PartialEq, Eq)]
pub(super) struct Key {
    pub(super) scope: Scope,
    pub(super) selectors: [String; 2],
}

/// What a client knows of one object.
#[derive(Clone)]
pub(super) struct Entry {
    /// `None` if the client may have any version.
    pub(super) version: Option<String>,
    /// JSON text, which is much smaller than a `Value`.
    metadata: Arc<str>,
}

impl Entry {
    fn of(object: &Value) -> Self {
        let mut metadata = json!({});
        for field in ["name", "namespace", "uid", "labels"] {
            if let Some(value) = object["metadata"].get(field) {
                metadata[field] = value.clone();
            }
        }
        let version = Some(meta(object, "resourceVersion").to_owned());
        Self { version, metadata: metadata.to_string().into() }
    }

    pub(super) fn metadata(&self) -> Value {
        serde_json::from_str(&self.metadata).unwrap_or_default()
    }
}

/// Entries by uid.
pub(super) type Known = BTreeMap<String, Entry>;

pub(super) fn known(objects: &[Value]) -> Known {
    objects.iter().map(|object| (meta(object, "uid").to_owned(), Entry::of(object))).collect()
}

/// A version that identifies one point only.
fn unique_version() -> String {
    (rand::random::<u64>() >> 1).to_string()
}

struct Step {
    version: String,
    /// The uid that the event changed, and its previous entry.
    undo: Option<(String, Option<Entry>)>,
}

/// What one response has sent.
struct Log {
    scope: Scope,
    /// `None` for the response to a write.
    selectors: Option<[String; 2]>,
    known: Known,
    /// Newest first.
    steps: VecDeque<Step>,
}

type SharedLog = Arc<Mutex<Log>>;

impl Log {
    fn new(scope: Scope, selectors: Option<[String; 2]>, known: Known, version: &str) -> Self {
        let steps = VecDeque::from([Step { version: version.to_owned(), undo: None }]);
        Self { scope, selectors, known, steps }
    }

    fn push(&mut self, step: Step) {
        self.steps.truncate(STEPS_MAX - 1);
        self.steps.push_front(step);
    }

    fn bytes(&self) -> usize {
        let undone = self.steps.iter().filter_map(|step| step.undo.as_ref()?.1.as_ref());
        let metadata = self.known.values().chain(undone).map(|entry| entry.metadata.len());
        let query = self.selectors.iter().flatten().chain(&self.scope.namespace).map(String::len);
        metadata.chain(query).sum::<usize>() + (self.known.len() + self.steps.len()) * ENTRY_BYTES
    }

    /// Merges the client's state at each occurrence of `version` into `found`.
    fn rewind(&self, version: &str, found: &mut Option<Known>) {
        let Some(oldest) = self.steps.iter().rposition(|step| step.version == version) else {
            return;
        };
        let mut known = self.known.clone();
        for step in self.steps.range(..=oldest) {
            if step.version == version {
                merge(found.get_or_insert_with(|| known.clone()), &known);
            }
            match &step.undo {
                Some((uid, Some(previous))) => _ = known.insert(uid.clone(), previous.clone()),
                Some((uid, None)) => _ = known.remove(uid),
                None => {}
            }
        }
    }
}

fn merge(merged: &mut Known, other: &Known) {
    for (uid, entry) in merged.iter_mut() {
        if other.get(uid).is_none_or(|rival| rival.version != entry.version) {
            entry.version = None;
        }
    }
    for (uid, entry) in other {
        merged.entry(uid.clone()).or_insert_with(|| Entry { version: None, ..entry.clone() });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
pub(super) struct History {
    /// Includes open watches: a client may reconnect before its old connection is seen to close.
    logs: Mutex<Vec<Weak<Mutex<Log>>>>,
    /// Keeps logs alive, with their sizes. Newest first.
    closed: Mutex<VecDeque<(SharedLog, usize)>>,
    /// The pods that were last listed by name while they were terminating. Newest first.
    awaited: Mutex<VecDeque<(Key, Instant, Value)>>,
}

impl History {
    /// Returns the version of the list.
    pub(super) fn record_list(&self, key: Key, objects: &[Value]) -> String {
        let version = unique_version();
        self.close(self.open(Log::new(key.scope, Some(key.selectors), known(objects), &version)));
        version
    }

    pub(super) fn record_awaited(&self, key: Key, pod: Value) {
        let mut awaited = lock(&self.awaited);
        awaited.retain(|(other, at, _)| *other != key && at.elapsed() < AWAITED_FOR);
        awaited.truncate(AWAITED_MAX - 1);
        awaited.push_front((key, Instant::now(), pod));
    }

    /// The terminating pod of the client's last list, if another has its name by now.
    ///
    /// To wait for a deletion, kubectl lists the pod and then starts an informer, which accepts any
    /// version. If that began with the successor, it would wait forever.
    pub(super) fn take_replaced(&self, key: &Key, present: &[Value]) -> Option<Value> {
        let mut awaited = lock(&self.awaited);
        let at = awaited.iter().position(|(other, ..)| other == key)?;
        let (_, listed, pod) = awaited.remove(at)?;
        (listed.elapsed() < AWAITED_FOR && meta(present.first()?, "uid") != meta(&pod, "uid"))
            .then_some(pod)
    }

    pub(super) fn record_write(&self, scope: Scope, object: &Value) {
        let known = known(std::slice::from_ref(object));
        self.close(self.open(Log::new(scope, None, known, meta(object, "resourceVersion"))));
    }

    /// Starts recording a watch whose client knows `known` at `version`.
    pub(super) fn record_watch(
        self: &Arc<Self>,
        key: Key,
        known: Known,
        version: &str,
    ) -> Recorder {
        let log = self.open(Log::new(key.scope, Some(key.selectors), known, version));
        Recorder { history: Arc::clone(self), log }
    }

    /// What the client knew when a list or watch sent it this version.
    pub(super) fn find_read(&self, key: &Key, version: &str) -> Option<Known> {
        self.find(&key.scope, Some(&key.selectors), version)
    }

    /// The object that a write returned with this version.
    pub(super) fn find_write(&self, scope: &Scope, version: &str) -> Option<Known> {
        self.find(scope, None, version)
    }

    fn find(&self, scope: &Scope, selectors: Option<&[String; 2]>, version: &str) -> Option<Known> {
        let logs: Vec<_> = lock(&self.logs).iter().filter_map(Weak::upgrade).collect();
        let mut found = None;
        for log in logs {
            let log = lock(&log);
            if log.scope == *scope && log.selectors.as_ref() == selectors {
                log.rewind(version, &mut found);
            }
        }
        found
    }

    fn open(&self, log: Log) -> SharedLog {
        let (log, mut logs) = (Arc::new(Mutex::new(log)), lock(&self.logs));
        logs.retain(|other| other.strong_count() > 0);
        logs.push(Arc::downgrade(&log));
        log
    }

    fn close(&self, log: SharedLog) {
        let bytes = lock(&log).bytes();
        let (mut closed, mut total) = (lock(&self.closed), bytes);
        closed.truncate(CLOSED_MAX - 1);
        closed.retain(|(_, size)| {
            total += *size;
            total <= CLOSED_BYTES_MAX
        });
        closed.push_front((log, bytes));
    }
}

/// Records the events of an open watch.
pub(super) struct Recorder {
    history: Arc<History>,
    log: SharedLog,
}

impl Recorder {
    pub(super) fn entry(&self, uid: &str) -> Option<Entry> {
        lock(&self.log).known.get(uid).cloned()
    }

    pub(super) fn update(&self, object: &Value) {
        let (uid, mut log) = (meta(object, "uid").to_owned(), lock(&self.log));
        let previous = log.known.insert(uid.clone(), Entry::of(object));
        let version = meta(object, "resourceVersion").to_owned();
        log.push(Step { version, undo: Some((uid, previous)) });
    }

    /// Returns the version of the deletion.
    pub(super) fn delete(&self, uid: &str) -> String {
        let (version, mut log) = (unique_version(), lock(&self.log));
        let undo = Some((uid.to_owned(), log.known.remove(uid)));
        log.push(Step { version: version.clone(), undo });
        version
    }

    /// Returns a version for the present point.
    pub(super) fn bookmark(&self) -> String {
        let version = unique_version();
        lock(&self.log).push(Step { version: version.clone(), undo: None });
        version
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.history.close(Arc::clone(&self.log));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(caller: &str) -> Key {
        let scope = Scope { caller: (caller.to_owned(), None), kind: "Pod", namespace: None };
        Key { scope, selectors: Default::default() }
    }

    fn versions(history: &History, version: &str) -> Value {
        let known = history.find_read(&key("ann"), version).expect("a recorded version");
        known.into_iter().map(|(uid, entry)| (uid, json!(entry.version))).collect()
    }

    #[test]
    fn a_version_gives_what_the_client_knew() {
        let history = Arc::new(History::default());
        let watch = history.record_watch(key("ann"), Known::new(), "");
        for (uid, version) in [("a", "1"), ("b", "2"), ("a", "3"), ("a", "1")] {
            watch.update(&json!({ "metadata": { "uid": uid, "resourceVersion": version } }));
        }
        let deleted = watch.delete("a");
        assert_eq!(versions(&history, "2"), json!({ "a": "1", "b": "2" }));
        drop(watch);
        assert_eq!(versions(&history, &deleted), json!({ "b": "2" }));
        // This version was sent both before and after `b`.
        assert_eq!(versions(&history, "1"), json!({ "a": "1", "b": null }));
        assert!(history.find_read(&key("bob"), "2").is_none());
    }

    #[test]
    fn old_lists_expire_and_open_watches_do_not() {
        let history = Arc::new(History::default());
        let _watch = history.record_watch(key("ann"), Known::new(), "1");
        let oldest = history.record_list(key("ann"), &[]);
        for _ in 0..CLOSED_MAX {
            history.record_list(key("ann"), &[]);
        }
        assert!(history.find_read(&key("ann"), &oldest).is_none());
        assert_eq!(versions(&history, "1"), json!({}));
    }
}
