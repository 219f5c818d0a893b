//! `plan`: what `deploy` would do with a file, where the copies would run, and what they may
//! count on when a node is lost. Does nothing.

use std::path::PathBuf;

use clap::Args;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};

use super::difference::{Difference, between};
use super::{Done, Job, bare, look, outcome, read_jobs};
use crate::api::forecast::{Forecast, Proposal, Successors};
use crate::cli::client::{Client, Patience};
use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::cli::stop::first;

/// The flags of `plan`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PlanArgs {
    /// A job file, TOML or JSON; - to read it from the standard input
    pub(super) file: PathBuf,
}

/// `starling plan`.
pub(crate) async fn plan(args: PlanArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let mut exit = 0;
    for job in read_jobs(&args.file, client, out)? {
        if let Err(failed) = one(job, client, out).await {
            exit = first(exit, failed.report_one(out.format.failures())?);
        }
    }
    Ok(exit)
}

async fn one(job: Job, client: &mut Client, out: Output) -> Result<(), Failed> {
    let Job { spec, .. } = job;
    let name = spec.reference();
    let known = look(&spec, client).await?;
    let spec = super::as_it_stands(spec, known.as_ref());
    let done = outcome(&name, &spec, known.as_ref(), true)?;
    let id = known.as_ref().map(|known| known.view.id);
    let forecast: Option<Forecast> = if matches!(done, Done::Started | Done::Updated) {
        let proposal = Proposal { spec: spec.clone(), job: id.filter(|_| done == Done::Updated) };
        Some(client.post("/v1/plan", &proposal, Patience::Ordinary).await?.parse()?)
    } else {
        None
    };
    let old = known.and_then(|known| known.spec).filter(|_| done == Done::Updated);
    let plain = |spec: &JobSpec, old: &JobSpec| bare(spec, old.version, true);
    let changes = old.map(|old| between(&plain(&old, &old), &plain(&spec, &old)));
    let changes = changes.unwrap_or_default();
    match out.format {
        Format::Quiet => out.line(&name),
        Format::Json => {
            let document = serde_json::json!({
                "name": name, "job": id, "done": done.word(), "dry_run": true,
                "changes": changes, "forecast": forecast, "spec": spec,
            });
            out.json(document.to_string().as_bytes())
        }
        Format::Human => {
            out.line(&done.foretell(&name))?;
            let lines = changes.iter().map(Difference::say);
            let mut lines = lines.chain(forecast.iter().flat_map(|forecast| forecast.say(&spec)));
            lines.try_for_each(|line| out.line(&format!("  {line}")))
        }
    }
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
        let all = [(&self.now, ""), (&self.later, " once there is room")].into_iter();
        all.filter(|(nodes, _)| !nodes.is_empty())
            .map(|(nodes, when)| {
                format!("the next version could run{when} on {}", nodes.join(", "))
            })
            .collect()
    }
}

impl Forecast {
    /// The same for people, a line each.
    fn say(&self, spec: &JobSpec) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(schedule) = &spec.schedule {
            let when =
                if schedule.is_never() { "when it is dispatched" } else { schedule.cron.as_str() };
            lines.push(format!("each run begins at its time: {when}"));
        }
        if !spec.after.is_empty() {
            lines.push(format!("starts after {}", spec.after.join(", ")));
        }
        if let Some(name) = spec.groups.iter().find_map(GroupSpec::joins) {
            lines.push(format!("each copy runs where that of {name} does"));
            return lines;
        }
        lines.extend(self.successors.iter().flat_map(Successors::say));
        if !self.places.is_empty() {
            let each = self.places.iter().map(|(node, copies)| format!("{copies} on {node}"));
            lines.push(format!("would run now: {}", each.collect::<Vec<_>>().join(", ")));
        }
        if self.open > 0 {
            lines.push(match spec.kind {
                _ if self.places.is_empty() => format!("no node has room for {}", self.open),
                JobKind::Batch => format!("{} more wait for their turn", self.open),
                JobKind::Service => format!("{} more find no room", self.open),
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
            promise: Promise::of(&spec),
        };
        let all = forecast(0).say(&spec);
        assert_eq!(all.len(), 2, "{all:?}");
        assert_eq!(all[0], "would run now: 2 on h1, 1 on h2");
        let short = forecast(4).say(&spec);
        assert_eq!(short[1..4], ["4 more find no room", "  h3: cpu 1 < 4", "  h4: silent for 9s"]);
    }
}
