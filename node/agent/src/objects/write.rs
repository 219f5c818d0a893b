//! Validates a value and adds it to a commit. A secret is encrypted here, before the core or the
//! journal sees it.

use std::collections::BTreeSet;

use data_encoding::BASE64;
use gossip::sealing::{SealError, ValueKey};
use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::object::{Blob, Kind, Object, ObjectName};
use gossip_core::slot::Generation;
use gossip_core::spec::JobSpec;
use starling_api::access::Role;
use starling_api::frameworks::kubernetes::is_value_name;
use starling_api::objects::{Base64, check_size};
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::effect::{Ack, ObjectWrite, SealedKeys};

use super::delivery::check_variable;
use super::references::{network_objects, permitted_name};
use super::{StoredValue, parse_credential, retention};
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError};
use crate::store::Commit;

/// The state that a write is based on.
pub(crate) struct Write {
    kind: Kind,
    pub(crate) name: ObjectName,
    expected: Option<Generation>,
    stored: Option<StoredValue>,
    has_conflict: bool,
    as_variable: bool,
    as_certificate: bool,
    members: BTreeSet<NodeId>,
    removals: BTreeSet<NodeId>,
    pub(crate) notices: Vec<String>,
}

impl Write {
    pub(crate) async fn prepare(
        agent: &Agent,
        principal: &Principal,
        kind: Kind,
        name: &str,
    ) -> Result<Self, ServiceError> {
        let name = permitted_name(principal, kind, name)?;
        if kind == Kind::Registry {
            principal.authorize_cluster(Role::Admin, "registry_login")?;
        }
        Self::of(agent, kind, name).await
    }

    pub(crate) async fn of(
        agent: &Agent,
        kind: Kind,
        name: ObjectName,
    ) -> Result<Self, ServiceError> {
        let look = move |core: &Core, _| {
            let state = core.state();
            let object = state.object(&name.id());
            let is_active = |uses: &dyn Fn(&JobSpec) -> bool| {
                let mut specs =
                    state.jobs().filter_map(|(job, _)| Some((job, state.spec_of(job)?.1)));
                specs.any(|(job, spec)| uses(spec) && !core.is_over(job))
            };
            Self {
                kind,
                expected: state.version_of(&name),
                stored: StoredValue::named(core, &name),
                has_conflict: object.is_some_and(Object::has_conflict),
                as_variable: is_active(&|spec| {
                    spec.object_refs().any(|used| used.env && used.object(&spec.namespace) == name)
                }),
                as_certificate: is_active(&|spec| network_objects(spec).any(|used| used == name)),

                members: state.nodes().map(|(node, _)| *node).chain([core.me()]).collect(),
                removals: state.removals().subjects(),
                notices: rollout_notices(core, &name),
                name,
            }
        };
        Ok(agent.store.look(look).await?)
    }

    pub(crate) fn exists(&self) -> bool {
        self.expected.is_some()
    }

    /// The present value, if this node can read it.
    pub(crate) fn value(&self, agent: &Agent) -> Option<Vec<u8>> {
        self.stored.as_ref()?.plaintext(self.kind, &agent.facts.key)
    }

    /// Whether storing this value would change nothing, and resolve no conflict.
    pub(crate) fn has(&self, agent: &Agent, value: &[u8]) -> bool {
        !self.has_conflict && self.value(agent).as_deref() == Some(value)
    }

    /// Whether it has one version, which was written later than this.
    pub(crate) fn is_settled_after(&self, time: WallTime) -> bool {
        !self.has_conflict && self.stored.as_ref().is_some_and(|stored| stored.body.at > time)
    }

    pub(super) fn check(&self, value: &[u8]) -> Result<(), Complaint> {
        // The keys of ConfigMaps and Secrets may be empty.
        if !value.is_empty() || !is_value_name(&self.name.name) {
            check_size(value)?;
        }
        if self.kind == Kind::Registry && parse_credential(value).is_none() {
            return Err(invalid("registry credentials need a user name and a password"));
        }
        if self.as_certificate {
            runtime::net::overlay::check_certificate(&String::from_utf8_lossy(value)).map_err(
                |why| {
                    invalid(&format!("a route uses it as its certificate, but {why}"))
                        .hint("store the chain and its private key together, as PEM")
                },
            )?;
        }
        if self.as_variable {
            check_variable(value).map_err(invalid)?;
        }
        Ok(())
    }

    /// Validates a user's value, and keeps the present one for the services that have it.
    pub(crate) async fn stage_update(
        self,
        agent: &Agent,
        value: Vec<u8>,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        self.check(&value).map_err(ServiceError::invalid)?;
        if self.exists() {
            retention::before_update(agent, self.kind, &self.name).await?;
        }
        self.stage(Some(value), commit)
    }

    /// Adds a value, or a deletion if there is none.
    pub(crate) fn stage(
        self,
        value: Option<Vec<u8>>,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        let Self { kind, name, expected, members, removals, .. } = self;
        let (data, keys) = match value {
            Some(value) if kind.is_encrypted() => {
                let (key, ciphertext) = ValueKey::encrypt(name.id(), &value)?;
                (Some(ciphertext), Some(SealedKeys { sealed: key.seal_for(&members)?, removals }))
            }
            value => (value.map(Blob), None),
        };
        commit.operations.push((
            if data.is_some() { "write_object" } else { "remove_object" },
            name.to_string(),
        ));
        commit.write(ObjectWrite { name, expected, data, keys });
        Ok(())
    }
}

fn invalid(why: &str) -> Complaint {
    Complaint::new("bad_value", "invalid value").because(why)
}

pub(crate) fn decode(data: &Base64) -> Result<Vec<u8>, ServiceError> {
    BASE64
        .decode(data.0.as_bytes())
        .ok()
        .ok_or_else(|| ServiceError::invalid(invalid("data must be base64 with padding")))
}

impl From<SealError> for ServiceError {
    fn from(error: SealError) -> Self {
        internal(&error)
    }
}

fn internal(error: &dyn std::error::Error) -> ServiceError {
    let complaint = Complaint::new("internal", "cannot store the value");
    ServiceError::new(ErrorKind::Internal, complaint.because(starling_api::text::chain(error)))
}

fn rollout_notices(core: &Core, name: &ObjectName) -> Vec<String> {
    let notice = |(job, spec): (&JobId, &JobSpec)| {
        let effect = if core.state().job(job).is_some_and(|it| it.latest().count() > 1) {
            "not restarted; resolve its conflict, then restart it"
        } else if spec.update.canaries.is_some() {
            "its rollout is paused; resume it to replace all replicas"
        } else {
            "rolling update started"
        };
        format!("{}: {effect}", spec.reference())
    };
    let users = core.state().services().filter(|(_, spec)| spec.objects().any(|it| it == *name));
    users.filter(|_| core.state().version_of(name).is_some()).map(notice).collect()
}

/// Writes or deletes a value that the agent itself manages.
pub(crate) async fn store_managed(
    agent: &Agent,
    kind: Kind,
    name: ObjectName,
    value: Option<&[u8]>,
) -> Result<(), ServiceError> {
    let mut commit = Commit::default();
    Write::of(agent, kind, name).await?.stage(value.map(<[u8]>::to_vec), &mut commit)?;
    agent.commit(&agent.own_principal(), commit, Ack::Local).await.map(drop)
}
