//! Checks a new, changed or restarted job, and adds it to a commit. A refused job adds nothing.

use gossip_core::id::JobId;
use gossip_core::limits::TaskLimits;
use gossip_core::spec::{JobKind, JobSpec, OnLoss};
use starling_api::access::Role;
use starling_api::file::volume_options;
use starling_api::frameworks::document::{Collection, Name};
use starling_api::types::Change;
use starling_core::Core;
use starling_core::effect::{JobEdit, Reply};

use super::lifecycle::wait_until_stopped;
use super::{JobManager, find, grants, host_paths, owners, take};
use crate::access::Principal;
use crate::error::validation::{bad, check, check_values};
use crate::error::{ServiceError, refusal};
use crate::images::manage;
use crate::network::settle_lans;
use crate::objects::versions;
use crate::store::Commit;

/// Said of a job that is never to run twice, and has too few witnesses.
const PINNED: &str = "never-twice needs 3 nodes and this cluster has fewer; as with --on-loss \
    wait, a replica waits until its node returns or is removed";

/// Through which front end a job is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    /// That of its document, which the caller writes itself.
    Owner,
    Other,
}

impl JobManager {
    /// `nowhere_else` is set if no other node can be asked for the same job.
    pub(crate) async fn stage_submit(
        &self,
        principal: &Principal,
        (job, mut spec): (JobId, JobSpec),
        nowhere_else: bool,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        self.agent.check_job(principal, &mut spec).await?;
        commit.notices.extend(super::mesos::stage(&self.agent, &mut spec, None).await?);
        commit.notices.extend(settle_lans(&self.network, &mut spec).await?);
        take(&mut spec, None);
        check(&spec)?;
        check_values(&spec)?;

        let known = move |core: &Core, _| {
            core.state().spec(&core.state().job(&job)?.generation()?.spec).cloned()
        };
        find::trace(job);
        spec.owner.clone_from(&principal.name);
        let mut notices = if let Some(known) = self.agent.store.look(known).await? {
            spec = known;
            vec![format!(
                "{} was already submitted with this key and is unchanged",
                spec.reference()
            )]
        } else {
            host_paths::settle(self, None, &mut spec).await?;
            check_references(self, &spec, commit).await?;
            spec = versions::pin(&self.agent, spec).await?;
            // From here on the job means content, whatever its images' names come to mean.
            let mut notices = manage::pin(&self.images, principal, &mut spec).await?;
            notices.extend(manage::apply_config(&self.images, &mut spec).await?);
            notices.extend(grants::settle(&self.agent, principal, None, &mut spec).await?);
            notices
        };
        let name = spec.reference();
        // The core would refuse the other changes of the commit too.
        if !commit.is_empty() {
            let (namespace, name) = (spec.namespace.clone(), spec.name.clone());
            let same = self.agent.store.read(move |reader| reader.named(&namespace, &name)).await?;
            if let Some(other) =
                same.iter().find(|other| other.view.id != job && other.view.state.is_live())
            {
                return Err(refusal(&Reply::NameTaken { job: other.view.id }));
            }
        }
        if spec.on_loss == OnLoss::NeverTwice || spec.is_pinned() {
            let said = spec.clone();
            let is_pinned =
                move |core: &Core, _| core.vetted(&job, &said).is_ok_and(|it| it.is_pinned());
            notices.extend(self.agent.store.look(is_pinned).await?.then(|| PINNED.to_owned()));
        }
        notices.extend(unenforced_limits(self, &spec).await?);
        commit.edit(JobEdit::SubmitOnce { job, spec: Box::new(spec), nowhere_else });
        commit.operations.push(("submit_job", name));
        commit.notices.extend(notices);
        Ok(())
    }

