//! Decides whether a caller may make a change, given the state and the namespace's policy.
//!
//! ```text
//! Commit ─▶ Admission::commit ─▶ Reviewed ─▶ the hosts report on new ports ─▶ Admitted ─▶ Store
//! ```
//!
//! Invariant: only this module makes an [`Admitted`], and the store takes nothing else.

mod needs;
mod ownership;
mod policy;
mod protection;
mod users;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::JobId;
use gossip_core::object::Kind;
use gossip_core::resource_set::Ports;
use gossip_core::spec::JobSpec;
use gossip_core::state::State;
use runtime::image::Reference;
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};
use starling_api::access::Role;
use starling_api::frameworks::document::Document;
use starling_api::text::few;
use starling_api::types::Complaint;
use starling_core::effect::{JobEdit, ObjectWrite};

pub(crate) use self::needs::{Need, Port};
use self::ownership::{Ownership, taken};
use self::policy::Violation;
use self::protection::Protection;
use self::users::{Activity, User};
use super::{Commit, Reader};
use crate::access::{Principal, forbidden};
use crate::error::{ErrorKind, ServiceError};

/// Hosts run their own services below this port.
const FIRST_USER_PORT: u16 = 1024;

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

/// The name of a member, and what it knows about some ports.
pub(crate) type HostReport = (String, HostPorts);

#[derive(Debug)]
pub(crate) enum HostPorts {
    InUse(Vec<Port>),
    Unreachable,
    /// It runs a released agent.
    Unsupported,
}

/// The ports that a limited token takes, each with whether every host must confirm that it is free.
#[derive(Debug, Default)]
pub(crate) struct NewPorts(BTreeMap<Port, bool>);

impl FromIterator<Self> for NewPorts {
    fn from_iter<T: IntoIterator<Item = Self>>(all: T) -> Self {
        Self(all.into_iter().flat_map(|ports| ports.0).collect())
    }
}

impl NewPorts {
    pub(crate) fn list(&self) -> Vec<Port> {
        self.0.keys().copied().collect()
    }

    /// Returns a notice about the hosts that could not be checked.
    pub(crate) fn check(&self, hosts: &[HostReport]) -> Result<Option<String>, ServiceError> {
        let (mut unchecked, strict) =
            (Vec::new(), self.0.iter().find(|(_, is_strict)| **is_strict));
        for (name, report) in hosts.iter().filter(|_| !self.0.is_empty()) {
            match (report, strict) {
                (HostPorts::InUse(ports), _) => {
                    if let Some(port) = ports.iter().find(|port| self.0.contains_key(port)) {
                        return Err(taken(port, format!("a program of {name} listens on it")));
                    }
                }
                (HostPorts::Unreachable, Some((port, _))) => {
                    let complaint = Complaint::new("unreachable_node", format!("cannot check whether {name} uses {port}"))
                        .hint("try again when it is reachable, or ask an admin to list the port in the namespace's policy");
                    return Err(ServiceError::new(ErrorKind::Upstream, complaint));
                }
                (HostPorts::Unreachable | HostPorts::Unsupported, _) => {
                    unchecked.push(name.clone())
                }
            }
        }
        Ok((!unchecked.is_empty())
            .then(|| format!("its ports were not checked on {}", few(unchecked).join(", "))))
    }
}

/// The rules for one caller at one moment. An admin passes all of them.
pub(crate) struct Admission<'a> {
    reader: Reader<'a>,
    caller: &'a Principal,
    users: OnceCell<Vec<User<'a>>>,
    protection: OnceCell<Protection>,
}

impl<'a> Admission<'a> {
    pub(crate) fn new(reader: Reader<'a>, caller: &'a Principal) -> Self {
        Self { reader, caller, users: OnceCell::new(), protection: OnceCell::new() }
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
        if self.is_admin() {
            spec.confined = spec.confined && !self.is_admin_only(spec);
            return Ok(NewPorts::default());
        }
        spec.confined |= self.caller.namespace.is_some();
        let mut needs = needs::of_job(spec);
        // Most tasks of frameworks share nothing, and then need no scan of all jobs.
        needs.retain(|need| {
            !matches!(need, Need::Name(..))
                || spec.framework_task().is_none()
                || self.state().joining(spec).next().is_some()
        });
        self.needs(&spec.namespace, &spec.name, &needs)
    }

