//! Finds the schedules that start no runs.

use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::spec::JobSpec;

use super::View;
use crate::jobs::cron;
use crate::policy::{job_status, once, placer};
use crate::problems::{Code, Condition};

/// How late a run may be, and by how much the clocks of two nodes may differ.
const GRACE_MS: u64 = 45_000;

impl View<'_> {
    pub(super) fn missed_run(
        self,
        now: WallTime,
        job: &JobId,
        spec: &JobSpec,
    ) -> Option<Condition> {
        let (cluster, name, schedule) = (self.cluster, spec.reference(), spec.schedule.as_ref()?);
        let is_known = |due: &WallTime| cluster.state().job(&JobId::of_run(job, *due)).is_some();
        let next = schedule.next(WallTime(now.0 + GRACE_MS))?;
        let (cause, hint) = if next <= schedule.since || is_known(&next) {
            let cause = format!(
                "{name} starts no run at {}, because the clock has already been past that time",
                schedule.show(next)
            );
            (cause, "set the clock; if it is right, remove the job and create it again".to_owned())
        } else {
            cron::due_times(cluster, schedule, now)
                .take_while(|due| !is_known(due))
                .find(|due| due.0 + GRACE_MS <= now.0)?;
            let (why, hint) = self.why_missed(job, spec);
            (format!("{name} has missed a run: {why}"), hint)
        };
        Some(
            Condition::new(Code::ScheduledRunMissed, &name, cause, hint)
                .of_job(*job, &spec.namespace)
                .in_project(spec.project()),
        )
    }

    /// Why no reachable node may start the runs of a schedule.
    pub(crate) fn schedule_obstacle(self, job: &JobId) -> Option<String> {
        let cluster = self.cluster;
        let (_, spec) = cluster.state().spec_of(job)?;
        let is_scheduled = spec.schedule.as_ref().is_some_and(|schedule| !schedule.is_never());
        if !is_scheduled || !cluster.state().job(job)?.is_live() {
            return None;
        }
        let no_side = || once::lacks_side(cluster).filter(|_| once::needs_side(spec));
        placer::lacks_placer(cluster, job).or_else(no_side)
    }

    fn why_missed(self, job: &JobId, spec: &JobSpec) -> (String, String) {
        let cluster = self.cluster;
        let active =
            cron::runs_of(cluster, job).filter(|(_, run)| !job_status::is_over(cluster, run));
        if let Some(why) = self.schedule_obstacle(job) {
            let (why, hint) = why.split_once("; ").unwrap_or((&why, "see `starling status`"));
            (why.to_owned(), hint.to_owned())
        } else if let Some((_, run)) =
            active.max().and_then(|(_, run)| cluster.state().spec_of(&run))
        {
            let run = run.reference();
            let hint =
                format!("see `starling logs {run}`; `starling stop {run}` lets the next run start");
            (format!("the earlier run {run} has not ended"), hint)
        } else {
            let hint = format!(
                "check the nodes' clocks; `starling dispatch {}` runs it now",
                spec.reference()
            );
            ("no node started it in time".to_owned(), hint)
        }
    }
}