    /// Adds nothing if the job would stay as it is. The caller has checked its access to the job.
    pub(crate) async fn stage_update(
        &self,
        principal: &Principal,
        (job, Change { mut spec, over }): (JobId, Change),
        author: Author,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        self.agent.check_job(principal, &mut spec).await?;
        let seen = move |core: &Core, _| {
            let intent = core.state().job(&job)?;
            let is_current = intent.generation() == Some(over);
            let old = core.state().spec(&over.spec).filter(|_| is_current)?;
            Some((old.clone(), intent.latest().count() > 1))
        };
        let Some((old, is_disputed)) = self.agent.store.look(seen).await? else {
            return Err(refusal(&Reply::ChangedBefore { job }));
        };
        let stays = [&old, &spec].map(|it| (it.name.clone(), it.namespace.clone(), it.kind));
        let goes_on = |spec: &JobSpec| spec.kind == JobKind::Service || spec.schedule.is_some();
        if !goes_on(&old) || !goes_on(&spec) || stays[0] != stays[1] {
            return Err(
                bad("only a service can be updated, and its name cannot change".to_owned()),
            );
        }
        commit.notices.extend(super::mesos::stage(&self.agent, &mut spec, Some(&old)).await?);
        commit.notices.extend(settle_lans(&self.network, &mut spec).await?);
        take(&mut spec, Some(&old));
        check(&spec)?;
        check_values(&spec)?;
        if old.has_anonymous_volumes() && spec.asks_to_move() && !spec.abandons_volumes {
            return Err(bad("moving replicas would leave the data in their volumes behind; \
                    deploy the job with on-loss = \"replace\" to accept that"
                .to_owned()));
        }
        // The image cannot be read while its only holder is unreachable.
        for (task, before) in spec.tasks_mut().zip(old.groups.iter().flat_map(|it| &it.tasks)) {
            task.has_image_volumes |= before.has_image_volumes
                && task.run.container().is_some_and(|it| it.image().is_some());
        }
        let mut notices = manage::pin(&self.images, principal, &mut spec).await?;
        notices.extend(manage::apply_config(&self.images, &mut spec).await?);
        spec.owner.clone_from(&old.owner);
        // An admin who sets the priority takes the responsibility for it.
        spec.confined = old.confined && spec.priority == old.priority;
        host_paths::settle(self, Some((job, &old)), &mut spec).await?;
        keep_pulls(&mut spec, &old);
        keep_volume_marks(&mut spec, &old);
        notices.extend(grants::settle(&self.agent, principal, Some(job), &mut spec).await?);
        let mut spec = versions::pin_update(&self.agent, (job, &old), spec).await?;
        // A way back stays one until it runs something else.
        if spec.runs_like(&old) {
            spec.update.went_back = old.update.went_back;
        } else if spec.update.went_back == old.update.went_back {
            spec.update.went_back = None;
        }
        let document = match author {
            Author::Owner => None,
            Author::Other => owners::follow(self, (job, &old), &mut spec).await?,
        };
        let name = spec.reference();
        // The format follows from what is asked for. Where the job was changed apart, the same once more
        // settles it.
        if !is_disputed && (JobSpec { version: old.version, ..spec.as_asked() }) == old.as_asked() {
            return Ok(());
        }
        notices.extend(unenforced_limits(self, &spec).await?);
        check_references(self, &spec, commit).await?;
        spec.confined |= principal.namespace.is_some();
        host_paths::check(self, (job, &old), &spec).await?;
        if let Some((old, new)) = document {
            commit.replace(&old, Some(&new))?;
        }
        commit.edit(JobEdit::Update { job, spec: Box::new(spec), over });
        commit.operations.push(("update_job", name));
        commit.notices.extend(notices);
        Ok(())
    }

    /// Continues a job that is over with another spec.
    pub(crate) async fn stage_start(
        &self,
        principal: &Principal,
        (job, mut spec): (JobId, JobSpec),
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        let job = find::job(self, (principal, Role::Deployer), &job.to_string()).await?;
        self.agent.check_job(principal, &mut spec).await?;
        check(&spec)?;
        check_references(self, &spec, commit).await?;
        manage::pin(&self.images, principal, &mut spec).await?;
        spec.owner = super::view(self, job).await?.owner;
        self.stage_successor(principal, (job, spec), commit).await
    }

    pub(super) async fn stage_successor(
        &self,
        principal: &Principal,
        (job, mut spec): (JobId, JobSpec),
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        self.agent.check_job(principal, &mut spec).await?;
        let (name, origin) = (
            spec.reference(),
            self.agent.store.look(move |core, _| core.state().origin(&job)).await?,
        );
        wait_until_stopped(self, job).await?;
        let old = self
            .agent
            .store
            .look(move |core, _| Some(core.state().spec_of(&job)?.1.clone()))
            .await?;
        commit.notices.extend(super::mesos::stage(&self.agent, &mut spec, old.as_ref()).await?);
        commit.notices.extend(settle_lans(&self.network, &mut spec).await?);
        host_paths::settle(self, old.as_ref().map(|old| (job, old)), &mut spec).await?;
        crate::network::check_conflicts(&self.network, &spec).await?;
        check_project(self, &spec).await?;
        take(&mut spec, None);
        spec.tasks_mut().for_each(|task| task.attached = false);
        (spec.resumes, spec.update.canaries) = (Some(origin), None);
        let mut notices = manage::apply_config(&self.images, &mut spec).await?;
        notices.extend(grants::settle(&self.agent, principal, Some(job), &mut spec).await?);
        let spec = versions::pin(&self.agent, spec).await?;
        let job = gossip_core::state::State::successor(&job);
        commit.edit(JobEdit::SubmitOnce { job, spec: Box::new(spec), nowhere_else: false });
        commit.operations.push(("start_job", name));
        commit.notices.extend(notices);
        Ok(())
    }
}

