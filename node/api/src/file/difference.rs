//! What a job is and what a file says it is to be, field by field. Pure.
//!
//! Fields are named as `starling conflicts` names them.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::spec::JobSpec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::access::redact::Redact as _;

/// Fields that job files call otherwise.
const CALLED: [(&str, &str); 3] =
    [("image.name", "image"), ("argv", "command"), ("count", "replicas")];

/// A field that changes; `null` is one that is not set. Its values are redacted, so they may be equal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    pub field: String,
    pub from: Value,
    pub to: Value,
}

/// What is to change; both without what agents add to a spec.
pub fn between(before: &JobSpec, after: &JobSpec) -> Vec<Difference> {
    let (names, shown) = compare(&[Some(before), Some(after)]);
    let describe = |name: &String| {
        let [from, to] =
            [&shown[0], &shown[1]].map(|side| side.get(name).cloned().unwrap_or_default());
        let field = short(name);
        let known = CALLED.iter().find(|(plain, _)| *plain == field);
        Difference { field: known.map_or(field, |(_, called)| called).to_owned(), from, to }
    };
    names.iter().map(describe).collect()
}

/// The paths at which the specs differ, and the redacted values of each spec by path.
pub fn compare(specs: &[Option<&JobSpec>]) -> (BTreeSet<String>, Vec<BTreeMap<String, Value>>) {
    let all: Vec<_> = specs.iter().map(|spec| spec.map(fields).unwrap_or_default()).collect();
    let differs = |name: &&String| {
        let values: Vec<_> =
            all.iter().map(|side| side.get(*name).unwrap_or(&Value::Null)).collect();
        values.iter().any(|value| *value != values[0])
    };
    let names = all.iter().flat_map(BTreeMap::keys).filter(differs).cloned().collect();
    let shown =
        specs.iter().map(|spec| spec.cloned().redacted().as_ref().map(fields).unwrap_or_default());
    (names, shown.collect())
}

impl Difference {
    /// The same for people.
    pub fn say(&self) -> String {
        if self.from == self.to {
            return format!("{}: changed", self.field);
        }
        let shown = |value: &Value| match value {
            Value::Null => "-".to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        format!("{}: {} -> {}", self.field, shown(&self.from), shown(&self.to))
    }
}

/// Every value of a spec by its path; what there is one of is not counted in it.
fn fields(spec: &JobSpec) -> BTreeMap<String, Value> {
    fn is_told_apart(items: &[Value]) -> bool {
        let names: BTreeSet<_> = items.iter().filter_map(|it| it["name"].as_str()).collect();
        matches!(items, [Value::Object(_)]) || (items.len() > 1 && names.len() == items.len())
    }
    fn add(path: &str, value: Value, to: &mut BTreeMap<String, Value>) {
        let within = |name: &str| {
            if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
        };
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                fields.into_iter().for_each(|(name, value)| add(&within(&name), value, to));
            }
            // A job has one group and one task as a rule; others go by their names.
            Value::Array(items) if is_told_apart(&items) => {
                for (place, item) in items.into_iter().enumerate() {
                    let name = item["name"].as_str().filter(|_| place > 0).map(within);
                    add(name.as_deref().unwrap_or(path), item, to);
                }
            }
            value => {
                to.insert(path.to_owned(), value);
            }
        }
    }
    let mut found = BTreeMap::new();
    add("", serde_json::to_value(spec).unwrap_or_default(), &mut found);
    found
}

/// What stands before the fields that people know, in the order in which it does. As a rule there
/// is one group of one task, and nobody named either.
const BEFORE: [&str; 6] = ["groups.", "tasks.", "run.", "container.", "process.", "root."];

/// A field of a spec as people call it: `image.name`.
pub fn short(path: &str) -> &str {
    BEFORE.iter().fold(path, |path, before| path.strip_prefix(before).unwrap_or(path))
}

#[cfg(test)]
mod tests {
    use gossip_core::container::{ContainerSpec, ImageSpec, RootSpec};
    use gossip_core::spec::{JobKind, Program, TaskSpec};

    use super::*;

    fn spec(image: &str, env: &[(&str, &str)], count: u32) -> JobSpec {
        let root = RootSpec::Image(ImageSpec::named(image.to_owned()));
        let container = ContainerSpec::new(root, vec!["serve".to_owned()]);
        let mut task = TaskSpec::of(Program::Container(Box::new(container)));
        task.env =
            env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        JobSpec::of_task("web".to_owned(), JobKind::Service, count, task)
    }

    #[test]
    fn only_what_differs_is_named_and_in_words_that_people_know() {
        let before = spec("app:1", &[("LEVEL", "info"), ("OLD", "x")], 2);
        assert_eq!(between(&before, &before), []);
        let told = between(&before, &spec("app:2", &[("LEVEL", "debug")], 5));
        let told: Vec<_> = told.iter().map(Difference::say).collect();
        let expected = [
            "replicas: 2 -> 5",
            "env.LEVEL: changed",
            "env.OLD: <redacted> -> -",
            "image: app:1 -> app:2",
        ];
        assert_eq!(told, expected);
    }
}
