//! Applies a whole job file, or reports what applying it would do.

mod actions;
mod checkouts;
mod compose_text;
mod conversion;
mod definitions;
pub(crate) mod docker;
pub(crate) mod duplicates;
mod home;
pub(crate) mod impact;
mod inventory;
pub(crate) mod outdated;
mod parser;
mod preflight;
mod prerequisites;
mod progress;
mod replace;
pub(crate) mod revisions;
pub(crate) mod storage;
mod transfer;
mod up;

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::object::ObjectName;
use gossip_core::spec::JobSpec;
use starling_api::deploy::{ApplyReport, ApplyRequest, JobReport, Step};
use starling_api::file::build::{Job, self_contained};
use starling_api::file::project::{Facilities, ProjectView};
use starling_api::file::{self, JOBS_MAX, order};
use starling_api::frameworks::kubernetes;
use starling_api::query::StopQuery;
use starling_api::types::{Accepted, Change, Submission};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::view::JobState;
use starling_core::view::impact::Planned;

use self::compose_text::ComposeText;
use self::inventory::{Member, ProjectName};
use self::parser::Parser;
use crate::access::Principal;
use crate::agent::Agent;
use crate::containers::Containers;
use crate::error::validation::{bad, check};
use crate::error::{ErrorKind, ServiceError};
use crate::host::launch::request::check_flags;
use crate::images::{ImageManager, manage};
use crate::jobs::forecast::{Reserved, predict};
use crate::jobs::{Completion, JobManager, find, job_detail, take};
use crate::kubernetes::Kubernetes;
use crate::network::NetworkManager;
use crate::objects::Objects;
use crate::volumes::VolumeManager;

/// Applies job files, Compose projects and Kubernetes manifests.
#[derive(Clone, Debug)]
pub(crate) struct Projects {
    agent: Agent,
    images: ImageManager,
    objects: Objects,
    volumes: VolumeManager,
    network: NetworkManager,
    jobs: JobManager,
    kubernetes: Kubernetes,
    containers: Containers,
    parser: Parser,
    /// Held while a project's home is recorded.
    recording: std::sync::Arc<tokio::sync::Mutex<()>>,
    /// Held while data is copied into a project volume, or out of one.
    converting: std::sync::Arc<tokio::sync::Mutex<()>>,
    running: revisions::rollout::Running,
}

impl Projects {
    pub(crate) fn new(
        agent: &Agent,
        images: &ImageManager,
        objects: &Objects,
        volumes: &VolumeManager,
        network: &NetworkManager,
        jobs: &JobManager,
        (kubernetes, containers): (&Kubernetes, &Containers),
    ) -> Self {
        Self {
            agent: agent.clone(),
            images: images.clone(),
            objects: objects.clone(),
            volumes: volumes.clone(),
            network: network.clone(),
            jobs: jobs.clone(),
            kubernetes: kubernetes.clone(),
            containers: containers.clone(),
            parser: Parser::default(),
            recording: std::sync::Arc::default(),
            converting: std::sync::Arc::default(),
            running: revisions::rollout::Running::default(),
        }
    }

