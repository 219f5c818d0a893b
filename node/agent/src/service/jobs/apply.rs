//! Applies a whole job file, or reports what applying it would do.

use std::collections::BTreeSet;

use gossip_core::id::JobId;
use gossip_core::spec::JobSpec;
use starling_api::access::Role;
use starling_api::deploy::{ApplyReport, ApplyRequest, JobReport, Step};
use starling_api::file::build::{Job, self_contained};
use starling_api::file::{self, JOBS_MAX, order};
use starling_api::types::{Accepted, Change, JobDetail, Submission};
use starling_core::Core;
use starling_core::effect::Ack;

use super::forecast::{Reserved, predict};
use super::{bad, check, find, job_detail, take};
use crate::images::manage;
use crate::service::error::{ErrorKind, ServiceError};
use crate::service::{Completion, Principal, Service};
use crate::tasks::request::check_flags;

impl Service {
    /// Reports the changed fields and the likely placement of each job. Changes nothing.
    pub async fn diff(
        &self,
        principal: &Principal,
        request: ApplyRequest,
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Viewer, "diff")?;
        let (mut items, mut reserved) = (Vec::new(), Reserved::default());
        for mut step in self.steps(principal, request, Step::for_diff).await? {
            if let Some(proposal) = step.proposal() {
                match predict(self, proposal, &mut reserved).await {
                    Ok(forecast) => step.report.forecast = Some(forecast),
                    Err(error) => {
                        step.report = JobReport::failed(step.spec.reference(), error.complaint())
                    }
                }
            }
            items.push(step.report);
        }
        Ok(ApplyReport { items })
    }

    /// Reports which jobs `apply` would write, so that a client can pull their images first.
    pub async fn check_apply(
        &self,
        principal: &Principal,
        request: ApplyRequest,
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Viewer, "check_apply")?;
        let steps = self.steps(principal, request, Step::for_apply).await?;
        Ok(ApplyReport { items: steps.into_iter().map(|step| step.report).collect() })
    }

    /// Submits or updates each job, in dependency order.
    ///
    /// An invalid job or a missing image fails the call before anything is written. A write that
    /// fails later is reported in its item, and only blocks the jobs that start after it.
    pub async fn apply(
        &self,
        principal: &Principal,
        ack: Ack,
        request: ApplyRequest,
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Deployer, "apply")?;
        let mut ready = Vec::new();
        for mut step in self.steps(principal, request, Step::for_apply).await? {
            if let Some(error) = step.report.error.take() {
                return Err(ServiceError::conflict(error));
            }
            let mut notices = Vec::new();
            if step.report.is_change() {
                take(&mut step.spec, None);
                check(&step.spec)?;
                crate::service::objects::check_references(self, &step.spec).await?;
                notices = manage::pin(self, &mut step.spec).await?;
            }
            ready.push((step, notices));
        }
        let mut report = ApplyReport::default();
        for (step, notices) in ready {
            let item = match report.blocked(&step.spec) {
                Some(blocked) => blocked,
                None if step.report.is_change() => {
                    self.write_step(principal, ack, step, notices).await
                }
                None => step.report,
            };
            report.items.push(item);
        }
        Ok(report)
    }

    #[tracing::instrument(skip_all, fields(job = tracing::field::Empty))]
    async fn write_step(
        &self,
        principal: &Principal,
        ack: Ack,
        step: Step,
        notices: Vec<String>,
    ) -> JobReport {
        let Step { spec, replaces, report } = step;
        let written = match replaces {
            Some((job, over)) => {
                self.update_job(principal, job.to_string(), ack, Change { spec, over }).await
            }
            None => self.submit_or_continue(principal, ack, spec, report.job).await,
        };
        match written {
            Ok((completion, mut accepted)) => {
                accepted.notices.extend(notices);
                report.written((completion == Completion::Accepted).then_some(accepted))
            }
            Err(error) => JobReport::failed(report.name, error.complaint()),
        }
    }

    /// A job that replaces an ended one with anonymous volumes keeps those volumes.
    async fn submit_or_continue(
        &self,
        principal: &Principal,
        ack: Ack,
        spec: JobSpec,
        ended: Option<JobId>,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let with_data = move |core: &Core, _| {
            let job = core.state().lineage(&ended?).pop().filter(|last| Some(*last) == ended)?;
            let (_, old) = core.state().spec_of(&job)?;
            old.has_anonymous_volumes().then(|| (job, old.owner.clone()))
        };
        match self.agent.look(with_data).await? {
            Some((job, owner)) => {
                self.continue_job(principal, job, JobSpec { owner, ..spec }, ack).await
            }
            None => self.submit_spec(principal, ack, Submission::new(spec, None)).await,
        }
    }

    #[tracing::instrument(skip_all)]
    async fn steps(
        &self,
        principal: &Principal,
        request: ApplyRequest,
        decide: fn(JobSpec, Option<&JobDetail>) -> Step,
    ) -> Result<Vec<Step>, ServiceError> {
        // A job that another node just accepted may be on its way. All lookups share one wait.
        let deadline = tokio::time::Instant::now() + find::UNHEARD_FOR;
        let mut steps = Vec::new();
        for Job { mut spec, .. } in sorted_jobs(request)? {
            principal.admit(&mut spec)?;
            let reference = format!("{}/{}", spec.namespace, spec.name);
            let known = match find::job_until(self, &reference, deadline).await {
                Ok(job) => self.agent.look(move |core, _| job_detail(core, job)).await?,
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                Err(error) => {
                    let report = JobReport::failed(spec.reference(), error.complaint());
                    steps.push(Step { spec, replaces: None, report });
                    continue;
                }
            };
            steps.push(decide(spec, known.as_ref()));
        }
        Ok(steps)
    }
}

fn sorted_jobs(
    ApplyRequest { jobs, mut specs, mut file }: ApplyRequest,
) -> Result<Vec<Job>, ServiceError> {
    if let Some(app) = file.as_deref().and_then(file::marathon_app) {
        specs.push(app.map_err(ServiceError::invalid)?.spec);
        file = None;
    }
    let tables =
        file.map_or(Ok(Vec::new()), |text| file::jobs(&text)).map_err(ServiceError::invalid)?;
    let count = jobs.len() + specs.len() + tables.len();
    if !(1..=JOBS_MAX).contains(&count) {
        return Err(bad(format!("the request has {count} jobs; send 1 to {JOBS_MAX}")));
    }
    if let Some(unknown) = specs.iter().flat_map(starling_api::decode::unknown_in_spec).next() {
        return Err(bad(unknown));
    }
    let mut all: Vec<_> = specs.into_iter().map(|spec| Job { spec, shipment: None }).collect();
    let named = jobs
        .into_iter()
        .map(|(name, value)| file::table(&format!("jobs.{name}"), Some(&name), value));
    for table in named.chain(tables.into_iter().map(Ok)) {
        all.push(
            table.and_then(|it| self_contained(it, check_flags)).map_err(ServiceError::invalid)?,
        );
    }
    let mut names = BTreeSet::new();
    if let Some(twice) = all.iter().find(|job| !names.insert(job.spec.reference())) {
        return Err(bad(format!("{} is in the request twice", twice.spec.reference())));
    }
    order::sorted(all).map_err(ServiceError::invalid)
}
