//! Tracks which keys of a service or resource were translated, so that none is ignored silently.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::canonical::{milliseconds, text};
use super::{Project, entries, invalid};
use crate::types::Complaint;

/// The first parts of keys that the specification has. Those that are left over get a warning.
const KNOWN: &str = "annotations attach blkio_config build cgroup cgroup_parent cpu_count \
    cpu_percent cpu_period \
    cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares credential_spec deploy develop \
    domainname \
    driver driver_opts enable_ipv4 enable_ipv6 external_links healthcheck ipam ipc isolation \
    logging \
    mac_address mem_swappiness memswap_limit networks oom_kill_disable \
    pull_policy pull_refresh_after runtime stdin_open storage_opt tty";

/// The keys of a service or resource that are still to be translated, and the fields made so far.
pub(super) struct Keys<'a> {
    pub(super) project: &'a Project,
    pub(super) path: String,
    pub(super) left: Value,
    pub(super) fields: Map<String, Value>,
    /// The key that each field came from.
    pub(super) origins: BTreeMap<String, String>,
    warnings: Vec<String>,
}

impl<'a> Keys<'a> {
    pub(super) fn new(project: &'a Project, path: String, value: &Value) -> Self {
        Self {
            project,
            path,
            left: value.clone(),
            fields: Map::new(),
            origins: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    /// Removes a value if it is acceptable; null otherwise.
    pub(super) fn take_if(&mut self, key: &str, is_acceptable: impl Fn(&Value) -> bool) -> Value {
        let value = self.left.pointer_mut(&format!("/{}", key.replace('.', "/")));
        value.filter(|it| is_acceptable(it)).map(Value::take).unwrap_or_default()
    }

    pub(super) fn take(&mut self, key: &str) -> Value {
        self.take_if(key, |_| true)
    }

    pub(super) fn text(&mut self, key: &str) -> Option<String> {
        text(&self.take_if(key, |it| text(it).is_ok())).ok().filter(|it| !it.is_empty())
    }

    /// The entries of a mapping that have a value.
    pub(super) fn texts(&mut self, key: &str) -> BTreeMap<String, String> {
        entries(&self.take(key))
            .filter_map(|(name, it)| Some((name.clone(), it.as_str()?.to_owned())))
            .collect()
    }

    pub(super) fn set(&mut self, key: &str, field: &str, value: Value) {
        if !value.is_null() && value != "" {
            self.fields.insert(field.to_owned(), value);
            self.origins.insert(field.to_owned(), key.to_owned());
        }
    }

    pub(super) fn push(&mut self, key: &str, field: &str, item: String) {
        let mut all = match self.fields.remove(field) {
            Some(Value::Array(all)) => all,
            other => Vec::from_iter(other),
        };
        all.push(item.into());
        self.set(key, field, all.into());
    }

    pub(super) fn copy(&mut self, key: &str, field: &str) {
        let value = self.take(key);
        self.set(key, field, value);
    }

    pub(super) fn copy_duration(&mut self, key: &str, field: &str) {
        let value = milliseconds(&self.take(key)).map(|it| format!("{it}ms"));
        self.set(key, field, json!(value));
    }

    fn locate(&self, key: &str, message: &str) -> String {
        self.project.document.locate(format!("{}.{key}", self.path).trim_end_matches('.'), message)
    }

    pub(super) fn warn(&mut self, key: &str, message: &str) {
        self.warnings.push(self.locate(key, message));
    }

    pub(super) fn fail(&self, key: &str, message: &str) -> Complaint {
        invalid(self.locate(key, message))
    }

    /// Warns of the keys of a list item that are not among `known`.
    pub(super) fn warn_of_others(&mut self, key: &str, item: &Value, known: &str) {
        let is_known = |name: &str| known.split(' ').any(|it| it == name) || name.starts_with("x-");
        for (name, _) in entries(item).filter(|(name, _)| !is_known(name)) {
            self.warn(&format!("{key}.{name}"), "this key is not supported, and has no effect");
        }
    }

    /// Reports what was not translated. Returns all warnings.
    pub(super) fn finish(mut self) -> Result<Vec<String>, Complaint> {
        let left = self.left.take();
        let mut pending: Vec<_> = entries(&left).map(|(key, it)| (key.clone(), it)).collect();
        while let Some((key, value)) = pending.pop() {
            let first = key.split('.').next().unwrap_or_default();
            match value {
                _ if value.is_null() || key.split('.').any(|it| it.starts_with("x-")) => {}
                _ if !KNOWN.split_whitespace().any(|it| it == first) => {
                    return Err(self.fail(&key, "unknown key, or a value of the wrong type"));
                }
                Value::Object(inner) => {
                    pending.extend(inner.iter().map(|(name, it)| (format!("{key}.{name}"), it)))
                }
                _ => self.warn(&key, "this key or value is not supported, and has no effect"),
            }
        }
        Ok(self.warnings)
    }
}
