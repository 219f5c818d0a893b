//! Keeps a restored cluster from acting as production beside the original.
//!
//! Each part with an outside effect asks [`gossip_core::state::State::is_drill`] itself.

use std::net::Ipv4Addr;
use std::time::Duration;

use futures::future::join_all;
use gossip_core::origin::Origin;
use gossip_core::overlay::FloatingAddress;
use starling_api::types::{Accepted, Complaint};
use starling_api::volumes::backups::{BackupSummary, PromoteRequest};
use starling_core::Core;
use starling_core::effect::Ack;
use starling_core::problems::{Code, Condition};

use super::operation::{Call, Progress};
use super::repository::Repository;
use super::{Backups, cause, failed, history, status};
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::objects::values;
use crate::store::Commit;

pub(super) const NOTICE: &str = "this cluster is a drill: it holds no floating address, runs no schedule, \
    sends no alert, makes no backup, and its containers cannot connect out; fix: `starling backup promote` makes it production";
const UNFINISHED: &str =
    "the restore of this drill has not finished; fix: wait for it, or repeat its command";
const KNOWN_WITHIN: Duration = Duration::from_secs(30);

pub(crate) async fn refuse_in_drill(agent: &Agent, rule: &str) -> Result<(), ServiceError> {
    if !agent.store.look(|core, _| core.state().is_drill()).await? {
        return Ok(());
    }
    let complaint = Complaint::new("drill", format!("this cluster is a drill, and {rule}"));
    Err(ServiceError::conflict(complaint.hint("`starling backup promote` makes it production")))
}

pub(super) fn condition(core: &Core) -> Condition {
    let is_unfinished =
        core.state().restore_origin().is_some_and(|origin| origin.ancestors.is_empty());
    let warning = if is_unfinished { UNFINISHED } else { NOTICE }.to_owned();
    Condition::of_warning(Code::Drill, "cluster", warning, "")
}

/// What still answers of the original cluster.
#[derive(Default)]
pub(super) struct Original {
    pub(super) signs: Vec<String>,
    /// The floating addresses that another machine holds.
    pub(super) held: Vec<Ipv4Addr>,
    /// Whether there was no address to try.
    is_unknown: bool,
}

impl Original {
    pub(super) fn answers(&self) -> bool {
        !self.signs.is_empty()
    }

    pub(super) fn refusal(&self, hint: &str) -> ServiceError {
        let complaint = Complaint::new("original_running", "the original cluster still answers");
        ServiceError::conflict(self.signs.iter().fold(complaint, Complaint::because).hint(hint))
    }

    /// This cluster would take such an address at its holder's next reboot.
    pub(super) fn notices(&self) -> impl Iterator<Item = String> {
        let unknown = "an earlier version made the backup, so the original cluster cannot be looked for; make sure that it is off";
        let held = self.held.iter().map(|address| format!("{address} is left to the machine that holds it; once it is free, run `starling network address add {address}`"));
        held.chain(self.is_unknown.then(|| unknown.to_owned()))
    }
}

impl Backups {
    pub(super) async fn find_original(
        &self,
        origin: &Origin,
        addresses: &[Ipv4Addr],
    ) -> Result<Original, Gone> {
        let mut members = origin.members.clone();
        // A host may have kept its key.
        let members = self
            .agent
            .store
            .look(move |core, _| {
                members.retain(|node, _| core.state().node(node).is_none());
                members
            })
            .await?;
        let running = Vec::from_iter(
            members.iter().map(|(node, member)| gossip::is_running(*node, &member.addresses)),
        );
        let users =
            Vec::from_iter(addresses.iter().map(|address| self.network.address_user(*address)));
        let ((running, users), mut original) =
            (tokio::join!(join_all(running), join_all(users)), Original::default());
        for (address, user) in addresses.iter().zip(users) {
            if let Some(mac) = user? {
                original
                    .signs
                    .push(format!("the machine {mac} holds its floating address {address}"));
                original.held.push(*address);
            }
        }
        let running = members.values().zip(running).filter(|(_, is_running)| *is_running);
        original
            .signs
            .extend(running.map(|(member, _)| format!("its node {} is running", member.name)));
        original.is_unknown =
            addresses.is_empty() && members.values().all(|member| member.addresses.is_empty());
        Ok(original)
    }

