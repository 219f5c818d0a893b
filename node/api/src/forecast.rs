//! Where the replicas of a job would run if it were submitted now.

use std::collections::BTreeMap;

use gossip_core::id::JobId;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use starling_core::promise::Promise;

/// A job that may be submitted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Proposal {
    /// What it would be.
    #[schemars(with = "Map<String, Value>")]
    pub spec: JobSpec,
    /// Which job is to become so; none, where it is a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub job: Option<JobId>,
}

/// What would come of it, if it came now.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Forecast {
    /// How many copies that there are not yet each node would get, by its name.
    pub places: BTreeMap<String, u32>,
    /// Copies that no node has room for now.
    pub open: u32,
    /// Where the copies that there are would be replaced: who could run their successors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successors: Option<Successors>,
    /// Who would take no more, and why.
    pub declines: Vec<(String, String)>,
    /// Who did not answer, and why.
    pub unknown: Vec<(String, String)>,
    /// What its copies may count on when a node is lost.
    #[schemars(with = "Value")]
    pub promise: Promise,
}

/// Who could run the next version of a service, by their names. Which of them gets a copy is decided
/// when its turn comes, by what is free then.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Successors {
    /// Those that have room for one beside all that runs.
    pub now: Vec<String>,
    /// Those where something has to go first, as an older copy may.
    pub later: Vec<String>,
    /// The others, and why.
    pub never: Vec<(String, String)>,
}

impl Successors {
    fn say(&self) -> Vec<String> {
        if self.now.is_empty() && self.later.is_empty() {
            let whys = self.never.iter().map(|(node, why)| format!("  {node}: {why}"));
            return ["no node could run the next version".to_owned()]
                .into_iter()
                .chain(whys)
                .collect();
        }
        let all = [(&self.now, ""), (&self.later, " once there is capacity")].into_iter();
        all.filter(|(nodes, _)| !nodes.is_empty())
            .map(|(nodes, when)| {
                format!("the next version could run{when} on {}", nodes.join(", "))
            })
            .collect()
    }
}

impl Forecast {
    /// The same for people, a line each.
    pub fn say(&self, spec: &JobSpec) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(schedule) = &spec.schedule {
            let when =
                if schedule.is_never() { "when it is dispatched" } else { schedule.cron.as_str() };
            lines.push(format!("runs on a schedule: {when}"));
        }
        if !spec.after.is_empty() {
            lines.push(format!("starts after {}", spec.after.join(", ")));
        }
        if let Some(name) = spec.groups.iter().find_map(GroupSpec::joins) {
            lines.push(format!("each replica runs with the matching replica of {name}"));
            return lines;
        }
        lines.extend(self.successors.iter().flat_map(Successors::say));
        if !self.places.is_empty() {
            let each = self.places.iter().map(|(node, copies)| format!("{copies} on {node}"));
            lines.push(format!("would run now: {}", each.collect::<Vec<_>>().join(", ")));
        }
        if self.open > 0 {
            lines.push(match spec.kind {
                _ if self.places.is_empty() => format!("no node has capacity for {}", self.open),
                JobKind::Batch => format!("{} more would be queued", self.open),
                JobKind::Service => format!("no capacity for {} more", self.open),
            });
            let whys = self.declines.iter().chain(&self.unknown);
            lines.extend(whys.map(|(node, why)| format!("  {node}: {why}")));
        }
        lines.push(self.promise.say(spec));
        lines
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use gossip_core::spec::{Program, TaskSpec};
    use starling_core::promise::Promise;

    use super::*;

    #[test]
    fn what_finds_no_room_is_said_with_the_reasons() {
        let task = TaskSpec::of(Program::process(vec!["x".to_owned()], None));
        let spec = JobSpec::of_task("web".to_owned(), JobKind::Service, 3, task);
        let forecast = |open| Forecast {
            places: BTreeMap::from([("h1".to_owned(), 2), ("h2".to_owned(), 1)]),
            open,
            successors: None,
            declines: vec![("h3".to_owned(), "cpu 1 < 4".to_owned())],
            unknown: vec![("h4".to_owned(), "silent for 9s".to_owned())],
            promise: Promise::of(&spec, &Default::default()),
        };
        let all = forecast(0).say(&spec);
        assert_eq!(all.len(), 2, "{all:?}");
        assert_eq!(all[0], "would run now: 2 on h1, 1 on h2");
        let short = forecast(4).say(&spec);
        assert_eq!(
            short[1..4],
            ["no capacity for 4 more", "  h3: cpu 1 < 4", "  h4: silent for 9s"]
        );
    }
}
