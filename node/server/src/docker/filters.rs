//! The `filters` parameter of lists.

use std::collections::BTreeMap;

use gossip_core::spec::PROJECT_LABEL;
use serde_json::Value;
use starling_agent::host::clock::wall_now;
use starling_api::times::parse_moment;

use super::{Refusal, entries, text, words};

#[derive(Debug, Default)]
pub(super) struct Filters(BTreeMap<String, Vec<String>>);

impl Filters {
    /// Milliseconds since 1970. Only older objects pass.
    pub(super) fn until_ms(&self) -> Result<u64, Refusal> {
        let Some(until) = self.values("until").first() else { return Ok(u64::MAX) };
        parse_moment(until, wall_now()).map(|ns| ns / 1_000_000).map_err(Refusal::bad)
    }

    /// Each name has a list of values, or an object whose keys are the values.
    fn parse_any(json: &str) -> Result<Self, String> {
        let given: BTreeMap<String, Value> =
            serde_json::from_str(json).map_err(|error| format!("invalid filter: {error}"))?;
        let values = |value: &Value| {
            words(value).into_iter().chain(entries(value).map(|it| it.0.clone())).collect()
        };
        Ok(Self(given.iter().map(|(name, value)| (name.clone(), values(value))).collect()))
    }

    pub(super) fn parse(json: &str, known: &[&str]) -> Result<Self, String> {
        let filters = Self::parse_any(json)?;
        if let Some(unknown) = filters.0.keys().find(|it| !known.contains(&it.as_str())) {
            return Err(format!(
                "invalid filter '{unknown}'; the supported ones are {}",
                known.join(", ")
            ));
        }
        Ok(filters)
    }

    /// The Compose project that they select.
    pub(super) fn project(json: &str) -> Option<String> {
        let name =
            |label: &String| Some(label.strip_prefix(PROJECT_LABEL)?.strip_prefix('=')?.to_owned());
        Self::parse_any(json).ok()?.values("label").iter().find_map(name)
    }

    pub(super) fn values(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Whether the filter is absent, or one of its values passes.
    pub(super) fn any(&self, name: &str, passes: impl Fn(&str) -> bool) -> bool {
        self.values(name).is_empty() || self.values(name).iter().any(|it| passes(it))
    }

    pub(super) fn is(&self, name: &str, value: &str) -> bool {
        self.any(name, |it| it == value)
    }

    pub(super) fn is_true(&self, name: &str, value: bool) -> bool {
        self.any(name, |it| ["true", "1"].contains(&it) == value)
    }

    /// Matches a part of a name. Of regular expressions, only `^` and `$` are understood.
    pub(super) fn has_name(&self, name: &str) -> bool {
        self.any("name", |pattern| {
            let part = pattern
                .trim_start_matches('^')
                .trim_start_matches("/?")
                .trim_start_matches('/')
                .trim_end_matches('$')
                .replace("\\.", ".");
            match (pattern.starts_with('^'), pattern.ends_with('$')) {
                (true, true) => name == part,
                (true, false) => name.starts_with(&part),
                (false, true) => name.ends_with(&part),
                (false, false) => name.contains(&part),
            }
        })
    }

    pub(super) fn has_labels(&self, labels: &Value) -> bool {
        let has = |wanted: &String| match wanted.split_once('=') {
            Some((name, value)) => labels.get(name).is_some_and(|it| text(it) == value),
            None => labels.get(wanted).is_some(),
        };
        self.values("label").iter().all(has) && !self.values("label!").iter().any(has)
    }
}
