//! Finds the job that a user means: by name, by id, or by an id's beginning.
//!
//! A name is a label of its namespace, which is the usual one where no `NAMESPACE/` stands before it.
//! Where two live jobs share one, the user is asked which;
//! a live job is preferred to those that are over, and of those the newest.

use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::slot::SlotId;
use gossip_core::spec::{DEFAULT_NAMESPACE, MAIN};
use starling_api::types::Complaint;
use starling_core::Core;

use super::JobManager;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::store::Reader;
use crate::store::admission::Admission;

use starling_api::access::Role;

/// The fewest digits of an id that are taken for one.
pub(super) const ID_DIGITS_MIN: usize = 4;

/// A job, and a part of it where the reference had one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reference {
    pub(crate) job: JobId,
    pub(crate) part: Option<Part>,
}

/// One index of a group, or of every group where none was said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    group: Option<String>,
    index: u32,
    /// Only the placement that this auction made.
    tender: Option<u64>,
    /// Which of its tasks, where not the first.
    pub(crate) sidecar: Option<String>,
}

impl Part {
    /// `JOB.INDEX` and `JOB.GROUP.INDEX`, with or without `@AUCTION` and `/TASK`, apart.
    fn split(text: &str) -> Option<(&str, Self)> {
        let (rest, index) = text.rsplit_once('.')?;
        let (index, task) = index.split_once('/').unwrap_or((index, MAIN));
        let (index, tender) = match index.split_once('@') {
            Some((index, tender)) => (index, Some(u64::from_str_radix(tender, 16).ok()?)),
            None => (index, None),
        };
        let (index, sidecar) = (index.parse().ok()?, (task != MAIN).then(|| task.to_owned()));
        let (job, group) = match rest.split_once('.') {
            Some((job, group)) => (job, Some(group.to_owned())),
            None => (rest, None),
        };
        Some((job, Self { group, index, tender, sidecar }))
    }

    /// Whether a task is meant.
    pub(crate) fn means(&self, task: &starling_core::view::TaskView) -> bool {
        self.has(&task.slot) && self.tender.is_none_or(|it| it == task.tender)
    }

    /// Whether a slot is meant.
    pub(crate) fn has(&self, slot: &SlotId) -> bool {
        self.index == slot.index && self.is_of(slot.group.as_str())
    }

    fn is_of(&self, group: &str) -> bool {
        self.group.as_deref().is_none_or(|wanted| wanted == group)
    }

    /// Why a job has nothing of that name; `None` if it has, or if its spec is not known here.
    fn lacking(&self, core: &Core, job: &JobId) -> Option<String> {
        let (_, spec) = core.state().spec_of(job)?;
        let mine = spec.groups.iter().filter(|group| self.is_of(group.name.as_str()));
        let sidecars = mine.flat_map(|group| group.tasks.iter().skip(1));
        let names: Vec<_> = sidecars.map(|task| task.name.as_str()).collect();
        if self.sidecar.as_deref().is_some_and(|name| !names.contains(&name)) {
            return Some(format!("its tasks are {}", [&[MAIN][..], &names].concat().join(", ")));
        }
        let groups: Vec<_> =
            spec.groups.iter().map(|group| (group.name.as_str(), group.last_index())).collect();
        let has =
            |(name, count): &(&str, u32)| self.is_of(name) && (1..=*count).contains(&self.index);
        if groups.iter().any(has) || core.former_slots(job).iter().any(|it| self.has(it)) {
            return None;
        }
        let known: Vec<_> =
            groups.iter().map(|(name, count)| format!("group {name} with 1 to {count}")).collect();
        Some(format!("it has {}", known.join(", ")))
    }
}

/// How long an unknown job is waited for: records reach every member within this, as a rule.
pub(crate) const UNHEARD_FOR: std::time::Duration = std::time::Duration::from_millis(300);

enum Found {
    One(JobId),
    None,
    Several(Vec<JobId>),
    /// Only in other namespaces, as these.
    Elsewhere(Vec<String>),
}

/// Who looks for a job, and the role of the operation. Above viewer, it may change the job.
pub(crate) type Caller<'a> = (&'a Principal, Role);

/// Resolves what the user wrote, among the jobs that the caller may use. Any id of a Compose service
/// means its newest run.
pub(crate) async fn job(
    manager: &JobManager,
    caller: Caller<'_>,
    text: &str,
) -> Result<JobId, ServiceError> {
    exact(manager, caller, &manager.newest(text.to_owned()).await?).await
}

/// Like [`job`], but a whole id means that one run.
pub(crate) async fn exact(
    manager: &JobManager,
    (principal, role): Caller<'_>,
    text: &str,
) -> Result<JobId, ServiceError> {
    let name =
        if text.parse::<JobId>().is_ok() { text.to_owned() } else { principal.qualify(text) };
    let found = job_until(manager, &name, tokio::time::Instant::now() + UNHEARD_FOR).await;
    let job = match found {
        // The usual error would name jobs of other namespaces.
        Err(error) if principal.namespace.is_some() && error.kind() == ErrorKind::NotFound => {
            return Err(ServiceError::no_such_job(text));
        }
        found => found?,
    };
    if principal.role == Role::Admin {
        return Ok(job);
    }
    let (caller, unknown) = (principal.clone(), ServiceError::no_such_job(text));
    let check = move |reader: Reader<'_>| match reader.core.state().spec_of(&job) {
        Some((_, spec)) if caller.sees(&spec.namespace) => match role {
            Role::Viewer => Ok(()),
            Role::Deployer | Role::Admin => Admission::new(reader, &caller).existing_job(&job),
        },
        _ => Err(unknown),
    };
    manager.agent.store.read(check).await?.map(|()| job)
}

