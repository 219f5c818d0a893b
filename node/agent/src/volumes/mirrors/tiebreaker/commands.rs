//! Sets, shows and removes the tie-breaker. A store is set only after each reachable node has tried it.

use std::net::IpAddr;
use std::time::Duration;

use axum::Json;
use futures::future::join_all;
use gossip_core::fact::TIEBREAKER_LEVEL;
use gossip_core::id::NodeId;
use gossip_core::mirror::tiebreaker_object;
use gossip_core::object::Kind;
use ipnet::IpNet;
use mirror::tiebreaker::{Settings, Store, connect};
use serde::{Deserialize, Serialize};
use starling_api::types::maintenance::{SetTiebreaker, TiebreakerView, TiebreakerVote};
use starling_api::types::{Accepted, Complaint};
use starling_api::volumes::backups::{Repository, RepositoryChange};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::upgrade::volume_reports;
use tokio::time::timeout;

use super::{Stored, Tiebreaker, problems, sealed};
use crate::access::Principal;
use crate::error::{Gone, ServiceError};
use crate::objects::defaults;
use crate::objects::write::Write;
use crate::peer::lasting;
use crate::store::{Commit, host};
use crate::volumes::VolumeManager;

pub(crate) const PATH: &str = "/v1/local/tiebreaker/check";
/// How long a command waits for the volumes to follow it.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(20);
const SWITCHES_WITHIN: Duration = Duration::from_secs(5);
const RETIRES_WITHIN: Duration = Duration::from_secs(5);

/// What one node has found.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Checked {
    incarnation: u64,
    addresses: Vec<IpAddr>,
}

pub(crate) async fn called(Json(settings): Json<Settings>) -> Json<Result<Checked, String>> {
    let store = Store::new(settings, connect);
    let checked = async {
        let addresses = store.check(rand::random()).await?;
        Ok(Checked { incarnation: store.incarnation_or(rand::random()).await?, addresses })
    };
    Json(checked.await.map_err(|error: std::io::Error| error.to_string()))
}

fn refused(why: impl ToString) -> ServiceError {
    let complaint = Complaint::new("bad_tiebreaker", "this store cannot be the tie-breaker");
    ServiceError::conflict(complaint).because(why).hint(
        "nothing was changed; it must be outside the cluster, and let every node read, write and delete. SFTP needs an --ssh-key without a passphrase, and --ssh-known-hosts from ssh-keyscan; S3 without TLS needs http://",
    )
}

/// What in the cluster has this address.
fn owner(core: &Core, address: IpAddr) -> Option<String> {
    let state = core.state();
    let mut cards = state.nodes().map(|(_, card)| card);
    let member = cards.find(|card| card.addresses.iter().any(|own| host(own) == Some(address)));
    let subnet = state.overlay_settings().subnet;
    let is_shared = state.floating_addresses().any(|own| own == address)
        || IpNet::new(subnet.base().into(), subnet.prefix())
            .is_ok_and(|own| own.contains(&address));
    member.map(|card| card.name.clone()).or(is_shared.then(|| "the cluster".to_owned()))
}

/// A leftover marker does no harm.
async fn retire(tiebreaker: Tiebreaker) {
    _ = timeout(RETIRES_WITHIN, Store::new(tiebreaker.settings, connect).retire()).await;
}

impl VolumeManager {
    async fn tiebreaker(&self) -> Result<Option<Tiebreaker>, Gone> {
        let sealed = self.agent.store.look(|core, _| sealed(core)).await?;
        Ok(self.mirrors.tiebreaker.open(&self.agent, sealed))
    }

    pub(crate) async fn tiebreaker_status(&self) -> Result<TiebreakerView, Gone> {
        let repository = self.tiebreaker().await?.map(|own| own.repository.location);
        let view = move |core: &Core, _| {
            let volumes = volume_reports(core).into_iter().map(|(volume, report)| TiebreakerVote {
                volume,
                votes: report.has_tiebreaker,
                voters: report.voters.iter().map(|node| core.node_name(node)).collect(),
            });
            TiebreakerView { repository, volumes: volumes.collect(), problems: problems(core) }
        };
        self.agent.store.look(view).await
    }

    /// A repository that is in use already keeps its credentials. `backups` is that of the backups.
    pub(crate) async fn set_tiebreaker(
        &self,
        principal: &Principal,
        request: SetTiebreaker,
        backups: Option<Repository>,
    ) -> Result<Accepted, ServiceError> {
        let old = self.tiebreaker().await?;
        let repository = choose(request, old.as_ref().map(|old| &old.repository), backups)?;
        let kept = old.as_ref().filter(|old| old.repository.location == repository.location);
        let (is_new, secret) =
            (kept.is_none(), kept.map_or_else(rand::random, |old| old.settings.secret.0));
        let stored = Stored { repository, secret };
        let value = serde_json::to_vec(&stored).map_err(refused)?;
        let proxies = defaults::proxies(&defaults::read(&self.agent).await?);
        let new = stored.open(proxies).map_err(ServiceError::invalid)?;
        let mut notices = match self.check_store(&new.settings).await {
            Ok(notices) => notices,
            Err(error) => {
                join_all(is_new.then(|| retire(new))).await;
                return Err(error);
            }
        };
        let accepted = self.store_tiebreaker(principal, Some(value)).await?;
        if old.as_ref().is_some_and(|old| old.settings != new.settings) {
            // The volumes stop using the old settings first.
            self.await_votes(false, SWITCHES_WITHIN).await;
        }
        if !self.await_votes(true, FOLLOWS_WITHIN).await {
            notices
                .push("it does not vote yet; see `starling cluster tiebreaker status`".to_owned());
        }
        join_all(old.filter(|_| is_new).map(retire)).await;
        Ok(Accepted { name: new.repository.location, notices, ..accepted })
    }

