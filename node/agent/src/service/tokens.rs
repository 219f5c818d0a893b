//! Access tokens. They are replicated objects that hold only a hash of the secret.

use gossip_core::id::ContentHash;
use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::slot::{check_job_name, check_name};
use gossip_core::state::State;
use serde::{Deserialize, Serialize};
use starling_api::access::{CreateToken, CreatedToken, Role, TokenView};
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::{Ack, Now};
use starling_core::view::Listing;

use super::Service;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;
use crate::objects::values;

const PREFIX: &str = "slt-";

/// A token's id is this many hex digits of its hash.
const ID_DIGITS: usize = 12;

#[derive(Clone, Serialize, Deserialize)]
struct Token {
    hash: ContentHash,
    view: TokenView,
}

fn object(id: &str) -> ObjectName {
    ObjectName::new(Kind::Token, "", id)
}

fn id_of(hash: &ContentHash) -> String {
    hash.to_string().chars().take(ID_DIGITS).collect()
}

pub(super) fn all(state: &State) -> impl Iterator<Item = TokenView> {
    state.values::<Token>(Kind::Token).map(|(_, token)| token.view)
}

impl Service {
    /// The caller that a token stands for. `None` if it is unknown, revoked or expired.
    pub async fn authenticate(&self, secret: &str) -> Result<Option<Principal>, ServiceError> {
        let hash = ContentHash::of(secret.as_bytes());
        let name = object(&id_of(&hash));
        let token =
            self.parts.agent.store.look(move |core, _| core.state().value::<Token>(&name)).await?;
        let view = token.filter(|it| it.hash == hash).map(|it| it.view);
        Ok(view.filter(|it| it.expires.is_none_or(|end| wall_now() < end)).map(|view| Principal {
            host_user: None,
            process: None,
            account: None,
            name: view
                .name
                .iter()
                .fold(format!("token:{}", view.id), |id, it| format!("{id}:{it}")),
            role: view.role,
            namespace: view.namespace,
        }))
    }

    pub async fn create_token(
        &self,
        principal: &Principal,
        request: CreateToken,
    ) -> Result<CreatedToken, ServiceError> {
        principal.authorize_cluster(Role::Admin, "create_token")?;
        let CreateToken { role, namespace, name, ttl_s } = request;
        let invalid = |why: &dyn std::fmt::Display| {
            ServiceError::invalid(Complaint::new("bad_token", "invalid token").because(why))
        };
        namespace.as_deref().map_or(Ok(()), check_name).map_err(|why| invalid(&why))?;
        name.as_deref().map_or(Ok(()), check_job_name).map_err(|why| invalid(&why))?;
        if role == Role::Admin && namespace.is_some() {
            return Err(invalid(
                &"an admin has access to the hosts; use deployer with a namespace",
            ));
        }
        if ttl_s == Some(0) {
            return Err(invalid(&"it would expire at once; use a lifetime of at least 1s"));
        }
        let secret = data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>());
        let secret = format!("{PREFIX}{secret}");
        let hash = ContentHash::of(secret.as_bytes());
        let expires =
            ttl_s.map(|ttl| WallTime(wall_now().0.saturating_add(ttl.saturating_mul(1000))));
        let created_by = principal.name.clone();
        let view = TokenView { id: id_of(&hash), name, role, namespace, created_by, expires };
        let token = Token { hash, view: view.clone() };
        let accepted = values::put(
            &self.parts.agent,
            principal,
            object(&view.id),
            Ack::Replicated,
            Some(token),
        )
        .await?;
        self.parts.agent.audit(principal, "create_token", &view.id);
        Ok(CreatedToken { view, token: secret, durable: accepted.durable })
    }

    pub async fn list_tokens(
        &self,
        principal: &Principal,
    ) -> Result<Listing<TokenView>, ServiceError> {
        principal.authorize_cluster(Role::Admin, "list_tokens")?;
        let look = |core: &Core, now: Now| {
            let items = all(core.state()).collect();
            Listing { items, as_of: wall_now(), view: core.freshness(now.moment) }
        };
        Ok(self.parts.agent.store.look(look).await?)
    }

    pub async fn revoke_token(
        &self,
        principal: &Principal,
        id: &str,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "revoke_token")?;
        let name = object(id);
        let deletion = move |core: &Core| match core.state().value::<Token>(&name) {
            Some(_) => Ok(None::<Token>),
            None => {
                let complaint = Complaint::new("no_such_token", "there is no token with this id")
                    .hint("`starling token ls` lists the ids");
                Err(ServiceError::new(ErrorKind::NotFound, complaint))
            }
        };
        let accepted =
            values::update(&self.parts.agent, principal, object(id), ack, deletion).await?;
        self.parts.agent.audit(principal, "revoke_token", id);
        Ok(accepted)
    }
}
