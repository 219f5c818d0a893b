//! Invitations: making one, listing all, taking one back, and looking where one leads.
//!
//! The token is in the answer to whoever made it and nowhere else: neither the
//! list nor a log line nor a record of the cluster has its secret.

use std::time::Duration;

use gossip::Invited;
use gossip_core::grant::Role;
use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use starling_api::access::Role as Access;
use starling_api::member_types::{InvitationView, RevokedInvitation, Seek, Sought};
use starling_api::types::{Complaint, InvitationReply, InvitationRequest};
use starling_core::Core;
use starling_core::view::Listing;

use super::Service;
use super::nodes::name;
use crate::access::Principal;
use crate::agent::check_room;
use crate::error::{ErrorKind, ServiceError};
use crate::host::clock::wall_now;

/// The longest an invitation may last: a month.
const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The fewest digits of an id that are taken for one.
const ID_DIGITS_MIN: usize = 4;

impl Service {
    /// `GET /v1/invitations`.
    pub async fn list_invitations(
        &self,
        principal: &Principal,
    ) -> Result<Listing<InvitationView>, ServiceError> {
        principal.authorize_cluster(Access::Admin, "list_invitations")?;
        let known = self.parts.agent.gossip.invitations().await;
        let listing = self
            .parts
            .agent
            .store
            .look(move |core, now| {
                let as_of = wall_now();
                let mut items: Vec<_> = known.iter().map(|it| view(core, it, as_of)).collect();
                items.sort_by_key(|view| (view.expires, view.id));
                Listing { items, as_of, view: core.freshness(now.moment) }
            })
            .await?;
        Ok(listing)
    }

    /// `POST /v1/invitations`.
    pub async fn create_invitation(
        &self,
        principal: &Principal,
        request: InvitationRequest,
    ) -> Result<InvitationReply, ServiceError> {
        principal.authorize_cluster(Access::Admin, "create_invitation")?;
        let refused = |why: String| {
            let complaint =
                Complaint::new("bad_invitation", "cannot create the invitation").because(why);
            ServiceError::new(ErrorKind::Invalid, complaint)
        };

        let ttl = Duration::from_secs(request.ttl_s);
        if ttl.is_zero() || ttl > TTL_MAX {
            return Err(refused("its lifetime must be between 1 second and 30 days".to_owned()));
        }
        let expires = WallTime(wall_now().0.saturating_add(request.ttl_s.saturating_mul(1000)));
        check_room(&self.parts.agent).await?;
        let token = self.parts.agent.gossip.invite(request.role, request.uses, expires).await;
        let mut token = token.map_err(|e| refused(starling_api::text::chain(&e)))?;
        if request.role == Role::Operator {
            // Operators use a door of their own, and a token's addresses are only hints.
            token.addresses.clone_from(&self.parts.agent.facts.operator_addresses);
        }
        self.parts.agent.audit(principal, "create_invitation", &token.invitation.id.to_string());
        let id = Some(token.invitation.id);
        let token = token.to_text().map_err(|e| refused(e.to_string()))?;
        Ok(InvitationReply { token, expires, id })
    }

    /// `DELETE /v1/invitations/{id}`.
    pub async fn revoke_invitation(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<RevokedInvitation, ServiceError> {
        principal.authorize_cluster(Access::Admin, "revoke_invitation")?;
        let known = self.parts.agent.gossip.invitations().await;
        let is_meant = |it: &&Invited| {
            text.len() >= ID_DIGITS_MIN && it.id.to_string().starts_with(text.as_str())
        };
        let meant: Vec<_> = known.iter().filter(is_meant).collect();
        let [invitation] = meant.as_slice() else { return Err(no_such(&text, meant.len())) };
        let id: NodeId = invitation.id;
        if invitation.revoked.is_none() && !self.parts.agent.gossip.revoke(id).await {
            check_room(&self.parts.agent).await?;
            let complaint = Complaint::new("not_revoked", "the invitation was not revoked")
                .because("this node cannot write to its log now")
                .hint("try again, or on another member");
            return Err(ServiceError::new(ErrorKind::Unavailable, complaint));
        }
        self.parts.agent.audit(principal, "revoke_invitation", &id.to_string());
        let used = u32::try_from(invitation.redeemed.len()).unwrap_or(u32::MAX);
        Ok(RevokedInvitation { id, used })
    }

    /// `POST /v1/seek`.
    pub async fn seek_members(
        &self,
        principal: &Principal,
        Seek { addresses }: Seek,
    ) -> Result<Sought, ServiceError> {
        principal.authorize_cluster(Access::Admin, "seek_members")?;
        Ok(Sought { dialed: self.parts.agent.gossip.seek(addresses).await })
    }
}

fn view(core: &Core, known: &Invited, now: WallTime) -> InvitationView {
    let made = known.invitation.as_ref();
    let used = u32::try_from(known.redeemed.len()).unwrap_or(u32::MAX);
    let state = match made {
        _ if known.revoked.is_some() => "revoked",
        _ if known.is_void => "void",
        Some(made) if made.expires < now => "expired",
        Some(made) if used >= made.uses => "used up",
        _ => "open",
    };
    InvitationView {
        id: known.id,
        state: state.to_owned(),
        issuer: made.map(|made| name(core, made.issuer)),
        role: made.map(|made| made.role),
        uses: made.map(|made| made.uses),
        used,
        expires: made.map(|made| made.expires),
        revoked_by: known.revoked.map(|by| name(core, by)),
    }
}

fn no_such(text: &str, found: usize) -> ServiceError {
    let (status, code, why) = match found {
        0 => (ErrorKind::NotFound, "no_such_invitation", "there is no invitation"),
        _ => (ErrorKind::Conflict, "ambiguous", "several invitations begin with"),
    };
    let complaint = Complaint::new(code, format!("{why} {text:?}"))
        .hint("`starling invite --list` shows their ids; give at least four digits");
    ServiceError::new(status, complaint)
}
