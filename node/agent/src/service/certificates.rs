//! The cluster's certificate authority, which is an encrypted object.
//!
//! Both sides of a partition may create one, and a restore may add one. Each has its own object, and
//! all stay valid.

use std::net::Ipv4Addr;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use gossip_core::object::{Kind, ObjectName};
use starling_api::Ack;
use starling_api::access::Role;
use starling_api::types::Complaint;
use starling_core::Core;

use super::{Principal, Service};
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::authority::{Authority, Names, Subject, public_part};
use crate::host::clock::wall_now;
use crate::objects::StoredValue;
use crate::objects::write::Write;
use crate::peer;
use crate::store::Commit;

pub(super) const PATH: &str = "/v1/local/certificate";

/// The objects have the kind of other managed certificates, so released agents back them up.
const NAMESPACE: &str = "authority";

const CHAIN_BYTES_MAX: usize = 64 << 10;

/// How long a new member waits for the key, or any member for another's certificate.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// What the certificate chain of a listener depends on.
#[derive(Debug, Default)]
pub struct Trust {
    pub floating: Vec<Ipv4Addr>,
    /// Oldest first, because OpenSSL follows only the first chain.
    authorities: Vec<StoredValue>,
}

impl Trust {
    /// Identifies the authorities whose keys this node has.
    pub fn usable(&self) -> Vec<String> {
        self.authorities
            .iter()
            .filter(|stored| stored.has_key())
            .map(|stored| stored.body.object.name.clone())
            .collect()
    }
}

impl Service {
    pub async fn trust(&self) -> Result<Trust, Gone> {
        let look = |core: &Core, _| {
            let all = core
                .state()
                .objects_of(Kind::Acme)
                .filter_map(|object| StoredValue::of(core, object));
            let mut authorities =
                Vec::from_iter(all.filter(|stored| stored.body.object.namespace == NAMESPACE));
            authorities.sort_by(|a, b| a.body.object.cmp(&b.body.object));
            Trust { floating: core.state().floating_addresses().collect(), authorities }
        };
        self.parts.agent.store.look(look).await
    }

    fn open_authorities(&self, trust: &Trust) -> impl Iterator<Item = String> {
        let plain = trust
            .authorities
            .iter()
            .filter_map(|stored| stored.plaintext(Kind::Acme, &self.parts.agent.facts.key));
        plain.flat_map(String::from_utf8)
    }

    /// The certificates that link a node's authority to the cluster's, as PEM.
    pub fn cross_sign(
        &self,
        trust: &Trust,
        node: &Authority,
    ) -> Result<String, crate::host::authority::Failure> {
        self.open_authorities(trust).map(|pem| Authority::open(&pem)?.cross_sign(node)).collect()
    }

    /// The certificates that a client of the HTTPS listeners should trust, with this node's first.
    /// An admin's first request creates the cluster's authority.
    pub async fn certificate(&self, principal: &Principal) -> Result<Option<String>, ServiceError> {
        principal.authorize(Role::Viewer, "certificate")?;
        let agent = &self.parts.agent;
        let Some(mut all) = agent.facts.certificate.clone() else { return Ok(None) };
        if principal.role == Role::Admin {
            self.ensure_authority().await?;
        }
        all.extend(self.open_authorities(&self.trust().await?).map(|pem| public_part(&pem)));
        let others = |core: &Core, _| {
            let serving = core.state().nodes().filter(|(node, card)| {
                **node != core.me() && !core.is_lost(node) && card.listeners.contains_key("kube")
            });
            Vec::from_iter(serving.map(|(node, _)| *node))
        };
        let ask = |node| {
            tokio::time::timeout(
                WAIT_MAX,
                peer::document::<String>(agent, node, PATH, CHAIN_BYTES_MAX),
            )
        };
        let replies =
            futures::future::join_all(agent.store.look(others).await?.into_iter().map(ask)).await;
        all.extend(replies.into_iter().flatten().flatten());
        Ok(Some(all))
    }

    async fn ensure_authority(&self) -> Result<(), ServiceError> {
        let (agent, deadline) = (&self.parts.agent, tokio::time::Instant::now() + WAIT_MAX);
        let mut changes = agent.store.changes();
        loop {
            let trust = self.trust().await?;
            if !trust.usable().is_empty() {
                return Ok(());
            }
            if trust.authorities.is_empty()
                || tokio::time::timeout_at(deadline, changes.changed()).await.is_err()
            {
                break;
            }
        }
        let pem = Authority::generate(&Names::new()).map_err(|error| {
            ServiceError::new(
                ErrorKind::Internal,
                Complaint::new("certificate", "cannot create the certificate authority")
                    .because(error),
            )
        })?;
        let (name, mut commit) =
            (format!("{:016}-{:08x}", wall_now().0, rand::random::<u32>()), Commit::default());
        Write::of(agent, Kind::Acme, ObjectName::new(Kind::Acme, NAMESPACE, &name))
            .await?
            .stage(Some(pem.concat().into()), &mut commit)?;
        agent.commit(&agent.own_principal(), commit, Ack::Local).await.map(drop)
    }
}

/// This node's certificate, if it presents one that the cluster's authority has not signed.
pub(super) async fn local(State(service): State<Service>) -> Json<String> {
    let is_signed =
        |pem: &String| Subject::of(pem).is_ok_and(|own| own.is_authority && own.is_generated());
    Json(
        service
            .parts
            .agent
            .facts
            .certificate
            .clone()
            .filter(|pem| !is_signed(pem))
            .unwrap_or_default(),
    )
}
