//! Decides whether a caller may make a change, given the state and the namespace's policy.
//!
//! ```text
//! Commit ─▶ Admission::commit ─▶ Reviewed ─▶ the hosts report on new ports ─▶ Admitted ─▶ Store
//! ```
//!
//! Invariant: only this module makes an [`Admitted`], and the store takes nothing else.

mod needs;
mod new_ports;
mod ownership;
mod policy;
mod protection;
mod scope;
mod users;

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use gossip_core::id::JobId;
use gossip_core::object::Kind;
use gossip_core::resource_set::Ports;
use gossip_core::spec::{JobKind, JobSpec};
use gossip_core::state::State;
use runtime::image::Reference;
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};
use starling_api::access::Role;
use starling_api::deploy::runs_alike;
use starling_api::frameworks::document::{Collection, Document};
use starling_api::frameworks::kubernetes::{Resource, labels, services};
use starling_api::text::few;
use starling_core::effect::{JobEdit, ObjectWrite};

pub(crate) use self::needs::{Need, Port};
use self::new_ports::FIRST_USER_PORT;
pub(crate) use self::new_ports::{HostPorts, HostReport, NewPorts};
use self::ownership::Ownership;
pub(crate) use self::ownership::is_under;
use self::policy::Violation;
use self::protection::Protection;
use self::users::{Activity, User};
use super::{Commit, Reader};
use crate::access::{Principal, forbidden};
use crate::error::ServiceError;
use crate::error::validation::bad;

/// Each is compared with all jobs on the event loop, before the job has been validated.
const NEEDS_MAX: usize = 4096;

/// A commit that its caller may make.
#[derive(Debug)]
pub(crate) struct Admitted(Commit);

impl Admitted {
    pub(super) fn into_commit(self) -> Commit {
        self.0
    }
}

/// A commit that is admitted unless a host's own program uses one of its ports.
#[derive(Debug)]
pub(crate) struct Reviewed {
    commit: Commit,
    ports: NewPorts,
}

impl Reviewed {
    pub(crate) fn ports(&self) -> &NewPorts {
        &self.ports
    }

    pub(crate) fn admit(mut self, hosts: &[HostReport]) -> Result<Admitted, ServiceError> {
        self.commit.notices.extend(self.ports.check(hosts)?);
        Ok(Admitted(self.commit))
    }
}

/// The rules for one caller at one moment. An admin passes all of them.
pub(crate) struct Admission<'a> {
    reader: Reader<'a>,
    caller: &'a Principal,
    common: OnceCell<Rc<Scope<'a>>>,
}

/// Some jobs, as the rules see them.
struct Scope<'a> {
    jobs: BTreeSet<JobId>,
    users: Vec<User<'a>>,
    protection: Protection,
}

/// Refuses a job that the release before an unfinalized upgrade could not read.
pub(crate) fn check_format(
    state: &gossip_core::state::State,
    format: u32,
) -> Result<(), ServiceError> {
    if state
        .nodes()
        .filter_map(|(_, card)| card.software.as_ref()?.held)
        .all(|held| format <= held.job)
    {
        return Ok(());
    }
    let complaint = starling_api::types::Complaint::new(
        "not_finalized",
        "the previous release could not read this job",
    );
    Err(ServiceError::conflict(complaint.hint("run `starling upgrade --finalize` first")))
}

impl<'a> Admission<'a> {
    pub(crate) fn new(reader: Reader<'a>, caller: &'a Principal) -> Self {
        Self { reader, caller, common: OnceCell::new() }
    }

    pub(crate) fn commit(&self, mut commit: Commit) -> Result<Reviewed, ServiceError> {
        self.caller.authorize(Role::Deployer, "commit")?;
        let mut ports = NewPorts::default();
        for write in commit.changes.objects.iter().filter(|_| !self.is_admin()) {
            ports.0.extend(self.object(write)?.0);
        }
        for edit in &mut commit.changes.jobs {
            self.existing_job(&edit.job())?;
            match edit {
                JobEdit::Submit { spec, .. }
                | JobEdit::SubmitOnce { spec, .. }
                | JobEdit::SubmitStopped { spec, .. }
                | JobEdit::Update { spec, .. } => {
                    if !self.is_admin() && spec.tasks_mut().any(|task| task.framework.is_some()) {
                        return Err(forbidden(
                            "only its framework may launch this task".to_owned(),
                        ));
                    }
                    ports.0.extend(self.job(spec)?.0);
                    commit.notices.extend(self.sharing_notice(spec));
                }
                JobEdit::Stop(_) | JobEdit::Remove(_) => {}
            }
        }
        Ok(Reviewed { commit, ports })
    }

