//! The cluster's certificate authority, which is an encrypted object.
//!
//! Both sides of a partition may create one, and a restore may add one. Each has its own object, and
//! all stay valid.

use std::time::Duration;

use gossip_core::object::{Kind, ObjectName};
use starling_api::types::Complaint;
use starling_core::Core;

use super::StoredValue;
use super::write::store_managed;
use crate::agent::Agent;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::authority::{Authority, Names};
use crate::host::clock::wall_now;

/// The objects have the kind of other managed certificates, so released agents back them up.
const NAMESPACE: &str = "authority";

/// How long a new member waits for the key.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Oldest first, because OpenSSL follows only the first chain.
#[derive(Debug, Default)]
pub(crate) struct Authorities(Vec<StoredValue>);

impl Authorities {
    pub(crate) fn of(core: &Core) -> Self {
        let all = core.state().objects_of(Kind::Acme).filter_map(|own| StoredValue::of(core, own));
        let mut all = Vec::from_iter(all.filter(|own| own.body.object.namespace == NAMESPACE));
        all.sort_by(|a, b| a.body.object.cmp(&b.body.object));
        Self(all)
    }

    pub(crate) async fn read(agent: &Agent) -> Result<Self, Gone> {
        agent.store.look(|core, _| Self::of(core)).await
    }

    /// Creates one unless this node can use one.
    pub(crate) async fn ensure(agent: &Agent) -> Result<Self, ServiceError> {
        let (deadline, mut changes) =
            (tokio::time::Instant::now() + WAIT_MAX, agent.store.changes());
        loop {
            let all = Self::read(agent).await?;
            if !all.usable().is_empty() {
                return Ok(all);
            }
            if all.0.is_empty()
                || tokio::time::timeout_at(deadline, changes.changed()).await.is_err()
            {
                break;
            }
        }
        let pem = Authority::generate(&Names::new()).map_err(|error| {
            let complaint =
                Complaint::new("certificate", "cannot create the certificate authority");
            ServiceError::new(ErrorKind::Internal, complaint.because(error))
        })?;
        let name = format!("{:016}-{:08x}", wall_now().0, rand::random::<u32>());
        let name = ObjectName::new(Kind::Acme, NAMESPACE, &name);
        store_managed(agent, Kind::Acme, name, Some(pem.concat().as_bytes())).await?;
        Ok(Self::read(agent).await?)
    }

    /// Identifies those whose keys this node has.
    pub(crate) fn usable(&self) -> Vec<String> {
        self.0.iter().filter(|own| own.has_key()).map(|own| own.body.object.name.clone()).collect()
    }

    /// The certificate and the key of each of those, as PEM.
    pub(crate) fn open(&self, agent: &Agent) -> impl Iterator<Item = String> {
        let plain = self.0.iter().filter_map(|own| own.plaintext(Kind::Acme, &agent.facts.key));
        plain.flat_map(String::from_utf8)
    }
}