    /// A project that was never brought up is empty.
    pub(crate) async fn inspect_project(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<ProjectView, ServiceError> {
        let (project, caller) = (ProjectName::parse(principal, name)?, principal.clone());
        let volumes = self.volume_names(principal, &project).await?;
        Ok(self
            .agent
            .store
            .read(move |reader| {
                let members = project.members(reader, &caller, None);
                ProjectView {
                    summary: project.summary(reader, &members),
                    jobs: members.iter().filter_map(Member::view).collect(),
                    volumes,
                    paths: project.paths(reader),
                    layout: project.layout(reader),
                    checkouts: Some(project.checkouts(reader)),
                    hostnames: project.record(reader).hostnames.clone(),
                    follow: project.record(reader).follow.clone(),
                    facilities: facilities(reader.core),
                }
            })
            .await?)
    }

    async fn members(
        &self,
        principal: &Principal,
        project: &ProjectName,
        service: Option<&str>,
    ) -> Result<Vec<Member>, ServiceError> {
        let (project, caller, service) =
            (project.clone(), principal.clone(), service.map(str::to_owned));
        Ok(self
            .agent
            .store
            .read(move |reader| project.members(reader, &caller, service.as_deref()))
            .await?)
    }

    async fn volume_names(
        &self,
        principal: &Principal,
        project: &ProjectName,
    ) -> Result<BTreeSet<String>, ServiceError> {
        let all = self.volumes.list_volumes(principal, Default::default()).await?.items;
        Ok(all
            .into_iter()
            .filter(|volume| volume.namespace == project.namespace)
            .map(|volume| volume.name)
            .collect())
    }
}

impl Projects {
    /// Reports the changed fields and the likely placement of each job. Changes no job.
    pub(crate) async fn diff(
        &self,
        principal: &Principal,
        mut request: ApplyRequest,
        on_parsed: impl FnOnce(),
    ) -> Result<ApplyReport, ServiceError> {
        let (mut items, mut reserved) = (Vec::new(), Reserved::default());
        check_limits(&request)?;
        if let Some(objects) = self.manifests(&mut request).await? {
            return self.apply_manifests(principal, objects, true).await;
        }
        let compose = ComposeText::take(self, principal, &mut request).await?;
        compose.iter().for_each(|compose| compose.add_to(&mut request));
        self.add_volumes(&mut request).await?;
        let volumes = &request.prerequisites.volumes;
        let project = request.specs.iter().find_map(|spec| spec.project()).map(str::to_owned);
        let (converted, warnings) = self.plan_conversions(principal, volumes, project).await?;
        let declared = volumes.iter().filter(|volume| {
            !volume.external && volume.replication.is_some_and(|wanted| wanted.copies > Some(1))
        });
        let replicated = declared.chain(converted.into_iter().map(|(volume, _)| volume));
        let mut planned = Planned {
            replicated: replicated.map(|volume| volume.name.clone()).collect(),
            ..Planned::default()
        };
        for (mut step, _) in self.steps(principal, request, true).await? {
            planned.specs.push(step.spec.clone());
            if let Some(proposal) = step.proposal() {
                match predict(&self.jobs, proposal, &mut reserved).await {
                    Ok(forecast) => step.report.forecast = Some(forecast),
                    Err(error) => {
                        step.report = JobReport::failed(step.spec.reference(), error.complaint())
                    }
                }
            }
            items.push(step.report);
        }
        let verdict = self.verdict(planned, BTreeSet::new()).await?;
        let mut report = ApplyReport { items, warnings, verdict, project: None };
        on_parsed();
        if let Some(compose) = compose {
            compose.plan(self, principal, &mut report).await;
        }
        Ok(report)
    }

    /// Reports which jobs `apply` would write, so that a client can pull their images first.
    pub(crate) async fn check_apply(
        &self,
        principal: &Principal,
        mut request: ApplyRequest,
    ) -> Result<ApplyReport, ServiceError> {
        check_limits(&request)?;
        if let Some(objects) = self.manifests(&mut request).await? {
            return self.apply_manifests(principal, objects, true).await;
        }
        let compose = ComposeText::take(self, principal, &mut request).await?;
        compose.iter().for_each(|compose| compose.add_to(&mut request));
        let steps = self.steps(principal, request, false).await?;
        let items = steps.into_iter().map(|(step, _)| step.report).collect();
        let mut report = ApplyReport { items, ..ApplyReport::default() };
        compose.into_iter().for_each(|compose| compose.describe(&mut report));
        Ok(report)
    }

    /// Submits or updates each job, in dependency order.
    ///
    /// An invalid job or a missing image fails the call before anything is written. A write that
    /// fails later is reported in its item, and only blocks the jobs that start after it.
    pub(crate) async fn apply(
        &self,
        principal: &Principal,
        ack: Ack,
        request: ApplyRequest,
        on_parsed: impl Fn(),
    ) -> Result<ApplyReport, ServiceError> {
        let mut report = Box::pin(self.write_all(principal, ack, request, on_parsed)).await?;
        let jobs = Vec::from_iter(report.items.iter().filter_map(|item| item.job));
        let names = move |core: &Core, _| {
            jobs.iter().filter_map(|job| Some(core.state().spec_of(job)?.1.reference())).collect()
        };
        report.verdict = report
            .verdict
            .or(self.verdict(Planned::default(), self.agent.store.look(names).await?).await?);
        Ok(report)
    }

