//! What a job is and what a file says it is to be, field by field. Pure.
//!
//! Fields are named as `starling conflicts` names them.

use std::collections::BTreeSet;

use gossip_core::spec::JobSpec;
use serde::Serialize;
use serde_json::Value;

use crate::api::conflicts::fields;
use crate::cli::conflicts::short;

/// Fields that job files call otherwise.
const CALLED: [(&str, &str); 3] =
    [("image.name", "image"), ("argv", "command"), ("count", "replicas")];

/// A field that is to be another; `null` is one that nobody said.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Difference {
    pub(super) field: String,
    pub(super) from: Value,
    pub(super) to: Value,
}

/// What is to change; both without what agents add to a spec.
pub(super) fn between(before: &JobSpec, after: &JobSpec) -> Vec<Difference> {
    let (before, after) = (fields(before), fields(after));
    let names: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let all = names.into_iter().map(|name| {
        let [from, to] = [&before, &after].map(|it| it.get(name).cloned().unwrap_or_default());
        let field = short(name);
        let known = CALLED.iter().find(|(plain, _)| *plain == field);
        Difference { field: known.map_or(field, |(_, called)| called).to_owned(), from, to }
    });
    all.filter(|it| it.from != it.to).collect()
}

impl Difference {
    /// The same for people.
    pub(super) fn say(&self) -> String {
        let shown = |value: &Value| match value {
            Value::Null => "-".to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        format!("{}: {} -> {}", self.field, shown(&self.from), shown(&self.to))
    }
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
            "env.LEVEL: info -> debug",
            "env.OLD: x -> -",
            "image: app:1 -> app:2",
        ];
        assert_eq!(told, expected);
    }
}