    pub(crate) async fn remove_tiebreaker(
        &self,
        principal: &Principal,
    ) -> Result<Accepted, ServiceError> {
        let old = self.tiebreaker().await?;
        if !self.agent.store.look(|core, _| super::is_set(core)).await? {
            let complaint = Complaint::new("no_tiebreaker", "the cluster has no tie-breaker");
            return Err(ServiceError::conflict(complaint.hint("nothing was changed")));
        }
        let accepted = self.store_tiebreaker(principal, None).await?;
        self.await_votes(false, FOLLOWS_WITHIN).await;
        join_all(old.map(retire)).await;
        Ok(accepted)
    }

    async fn store_tiebreaker(
        &self,
        principal: &Principal,
        value: Option<Vec<u8>>,
    ) -> Result<Accepted, ServiceError> {
        let mut commit = Commit::default();
        let write = Write::of(&self.agent, Kind::Tiebreaker, tiebreaker_object()).await?;
        write.stage(value, &mut commit)?;
        self.agent.commit(principal, commit, Ack::Replicated).await
    }

    /// Returns whether the volumes that have two copies in sync have followed in time.
    async fn await_votes(&self, votes: bool, limit: Duration) -> bool {
        let has_followed = move |core: &Core, _| {
            volume_reports(core).values().all(|own| {
                let is_pair = own.in_sync.iter().filter(|node| !core.is_lost(node)).count() == 2;
                own.has_tiebreaker == votes || own.voters.len() > 2 || !is_pair
            })
        };
        let followed = async {
            while self.mirrors.is_in_use() {
                self.mirrors.refresh().await;
                if self.agent.store.look(has_followed).await.unwrap_or(true) {
                    break;
                }
            }
        };
        timeout(limit, followed).await.is_ok()
    }

    /// Returns the notices for the caller.
    async fn check_store(&self, settings: &Settings) -> Result<Vec<String>, ServiceError> {
        let look = |core: &Core, _| {
            let describe = |(node, card): (&NodeId, &gossip_core::fact::NodeCard)| {
                (*node, card.name.clone(), card.level >= TIEBREAKER_LEVEL, core.is_lost(node))
            };
            Vec::from_iter(core.state().nodes().map(describe))
        };
        let nodes = self.agent.store.look(look).await?;
        if let Some((_, name, ..)) = nodes.iter().find(|(_, _, is_upgraded, _)| !is_upgraded) {
            let complaint =
                Complaint::new("needs_upgrade", format!("{name} cannot use a tie-breaker"));
            let hint = "upgrade every node, then run `starling upgrade --finalize`";
            return Err(ServiceError::conflict(complaint.hint(hint)));
        }
        let (lost, reachable): (Vec<_>, Vec<_>) = nodes.iter().partition(|(.., is_lost)| *is_lost);
        let check = async |(node, name, ..): &(NodeId, String, bool, bool)| {
            let checked = match *node == self.agent.facts.node {
                true => called(Json(settings.clone())).await.0,
                false => lasting::call(&self.agent, *node, PATH, settings).await?,
            };
            checked.map_err(|error| refused(format!("{name}: {error}")))
        };
        let all = join_all(reachable.into_iter().map(check)).await;
        let all = all.into_iter().collect::<Result<Vec<Checked>, ServiceError>>()?;
        if all.iter().any(|own| own.incarnation != all[0].incarnation) {
            return Err(refused("the nodes find different files at that address"));
        }
        let addresses = Vec::from_iter(all.into_iter().flat_map(|own| own.addresses));
        let inside = move |core: &Core, _| {
            addresses.into_iter().find_map(|own| Some((own, owner(core, own)?)))
        };
        if let Some((address, owner)) = self.agent.store.look(inside).await? {
            return Err(refused(format!("its address {address} belongs to {owner}")));
        }
        let unchecked = lost.iter().map(|(_, name, ..)| {
            format!("{name} is unreachable; the tie-breaker votes once that has checked it too")
        });
        let unused = (nodes.len() > 2)
            .then(|| "the tie-breaker votes only while fewer than three nodes can".to_owned());
        Ok(unchecked.chain(unused).collect())
    }
}

fn choose(
    request: SetTiebreaker,
    old: Option<&Repository>,
    backups: Option<Repository>,
) -> Result<Repository, ServiceError> {
    // The password of the backups is of no use here.
    let password = "unused".to_owned();
    let Some(change) = request.repository else {
        let complaint = Complaint::new("no_repository", "no backup repository is configured")
            .hint("name a store, as sftp:USER@HOST:PATH or s3:URL/BUCKET");
        return Ok(Repository { password, ..backups.ok_or(ServiceError::invalid(complaint))? });
    };
    let known = old.into_iter().chain(&backups).find(|own| own.location == change.location);
    RepositoryChange { password: Some(password), ..change }
        .over(known)
        .map_err(ServiceError::invalid)
}
