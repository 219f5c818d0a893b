//! The certificates that clients of the listeners and of routes with `tls=cluster` must trust.

use std::net::IpAddr;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use starling_api::access::Role;
use starling_core::Core;

use super::{Principal, Service};
use crate::error::{Gone, ServiceError};
use crate::host::authority::{Authority, Subject, public_part};
use crate::objects::authority::Authorities;
use crate::peer;

pub(super) const PATH: &str = "/v1/local/certificate";

const CHAIN_BYTES_MAX: usize = 64 << 10;

/// How long a member waits for another's certificate.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// What the certificate chain of a listener depends on.
#[derive(Debug, Default)]
pub struct Trust {
    /// The floating and the advertised ones.
    pub addresses: Vec<IpAddr>,
    authorities: Authorities,
}

impl Trust {
    /// Identifies the authorities whose keys this node has.
    pub fn usable(&self) -> Vec<String> {
        self.authorities.usable()
    }
}

impl Service {
    pub async fn trust(&self) -> Result<Trust, Gone> {
        let advertised = self.parts.agent.facts.advertised.clone();
        let look = |core: &Core, _| Trust {
            addresses: core
                .state()
                .floating_addresses()
                .map(IpAddr::V4)
                .chain(advertised)
                .collect(),
            authorities: Authorities::of(core),
        };
        self.parts.agent.store.look(look).await
    }

    /// The certificates that link a node's authority to the cluster's, as PEM.
    pub fn cross_sign(
        &self,
        trust: &Trust,
        node: &Authority,
    ) -> Result<String, crate::host::authority::Failure> {
        trust
            .authorities
            .open(&self.parts.agent)
            .map(|pem| Authority::open(&pem)?.cross_sign(node))
            .collect()
    }

    /// The certificate of the cluster's authority, as PEM. An admin's first request creates it.
    pub async fn authority(&self, principal: &Principal) -> Result<Option<String>, ServiceError> {
        principal.authorize(Role::Viewer, "authority")?;
        let agent = &self.parts.agent;
        let all = match principal.role == Role::Admin {
            true => Authorities::ensure(agent).await?,
            false => Authorities::read(agent).await?,
        };
        let pem = String::from_iter(all.open(agent).map(|pem| public_part(&pem)));
        Ok(Some(pem).filter(|pem| !pem.is_empty()))
    }

    /// The certificates that a client of the HTTPS listeners should trust, with this node's first.
    pub async fn certificate(&self, principal: &Principal) -> Result<Option<String>, ServiceError> {
        principal.authorize(Role::Viewer, "certificate")?;
        let agent = &self.parts.agent;
        let Some(mut all) = agent.certificate() else { return Ok(None) };
        all.extend(self.authority(principal).await?);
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
}

/// This node's certificate, if it presents one that the cluster's authority has not signed.
pub(super) async fn local(State(service): State<Service>) -> Json<String> {
    let is_signed =
        |pem: &String| Subject::of(pem).is_ok_and(|own| own.is_authority && own.is_generated());
    Json(service.parts.agent.certificate().filter(|pem| !is_signed(pem)).unwrap_or_default())
}