    /// Checks a new version of a job, and sets whether it is confined.
    pub(crate) fn job(&self, spec: &mut JobSpec) -> Result<NewPorts, ServiceError> {
        check_format(self.state(), spec.format())?;

        if self.is_admin() {
            spec.confined = spec.confined
                && (!self.is_admin_only(spec)
                    || self.service_named(spec).is_some_and(|(_, old)| old.runs_like(spec)));
            return Ok(NewPorts::default());
        }
        spec.confined |= self.caller.namespace.is_some();
        self.caller.check_namespace(&spec.namespace)?;
        let accounts: Vec<_> = spec.accounts().map(|name| Need::Account(name.to_owned())).collect();
        refuse(self.why_admin_only(&spec.namespace, false, &accounts))?;
        let mut needs =
            users::services_of(self.reader, &spec.namespace, |service| service.selects(spec));
        if !self.is_tolerated(spec)? {
            needs.extend(needs::of_job(spec));
        }
        // Most tasks of frameworks share nothing, and then depend on no other job.
        needs.retain(|need| {
            !matches!(need, Need::Name(..))
                || spec.framework_task().is_none()
                || self.state().joining(spec).next().is_some()
        });
        self.needs(&spec.namespace, &spec.name, &needs)
    }

    /// Whether it leaves a service that is outside the policy as it is, or scales it down. Such a
    /// service gets no more replicas even in a compliant version, because a rollout may roll back.
    fn is_tolerated(&self, spec: &JobSpec) -> Result<bool, ServiceError> {
        let Some((job, old)) = self.service_named(spec) else { return Ok(false) };
        let user = self.users().iter().find(|user| user.job == Some(job));
        let Some(violation) = user.and_then(|user| self.violations_of(user).next()) else {
            return Ok(false);
        };
        if spec.global != old.global
            || spec.groups.iter().zip(&old.groups).any(|(new, old)| new.count > old.count)
        {
            let hint = "its present version is outside the policy; update it before you scale up";
            return Err(violation.error(&spec.namespace).hint_first(hint));
        }
        self.existing_job(&job)?;
        let is_pinned = spec.images().any(|image| image.id.is_some());
        Ok(old.runs_like(spec) || (!is_pinned && runs_alike(spec, old)))
    }

    /// The active service of which this would be the next version.
    fn service_named(&self, spec: &JobSpec) -> Option<(JobId, &JobSpec)> {
        let mut all = self.state().services().take_while(|_| spec.kind == JobKind::Service);
        all.find(|(_, old)| old.name == spec.name && old.namespace == spec.namespace)
            .map(|(job, old)| (*job, old))
    }

    fn violations_of(&self, user: &User<'_>) -> impl Iterator<Item = Violation> {
        let policy = self.state().policy(user.namespace);
        user.needs.iter().filter_map(move |need| Violation::of(policy, need))
    }

    /// Checks what the job or document of this name would take.
    pub(crate) fn needs(
        &self,
        namespace: &str,
        name: &str,
        needs: &[Need],
    ) -> Result<NewPorts, ServiceError> {
        if self.is_admin() {
            return Ok(NewPorts::default());
        }
        if needs.len() > NEEDS_MAX {
            return Err(bad(format!(
                "it has more than {NEEDS_MAX} ports, routes, mounts and values"
            )));
        }
        self.caller.check_namespace(namespace)?;
        let policy = self.state().policy(namespace);
        refuse(self.why_admin_only(namespace, true, needs))?;
        if let Some(violation) = needs.iter().find_map(|need| Violation::of(policy, need)) {
            return Err(violation.error(namespace));
        }
        let ports = self.check_ownership(namespace, needs)?;
        self.check_sharing(namespace, name, needs).map(|()| ports)
    }