    async fn write_all(
        &self,
        principal: &Principal,
        ack: Ack,
        mut request: ApplyRequest,
        on_parsed: impl Fn(),
    ) -> Result<ApplyReport, ServiceError> {
        check_limits(&request)?;
        if let Some(objects) = self.manifests(&mut request).await? {
            // `kube-node` sends the pods of another control plane this way.
            return self.apply_manifests(&principal.relayed(), objects, false).await;
        }
        let mut report = ApplyReport::default();
        if let Some(compose) = ComposeText::take(self, principal, &mut request).await? {
            on_parsed();
            report = compose.apply(self, principal, ack).await?;
            if request.specs.is_empty() && request.jobs.is_empty() {
                return Ok(report);
            }
        }
        let project = request.profiles.as_ref().map(|needs| needs.project.clone());
        if let Some(needs) = request.profiles.take() {
            self.record_profiles(principal, needs).await?;
        }
        self.add_volumes(&mut request).await?;
        if !request.prerequisites.is_empty() {
            let has_jobs =
                !request.specs.is_empty() || !request.jobs.is_empty() || request.file.is_some();
            if has_jobs {
                for mut job in self.jobs_of(request.clone()).await? {
                    self.agent.check_job(principal, &mut job.spec).await?;
                }
            }
            let (all, place) =
                (std::mem::take(&mut request.prerequisites), (project, self.agent.facts.node));
            let warnings = Box::pin(self.provide(principal, ack, all, place)).await?;
            if !has_jobs {
                return Ok(ApplyReport { warnings, ..ApplyReport::default() });
            }
            report.warnings.extend(warnings);
        }
        let (steps, mut ready) = (self.steps(principal, request, false).await?, Vec::new());
        on_parsed();
        for (mut step, running) in steps {
            if let Some(error) = step.report.error.take() {
                return Err(ServiceError::conflict(error));
            }
            let mut notices = Vec::new();
            if step.report.is_change() {
                take(&mut step.spec, None);
                check(&step.spec)?;
                crate::jobs::stage::check_references(&self.jobs, &step.spec, &Default::default())
                    .await?;
                notices = manage::pin(&self.images, principal, &mut step.spec).await?;
            }
            ready.push((step, notices, running));
        }

        for (step, notices, running) in ready {
            if let Some(job) = running {
                self.jobs
                    .stop_job(principal, StopQuery { wait: Some(true) }, job.to_string(), ack)
                    .await?;
            }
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
                self.jobs.update_job(principal, job.to_string(), ack, Change { spec, over }).await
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
        match self.agent.store.look(with_data).await? {
            Some((job, owner)) => {
                let mut spec = JobSpec { owner, ..spec };
                let notice = self.jobs.disown(&mut spec).await?;
                let (completion, mut accepted) =
                    self.jobs.continue_job(principal, job, spec, ack).await?;
                accepted.notices.extend(notice);
                Ok((completion, accepted))
            }
            None => self.jobs.submit_spec(principal, ack, Submission::new(spec, None)).await,
        }
    }

    /// Each step comes with the job that must be stopped before it is written.
    #[tracing::instrument(skip_all)]
    async fn steps(
        &self,
        principal: &Principal,
        request: ApplyRequest,
        dry_run: bool,
    ) -> Result<Vec<(Step, Option<JobId>)>, ServiceError> {
        let (decide, recreate) =
            (if dry_run { Step::for_diff } else { Step::for_apply }, request.recreate);
        // A job that another node just accepted may be on its way. All lookups share one wait.
        // Compose clients have listed the project's jobs just before, and apply in several rounds.
        let deadline = tokio::time::Instant::now()
            + if recreate.is_some() { Duration::ZERO } else { find::UNHEARD_FOR };
        let mut steps = Vec::new();
        for Job { mut spec, .. } in self.jobs_of(request).await? {
            self.agent.check_job(principal, &mut spec).await?;
            let reference = format!("{}/{}", spec.namespace, spec.name);
            let mut known = match find::job_until(&self.jobs, &reference, deadline).await {
                Ok(job) => self.agent.store.look(move |core, _| job_detail(core, job)).await?,
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                Err(error) => {
                    let report = JobReport::failed(spec.reference(), error.complaint());
                    steps.push((Step { spec, replaces: None, report }, None));
                    continue;
                }
            };
            let mut running = None;
            if let Some((recreate, known)) = recreate.zip(known.as_mut()) {
                let (objects, since): (Vec<_>, _) =
                    (spec.objects().collect(), known.view.submitted);
                let is_stale = move |core: &Core, _| changed_since(core, objects, since);
                if recreate.replaces(&spec, known, self.agent.store.look(is_stale).await?, dry_run)
                {
                    running = known.view.state.is_live().then_some(known.view.id);
                    known.view.state = JobState::Stopped;
                }
            }
            steps.push((decide(spec, known.as_ref()), running));
        }
        Ok(steps)
    }

    async fn apply_manifests(
        &self,
        principal: &Principal,
        objects: Vec<serde_json::Value>,
        dry_run: bool,
    ) -> Result<ApplyReport, ServiceError> {
        let (report, planned) =
            self.kubernetes.apply_manifests(principal, objects, dry_run).await?;
        Ok(ApplyReport { verdict: self.verdict(planned, BTreeSet::new()).await?, ..report })
    }

    /// Adds the volumes that the request's job file declares.
    async fn add_volumes(&self, request: &mut ApplyRequest) -> Result<(), ServiceError> {
        let Some(text) = request.file.clone() else { return Ok(()) };
        let jobs = self.jobs_of(request.clone()).await?;
        let volumes = move || file::volumes(&text, &jobs).map_err(ServiceError::invalid);
        request.prerequisites.volumes.extend(self.parser.run(volumes).await?);
        Ok(())
    }

    async fn jobs_of(&self, request: ApplyRequest) -> Result<Vec<Job>, ServiceError> {
        self.parser.run(move || sorted_jobs(request)).await
    }

    /// Takes the request's file, if that is a Kubernetes manifest, and returns its objects.
    async fn manifests(
        &self,
        request: &mut ApplyRequest,
    ) -> Result<Option<Vec<serde_json::Value>>, ServiceError> {
        let Some(text) = request.file.take_if(|it| kubernetes::is_manifest(it)) else {
            return Ok(None);
        };
        if !request.jobs.is_empty()
            || !request.specs.is_empty()
            || !request.prerequisites.is_empty()
        {
            return Err(bad("send a Kubernetes manifest in a request of its own".to_owned()));
        }
        self.parser.run(move || kubernetes::manifests(&text).map(Some).map_err(bad)).await
    }
}

fn facilities(core: &Core) -> Facilities {
    let nodes =
        core.state().nodes().filter(|(_, card)| card.mirror_port.is_some() && !card.witness);
    Facilities {
        nodes: nodes.map(|(node, card)| (*node, card.trusts_jobs)).collect(),
        floating: core.state().floating_addresses().collect(),
    }
}

fn changed_since(core: &Core, objects: Vec<ObjectName>, since: WallTime) -> bool {
    objects
        .iter()
        .filter_map(|name| core.state().object(&name.id())?.current())
        .any(|(_, body)| body.at > since)
}

/// Checks the limits that need no parsing, before any part of the request is applied.
fn check_limits(request: &ApplyRequest) -> Result<(), ServiceError> {
    // The jobs of a file are counted when it is parsed, and prerequisites may come alone.
    match request.jobs.len() + request.specs.len() {
        0 => {}
        count => check_job_count(count)?,
    }
    request.prerequisites.check_sizes().map_err(ServiceError::invalid)
}

fn check_job_count(count: usize) -> Result<(), ServiceError> {
    if !(1..=JOBS_MAX).contains(&count) {
        return Err(bad(format!("the request has {count} jobs; send 1 to {JOBS_MAX}")));
    }
    Ok(())
}

fn sorted_jobs(
    ApplyRequest { jobs, mut specs, mut file, .. }: ApplyRequest,
) -> Result<Vec<Job>, ServiceError> {
    if let Some(app) = file.as_deref().and_then(file::marathon_app) {
        specs.push(app.map_err(ServiceError::invalid)?.spec);
        file = None;
    }
    let tables =
        file.map_or(Ok(Vec::new()), |text| file::jobs(&text)).map_err(ServiceError::invalid)?;
    check_job_count(jobs.len() + specs.len() + tables.len())?;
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