    /// Checks what the job or document of this name would take.
    pub(crate) fn needs(
        &self,
        namespace: &str,
        name: &str,
        needs: &[Need],
    ) -> Result<NewPorts, ServiceError> {
        let mut ports = NewPorts::default();
        if self.is_admin() {
            return Ok(ports);
        }
        self.caller.check_namespace(namespace)?;
        let policy = self.state().policy(namespace);
        refuse(self.why_admin_only(namespace, true, needs))?;
        if let Some(violation) = needs.iter().find_map(|need| Violation::of(policy, need)) {
            return Err(violation.error(namespace));
        }
        let ownership = || Ownership { state: self.state(), users: self.users(), namespace };
        for need in needs.iter().filter(|_| self.caller.namespace.is_some()) {
            if let Need::Port(port) = need
                && ownership().check_port(*port)?
            {
                let is_listed = policy.lists_ports(&Ports::from_iter([port.number]));
                ports.0.insert(*port, port.number < FIRST_USER_PORT && !is_listed);
            } else if let Need::Route { .. } = need {
                ownership()
                    .check_route(need)?
                    .into_iter()
                    .for_each(|port| _ = ports.0.entry(port).or_default());
            }
        }
        let had = |need| {
            self.users().iter().any(|user| {
                (user.namespace, user.name) == (namespace, name)
                    && user.needs.contains(need)
                    && user.job.is_none_or(|job| !self.protection().jobs().contains_key(&job))
            })
        };
        refuse(needs.iter().find_map(|need| match need {
            Need::Volume(_) | Need::Storage(_) | Need::Name(..) | Need::Joins(..) => {
                self.protection().shares_sandbox(need)
            }
            Need::Network(_) | Need::Port(_) | Need::Route { .. } => {
                self.protection().uses(need).filter(|_| !had(need))
            }
            // Reading changes nothing, and the policy has covered the others.
            Need::Object(_)
            | Need::Image(_)
            | Need::Admin(_)
            | Need::Process { .. }
            | Need::HostNetwork
            | Need::UnlimitedMemory
            | Need::UnpinnedFiles
            | Need::NodePorts(_) => None,
        }))?;
        Ok(ports)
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
        refuse([job, &last].into_iter().find_map(|job| self.protection().jobs().get(job).cloned()))
    }

    /// Checks that no admin-only job uses these.
    pub(crate) fn change(
        &self,
        things: impl IntoIterator<Item = Need>,
    ) -> Result<(), ServiceError> {
        refuse(
            things
                .into_iter()
                .filter(|_| !self.is_admin())
                .find_map(|thing| self.protection().uses(&thing)),
        )
    }

    /// The image names that the caller must not move.
    pub(crate) fn protected_tags(&self) -> BTreeSet<Reference> {
        if self.is_admin() {
            return BTreeSet::new();
        }
        let foreign = self
            .users()
            .iter()
            .filter(|user| !self.caller.sees(user.namespace))
            .flat_map(|user| &user.needs);
        let foreign = foreign
            .filter_map(|need| if let Need::Image(name) = need { name.as_ref() } else { None });
        foreign.chain(self.protection().images()).cloned().collect()
    }

    /// Whether it has more access to its host than a deployer could give it.
    pub(crate) fn is_admin_only(&self, spec: &JobSpec) -> bool {
        self.why_admin_only(&spec.namespace, false, &needs::of_job(spec)).is_some()
    }

    /// What is active in a namespace although its policy would refuse it.
    pub(crate) fn violations(&self, namespace: &str) -> Vec<String> {
        let policy = self.state().policy(namespace);
        let active = self
            .users()
            .iter()
            .filter(|user| user.namespace == namespace && user.activity == Activity::Active);
        active
            .filter_map(|user| {
                Some(format!(
                    "{}: {}",
                    user.describe(),
                    user.needs.iter().find_map(|need| Violation::of(policy, need))?.why
                ))
            })
            .collect()
    }

    fn object(
        &self,
        ObjectWrite { name, data, .. }: &ObjectWrite,
    ) -> Result<NewPorts, ServiceError> {
        self.caller.check_namespace(&name.namespace)?;
        match Kind::deserialize(StrDeserializer::<Error>::new(&name.kind)) {
            Ok(
                Kind::Secret
                | Kind::Config
                | Kind::Retained
                | Kind::Docker
                | Kind::Kubernetes
                | Kind::Project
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
                | Kind::Namespace,
            )
            | Err(_) => self.caller.authorize(Role::Admin, "write_object"),
        }?;
        match data.as_ref().and_then(|data| Document::proposed(name, data)) {
            Some(document) => {
                self.needs(&document.namespace, &document.name, &needs::of_document(&document))
            }
            None => Ok(NewPorts::default()),
        }
    }

    /// A confined job is its team's, also if the policy has become stricter since.
    fn why_admin_only(&self, namespace: &str, is_confined: bool, needs: &[Need]) -> Option<String> {
        let why = needs.iter().find_map(|need| match need {
            Need::Admin(why) => Some(why.clone()),
            Need::Network(network)
                if self.caller.sees(namespace) && !self.caller.sees(&network.namespace) =>
            {
                Some("it joins a network of another namespace".to_owned())
            }
            _ if is_confined => None,
            need => Violation::of_isolation(self.state().policy(namespace), need)
                .map(|violation| violation.why),
        })?;
        Some(format!("only admins may use this job: {why}"))
    }

    /// Tells an admin which jobs of a team a new admin-only job exposes itself to.
    fn sharing_notice(&self, spec: &JobSpec) -> Option<String> {
        let state = self.state();
        let has_team = || {
            state
                .jobs()
                .filter_map(|(job, _)| state.spec_of(job))
                .any(|(_, other)| other.confined && other.namespace == spec.namespace)
        };
        if !self.is_admin()
            || state.objects_of(Kind::Token).next().is_none()
            || !self.is_admin_only(spec)
            || !has_team()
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
        self.users.get_or_init(|| users::all(self.reader))
    }

    fn protection(&self) -> &Protection {
        self.protection.get_or_init(|| {
            Protection::of(self.users(), self.caller, |user| {
                self.why_admin_only(user.namespace, user.is_confined, &user.needs)
            })
        })
    }
}

fn refuse(why: Option<String>) -> Result<(), ServiceError> {
    why.map_or(Ok(()), |why| Err(forbidden(why)))
}