/// Adds the job to the current request's span.
pub(crate) fn trace(job: JobId) {
    tracing::Span::current().record("job", job.short().as_str());
}

/// Like [`job`], with a deadline that several lookups can share.
pub(crate) async fn job_until(
    manager: &JobManager,
    text: &str,
    patience: tokio::time::Instant,
) -> Result<JobId, ServiceError> {
    let mut changes = manager.agent.store.changes();
    loop {
        changes.mark_unchanged();
        let reference = text.to_owned();
        let found = manager.agent.store.look(move |core, _| search(core, &reference)).await?;
        // Another member may have acknowledged it a moment ago.
        let unheard = matches!(found, Found::None | Found::Elsewhere(_));
        if !unheard || tokio::time::timeout_at(patience, changes.changed()).await.is_err() {
            return settle(found, text);
        }
    }
}

/// The same, with `JOB.INDEX` and `JOB.GROUP.INDEX` understood.
pub(crate) async fn reference(
    manager: &JobManager,
    caller: Caller<'_>,
    text: &str,
    is_exact: bool,
) -> Result<Reference, ServiceError> {
    let (name, part) = Part::split(text).unzip();
    let name = name.unwrap_or(text);
    let job = if is_exact {
        exact(manager, caller, name).await?
    } else {
        job(manager, caller, name).await?
    };
    let Some(part) = part else { return Ok(Reference { job, part: None }) };
    let asked = part.clone();
    match manager.agent.store.look(move |core, _| asked.lacking(core, &job)).await? {
        None => Ok(Reference { job, part: Some(part) }),
        Some(why) => {
            let complaint = Complaint::new("no_such_task", format!("there is no task {text:?}"))
                .because(why)
                .hint(format!("`starling ps -a {name}` lists the tasks of that job"));
            Err(ServiceError::new(ErrorKind::NotFound, complaint))
        }
    }
}

fn settle(found: Found, text: &str) -> Result<JobId, ServiceError> {
    match found {
        Found::One(job) => {
            trace(job);
            Ok(job)
        }
        Found::None => Err(ServiceError::no_such_job(text)),
        Found::Elsewhere(others) => {
            let complaint = Complaint::new("no_such_job", format!("there is no job {text:?}"))
                .because(format!(
                    "job names are scoped to a namespace; found {}",
                    others.join(", ")
                ))
                .hint(format!("use {}", others[0]));
            Err(ServiceError::new(ErrorKind::NotFound, complaint))
        }
        Found::Several(jobs) => {
            let complaint = Complaint::new("ambiguous", format!("{text:?} matches several jobs"));
            let ids: Vec<_> = jobs.iter().map(JobId::short).collect();
            let complaint = complaint
                .because(format!("it could be {}", ids.join(", ")))
                .hint("specify the job by id");
            Err(ServiceError::new(ErrorKind::Conflict, complaint))
        }
    }
}

fn search(core: &Core, text: &str) -> Found {
    let state = core.state();
    if let Ok(job) = text.parse::<JobId>() {
        let is_there = state.job(&job).is_some() && !state.is_quota(&job);
        return if is_there { Found::One(job) } else { Found::None };
    }
    let (namespace, name) = text.split_once('/').unwrap_or((DEFAULT_NAMESPACE, text));
    // Not through views: those look at every slot of every job.
    let jobs = || state.jobs().filter(|(job, intent)| !intent.removed && !state.is_quota(job));
    let mut newest: Option<(WallTime, JobId)> = None;
    let (mut alive, mut others) = (Vec::new(), Vec::new());
    for job in state.jobs_named(name) {
        let Some((intent, (_, spec))) = state.job(job).zip(state.spec_of(job)) else { continue };
        if intent.removed || state.is_quota(job) {
            continue;
        }
        if spec.namespace != namespace {
            others.push(spec.reference());
        } else {
            newest = newest.max(Some((intent.submitted, *job)));
            if !core.is_over(job) {
                alive.push(*job);
            }
        }
    }
    match (alive.as_slice(), newest) {
        ([one], _) => return Found::One(*one),
        ([], Some((_, newest))) => return Found::One(state.newest(&newest)),
        ([], None) => {}
        _ => return Found::Several(alive),
    }
    let is_id = text.len() >= ID_DIGITS_MIN;
    let matching: Vec<_> = jobs()
        .filter(|_| is_id)
        .map(|(job, _)| *job)
        .filter(|job| job.to_string().starts_with(text))
        .collect();
    match matching.as_slice() {
        [] if others.is_empty() => Found::None,
        [] => Found::Elsewhere(others),
        [one] => Found::One(state.newest(one)),
        _ => Found::Several(matching),
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::slot::GroupName;

    use super::*;

    #[test]
    fn a_reference_is_taken_apart_and_its_group_is_kept() {
        let part = |group: Option<&str>, index| Part {
            group: group.map(str::to_owned),
            index,
            tender: None,
            sidecar: None,
        };
        assert_eq!(Part::split("web.2"), Some(("web", part(None, 2))));
        assert_eq!(Part::split("web.db.3"), Some(("web", part(Some("db"), 3))));
        let sidecar = Part { sidecar: Some("log".to_owned()), ..part(None, 2) };
        assert_eq!(Part::split("team/web.2/log"), Some(("team/web", sidecar)));
        assert_eq!(Part::split("web.2/main"), Some(("web", part(None, 2))));
        for whole in ["web", "web.x", "web.", "web.-1"] {
            assert_eq!(Part::split(whole), None, "{whole}");
        }
        let slot = SlotId { job: JobId::new([0; 16]), group: GroupName::main(), index: 2 };
        assert!(part(None, 2).has(&slot) && part(Some("main"), 2).has(&slot));
        assert!(!part(None, 1).has(&slot) && !part(Some("db"), 2).has(&slot));
    }
}