/// Refuses a job whose ports or routes are taken, or that refers to a missing object.
pub(crate) async fn check_references(
    manager: &JobManager,
    spec: &JobSpec,
    commit: &Commit,
) -> Result<(), ServiceError> {
    crate::network::check_conflicts(&manager.network, spec).await?;
    check_volumes(manager, spec).await?;
    check_project(manager, spec).await?;
    crate::objects::references::check_references(&manager.agent, spec, |name| commit.writes(name))
        .await
}

pub(crate) async fn check_project(
    manager: &JobManager,
    spec: &JobSpec,
) -> Result<(), ServiceError> {
    if spec.project().is_none()
        && spec.binds().next().is_none()
        && spec.groups.iter().all(|group| group.volumes().next().is_none())
    {
        return Ok(());
    }
    let spec = spec.clone();
    manager
        .agent
        .store
        .read(move |reader| crate::store::layouts::check_current(reader, &spec))
        .await?
}

/// Only Docker's containers resolve a volume with driver options. Another job would get an empty one.
async fn check_volumes(manager: &JobManager, spec: &JobSpec) -> Result<(), ServiceError> {
    for (volume, _) in spec.groups.iter().flat_map(|group| group.volumes()) {
        let name = Name::new(
            Collection::Labels,
            &spec.namespace,
            &format!("{}/{volume}", volume_options::LABELS_KIND),
        );
        if manager
            .agent
            .store
            .read(move |reader| reader.documents.named(&name).next().is_some())
            .await?
        {
            return Err(bad(format!("volume {volume} has driver options of Docker"))
                .hint("mount it with `docker run`, or give its driver_opts in a Compose file"));
        }
    }
    Ok(())
}

/// Names the eligible nodes that would run the job without its CPU, memory or process limit.
async fn unenforced_limits(
    manager: &JobManager,
    spec: &JobSpec,
) -> Result<Option<String>, ServiceError> {
    let is_limited =
        |it: &TaskLimits| it.cpu_milli.is_some() || it.memory_bytes.is_some() || it.pids.is_some();
    let groups: Vec<_> = spec
        .groups
        .iter()
        .filter(|group| group.tasks.iter().any(|it| is_limited(&it.limits)))
        .cloned()
        .collect();
    if groups.is_empty() {
        return Ok(None);
    }
    let names = move |core: &Core, _| {
        let nodes = core.state().nodes().filter(|(node, card)| {
            !card.enforces_limits && groups.iter().any(|it| it.may_be_on(node, card))
        });
        nodes.map(|(_, card)| card.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let names = manager.agent.store.look(names).await?;
    Ok((!names.is_empty())
        .then(|| format!("limits are not fully enforced on {names}; run `starling doctor` there")))
}

/// A job stored by a format 20 agent lacks `has_image_volumes`. Adding it must not replace replicas
/// that would otherwise keep running.
fn keep_volume_marks(spec: &mut JobSpec, old: &JobSpec) {
    let mut unmarked = spec.clone();
    unmarked.tasks_mut().for_each(|task| task.has_image_volumes = false);
    if unmarked.runs_like(old) && spec.update.anew == old.update.anew {
        *spec = unmarked;
    }
}

/// When an image was to be asked for at its registry makes no other copies of it.
fn keep_pulls(spec: &mut JobSpec, old: &JobSpec) {
    let images = |spec: &JobSpec| {
        let tasks = spec.groups.iter().flat_map(|group| &group.tasks);
        tasks.filter_map(|task| task.run.image().cloned()).collect::<Vec<_>>()
    };
    let old = images(old);
    let tasks = spec.groups.iter_mut().flat_map(|group| &mut group.tasks);
    for image in tasks.filter_map(|task| task.run.image_mut()) {
        if let Some(same) =
            old.iter().find(|it| it.has_same_content(image) && it.name == image.name)
        {
            image.clone_from(same);
        }
    }
}