    /// Returns once every member knows of the drill. An award could otherwise overtake that record.
    pub(super) async fn begin_drill(
        &self,
        principal: &Principal,
        origin: &Origin,
    ) -> Result<(), ServiceError> {
        let origin = Origin { ancestors: Vec::new(), ..origin.clone() };
        values::put(&self.agent, principal, Origin::object(), Ack::Replicated, Some(origin))
            .await?;
        for node in self
            .agent
            .store
            .look(|core, _| Vec::from_iter(core.state().nodes().map(|(node, _)| *node)))
            .await?
        {
            let known = self.call::<()>(node, Call::AwaitDrill, &Progress::NONE).await;
            known
                .map_err(|error| error.hint("a drill needs every member reachable and upgraded"))?;
        }
        Ok(())
    }

    pub(super) async fn await_drill(&self) -> Result<(), ServiceError> {
        let mut changes = self.agent.store.changes();
        let known = async {
            while !self.agent.store.look(|core, _| core.state().is_drill()).await? {
                changes.changed().await.map_err(|_closed| Gone)?;
            }
            Ok(())
        };
        tokio::time::timeout(KNOWN_WITHIN, known).await.map_err(failed)?
    }

    async fn newer_backup(&self, origin: &Origin) -> Result<Option<BackupSummary>, ServiceError> {
        let repository =
            Repository::open(self, self.configured().await?.site(), &Progress::NONE).await?;
        let is_newer = |backup: &BackupSummary| {
            origin
                .ancestors
                .first()
                .is_some_and(|own| own.cluster == backup.cluster && own.time < backup.time)
        };
        Ok(repository.summaries().into_iter().rfind(is_newer))
    }

    pub(crate) async fn promote(
        &self,
        principal: &Principal,
        request: PromoteRequest,
    ) -> Result<Accepted, ServiceError> {
        let _alone = self.turn(&Progress::NONE).await;
        let look = |core: &Core, _| {
            let origin = core.state().restore_origin().filter(|origin| origin.is_drill)?;
            Some((origin.clone(), Vec::from_iter(core.state().floating_addresses())))
        };
        let complaint = Complaint::new("no_drill", "this cluster is not a drill")
            .hint("it is production already");
        let (origin, addresses) =
            self.agent.store.look(look).await?.ok_or_else(|| ServiceError::conflict(complaint))?;
        let original = self.find_original(&origin, &addresses).await?;
        if original.answers() && !request.force {
            return Err(original.refusal("shut it down first, or add --force to run both"));
        }
        let mut commit = Commit::default();
        match self.newer_backup(&origin).await {
            Ok(Some(newer)) if !request.force => {
                let complaint = Complaint::new(
                    "newer_backup",
                    format!(
                        "{} is newer than this drill's data",
                        history::describe(&newer, wall_now())
                    ),
                );
                return Err(ServiceError::conflict(complaint.hint(
                    "restore that one on an empty cluster, or add --force to go on with this data",
                )));
            }
            Ok(_) => {}
            Err(error) => {
                commit.notices.push(format!("cannot look for a newer backup: {}", cause(error)))
            }
        }
        commit.notices.extend(original.notices());
        commit.notices.extend(origin.ancestors.first().map(|from| {
            format!(
                "its data is that of backup {} ({} old), with what the drill has written",
                from.id,
                starling_api::times::age(wall_now(), from.time)
            )
        }));
        for address in &original.held {
            self.stage(FloatingAddress::object(*address), None::<()>, &mut commit).await?;
        }
        if let Ok(configured) = self.configured().await {
            status::stage(&self.agent, Some(&configured), &mut commit).await?;
        }
        let origin = Origin {
            is_drill: false,
            since: Some(wall_now()),
            is_fork: original.answers(),
            ..origin
        };
        self.stage(Origin::object(), Some(origin), &mut commit).await?;
        commit.operations.push(("promote_drill", "cluster".to_owned()));
        self.agent.commit(principal, commit, Ack::Replicated).await
    }
}