    fn check_ownership(&self, namespace: &str, needs: &[Need]) -> Result<NewPorts, ServiceError> {
        let (policy, mut ports) = (self.state().policy(namespace), NewPorts::default());
        let ownership = || Ownership { state: self.state(), users: self.users(), namespace };
        for need in needs.iter().filter(|_| self.caller.namespace.is_some()) {
            if let Need::Port(port) = need
                && ownership().check_port(*port)?
            {
                let is_listed = policy.lists_ports(&Ports::from_iter([port.number]));
                ports.0.insert(*port, port.number < FIRST_USER_PORT && !is_listed);
            } else if let Need::Ingress(port) | Need::OfferedPort(port) = need {
                ownership().check_exclusive(need, *port)?;
            } else if let Need::Route { .. } = need {
                ownership()
                    .check_route(need)?
                    .into_iter()
                    .for_each(|port| _ = ports.0.entry(port).or_default());
            }
        }
        Ok(ports)
    }

    fn check_sharing(
        &self,
        namespace: &str,
        name: &str,
        needs: &[Need],
    ) -> Result<(), ServiceError> {
        // What the job had before stays allowed, as does a network that the team is on already.
        let scope = std::cell::LazyCell::new(|| self.scope(needs));
        let had = |need: &Need| {
            scope.users.iter().any(|user| {
                user.namespace == namespace
                    && (user.name == name || matches!(need, Need::Network(_)))
                    && user.needs.contains(need)
                    && !scope.protection.covers(user)
            })
        };
        refuse(needs.iter().find_map(|need| {
            match need {
                Need::Name(..) => scope
                    .protection
                    .shares_sandbox(need)
                    .or_else(|| scope.protection.uses(need).filter(|_| !had(need))),
                Need::Volume(_)
                | Need::Storage(_)
                | Need::Joins(..)
                | Need::Selects(_)
                | Need::Service(_) => scope.protection.shares_sandbox(need),
                Need::Network(_) | Need::Port(_) | Need::Route { .. } => {
                    scope.protection.uses(need).filter(|_| !had(need))
                }
                // Reading changes nothing, and the policy has covered the others.
                Need::Object(_)
                | Need::Image(_)
                | Need::Admin(_)
                | Need::Share { .. }
                | Need::Account(_)
                | Need::DeployerSocket
                | Need::Ingress(_)
                | Need::OfferedPort(_)
                | Need::Process { .. }
                | Need::HostNetwork
                | Need::UnlimitedMemory
                | Need::UnpinnedFiles
                | Need::NodePorts(_) => None,
            }
        }))
    }

    /// Checks that the caller may change, stop or enter a job, if that exists.
    pub(crate) fn existing_job(&self, job: &JobId) -> Result<(), ServiceError> {
        if self.is_admin() || self.state().job(job).is_none() {
            return Ok(());
        }
        let last = self.state().lineage(job).pop().unwrap_or(*job);
        let (_, spec) =
            self.state().spec_of(&last).ok_or_else(|| ServiceError::no_such_job(&job.short()))?;
        self.caller.check_namespace(&spec.namespace)?;
        refuse(self.why_admin_only(&spec.namespace, spec.confined, &needs::of_job(spec)))?;
        let scope = self.scope(&[Need::Storage(self.state().origin(job))]);
        refuse([job, &last].into_iter().find_map(|job| scope.protection.jobs().get(job).cloned()))
    }

    /// Checks that no admin-only job uses these.
    pub(crate) fn change(
        &self,
        things: impl IntoIterator<Item = Need>,
    ) -> Result<(), ServiceError> {
        let things = Vec::from_iter(things);
        if self.is_admin() || things.is_empty() {
            return Ok(());
        }
        let scope = self.scope(&things);
        refuse(things.iter().find_map(|thing| scope.protection.uses(thing)))
    }

    /// The hosts of all routes, also of stopped jobs. Each has its namespace, unless it is an admin's.
    pub(crate) fn route_hosts(reader: Reader<'_>) -> BTreeSet<(String, Option<String>)> {
        let deployer = Principal::anonymous();
        let (rules, mut hosts) = (Admission::new(reader, &deployer), BTreeSet::new());
        for user in rules.users().iter().filter(|user| user.activity != Activity::Finished) {
            let namespace =
                (!rules.common().protection.covers(user)).then(|| user.namespace.to_owned());
            hosts.extend(
                ownership::routes(user.needs.iter())
                    .map(|(host, ..)| (host.to_owned(), namespace.clone())),
            );
        }
        hosts
    }

    /// The image names that the caller must not move.
    pub(crate) fn protected_tags(&self) -> BTreeSet<Reference> {
        if self.is_admin() {
            return BTreeSet::new();
        }
        let all = self.scope_of(self.state().jobs().map(|(job, _)| *job).collect());
        let foreign = all
            .users
            .iter()
            .filter(|user| !self.caller.sees(user.namespace))
            .flat_map(|user| &user.needs);
        let foreign = foreign
            .filter_map(|need| if let Need::Image(name) = need { name.as_ref() } else { None });
        foreign.chain(all.protection.images()).cloned().collect()
    }

    /// Whether it has more access to its host than a deployer could give it.
    pub(crate) fn is_admin_only(&self, spec: &JobSpec) -> bool {
        self.why_admin_only(&spec.namespace, false, &needs::of_job(spec)).is_some()
    }

    /// What is active or waiting in a namespace although its policy would refuse it.
    pub(crate) fn violations(&self, namespace: &str) -> Vec<String> {
        let active = self.users().iter().filter(|user| {
            user.namespace == namespace && (user.activity == Activity::Active || user.job.is_none())
        });
        let describe = |user: &User<'_>| {
            let reasons: BTreeSet<_> =
                self.violations_of(user).map(|violation| violation.why).collect();
            (!reasons.is_empty()).then(|| {
                format!("{}: {}", user.describe(), few(Vec::from_iter(reasons)).join(", "))
            })
        };
        active.filter_map(describe).collect()
    }

    fn object(
        &self,
        ObjectWrite { name, data, .. }: &ObjectWrite,
    ) -> Result<NewPorts, ServiceError> {
        self.caller.check_namespace(&name.namespace)?;
        match Kind::deserialize(StrDeserializer::<Error>::new(&name.kind)) {
            Ok(Kind::Kubernetes) if name.name.starts_with("persistentvolumes/") => {
                self.caller.authorize(Role::Admin, "write persistentvolumes")
            }
            Ok(
                Kind::Secret
                | Kind::Config
                | Kind::Retained
                | Kind::Docker
                | Kind::Kubernetes
                | Kind::Project
                | Kind::Revision
                | Kind::Group,
            ) => self.change([Need::Object(name.clone())]),
            Ok(Kind::Volume) => self.change(Need::volume(&name.namespace, &name.name)),
            Ok(Kind::Network) => self.change([Need::Network(name.clone())]),
            Ok(
                Kind::Registry
                | Kind::Quota
                | Kind::Token
                | Kind::Framework
                | Kind::Role
                | Kind::Overlay
                | Kind::Acme
                | Kind::Mirror
                | Kind::Backup
                | Kind::BackupStatus
                | Kind::Alert
                | Kind::AlertState
                | Kind::Syslog
                | Kind::Settings
                | Kind::Origin
                | Kind::Upgrade
                | Kind::Tiebreaker
                | Kind::Reboot
                | Kind::NodeDefaults
                | Kind::Namespace,
            )
            | Err(_) => self.caller.authorize(Role::Admin, "write_object"),
        }?;
        if let Some(claim) = name
            .name
            .strip_prefix("persistentvolumeclaims/")
            .filter(|_| name.kind == Kind::Kubernetes.as_str())
        {
            self.change(Need::volume(&name.namespace, claim))?;
        }
        match data.as_ref().and_then(|data| Document::proposed(name, data)) {
            // New labels may put it behind a Service.
            Some(pod) if pod.resource() == Some(Resource::Pod) => {
                let labels = labels(&pod.value);
                self.needs(
                    &pod.namespace,
                    &pod.name,
                    &users::services_of(self.reader, &pod.namespace, |service| {
                        service.selects_pod(&pod.namespace, &labels)
                    }),
                )
            }
            // It decides who serves its Ingresses.
            Some(class) if class.resource() == Some(Resource::IngressClass) => {
                let all =
                    self.reader.documents.list(Collection::Kubernetes(Resource::Ingress), None);
                let own =
                    all.filter(|ingress| services::class_of(&ingress.value) == Some(&class.name));
                self.change(own.map(|ingress| Need::Object(ingress.object())))
                    .map(|()| NewPorts::default())
            }
            Some(document) => self.needs(
                &document.namespace,
                &document.name,
                &users::document_needs(self.reader, &document, self.users()),
            ),
            None => Ok(NewPorts::default()),
        }
    }

    /// A confined job is its team's, also if the policy has become stricter since.
    fn why_admin_only<'n>(
        &self,
        namespace: &str,
        is_confined: bool,
        needs: impl IntoIterator<Item = &'n Need>,
    ) -> Option<String> {
        let why = needs.into_iter().find_map(|need| match need {
            Need::Admin(why) => Some(why.clone()),
            Need::Share { share, writes } => users::exports(self.reader, namespace)
                .all(|export| export.share != *share || (*writes && export.read_only))
                .then(|| "its host mounts a network share for it".to_owned()),
            Need::DeployerSocket => Some("its Docker socket may change the cluster".to_owned()),
            Need::Network(network)
                if self.caller.sees(namespace) && !self.caller.sees(&network.namespace) =>
            {
                Some("it joins a network of another namespace".to_owned())
            }
            _ if is_confined => None,
            Need::Account(name) => (self.caller.namespace.is_some()
                && super::roles::reaches_outside(self.reader.documents, namespace, name))
            .then(|| "its service account has rights in other namespaces".to_owned()),
            need => Violation::of_isolation(self.state().policy(namespace), need)
                .map(|violation| violation.why),
        })?;
        Some(format!("only admins may use this job: {why}"))
    }

    /// Tells an admin which jobs of a team a new admin-only job exposes itself to.
    fn sharing_notice(&self, spec: &JobSpec) -> Option<String> {
        let state = self.state();
        if !self.is_admin()
            || state.objects_of(Kind::Token).next().is_none()
            || !self.is_admin_only(spec)
        {
            return None;
        }
        let own = User {
            job: None,
            namespace: &spec.namespace,
            name: &spec.name,
            activity: Activity::Active,
            is_confined: false,
            needs: needs::of_job(spec),
            assigned: Vec::new(),
        };
        let protection = Protection::of(&[own], self.caller, |_| Some(String::new()));
        let shares = |user: &&User<'_>| {
            user.is_confined
                && user.name != spec.name
                && user.needs.iter().any(|need| protection.shares_sandbox(need).is_some())
        };
        let names: Vec<_> = self.users().iter().filter(shares).map(User::describe).collect();
        (!names.is_empty()).then(|| format!("it shares a volume or network namespace with {}, which only admins may change until this job is removed", few(names).join(", ")))
    }

    fn is_admin(&self) -> bool {
        self.caller.role == Role::Admin
    }

    fn state(&self) -> &'a State {
        self.reader.core.state()
    }

    fn users(&self) -> &[User<'a>] {
        &self.common().users
    }

    fn common(&self) -> &Rc<Scope<'a>> {
        self.common.get_or_init(|| self.scope_of(scope::common(self.reader)))
    }

    /// The jobs on which a decision about these needs depends.
    fn scope(&self, needs: &[Need]) -> Rc<Scope<'a>> {
        let (common, named) = (self.common(), scope::named(self.reader, needs));
        if named.is_subset(&common.jobs) {
            return Rc::clone(common);
        }
        self.scope_of(&common.jobs | &named)
    }

    fn scope_of(&self, jobs: BTreeSet<JobId>) -> Rc<Scope<'a>> {
        let users = users::among(self.reader, &jobs);
        let protection = Protection::of(&users, self.caller, |user| {
            // A caller on such a socket gains nothing from another job that has one.
            let needs = user
                .needs
                .iter()
                .filter(|need| **need != Need::DeployerSocket || !self.caller.is_task());
            self.why_admin_only(user.namespace, user.is_confined, needs)
        });
        Rc::new(Scope { jobs, users, protection })
    }
}

fn refuse(why: Option<String>) -> Result<(), ServiceError> {
    why.map_or(Ok(()), |why| Err(forbidden(why)))
}
