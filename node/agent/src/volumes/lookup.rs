//! Finds the volumes, copies and nodes that a request names.

use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::spec::reference;
use starling_api::types::Complaint;
use starling_api::volumes::{self, CopyView, VolumeView};
use starling_core::Core;
use starling_core::effect::Now;

use super::VolumeManager;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::store::Reader;
use crate::store::admission::Need;
use crate::usage::{Item, Usage};

use super::Name;

/// How long a reply waits until this node has the holder's record of the change.
const VISIBLE_WITHIN: Duration = Duration::from_secs(2);
const RECHECK_AFTER: Duration = Duration::from_secs(1);

impl VolumeManager {
    pub(crate) async fn find_volume(
        &self,
        (namespace, name): &Name,
    ) -> Result<Option<VolumeView>, ServiceError> {
        let mut all = self.agent.store.read(views).await?.into_iter();
        Ok(all.find(|it| it.namespace == *namespace && it.name == *name))
    }

    pub(crate) async fn volume(&self, name: &Name) -> Result<VolumeView, ServiceError> {
        self.find_volume(name).await?.ok_or_else(|| {
            no_such_volume(format!("there is no volume {}", reference(&name.0, &name.1)))
        })
    }

    /// Nodes change their volumes without a commit, so this applies the rules of admission.
    pub(crate) async fn changeable(
        &self,
        principal: &Principal,
        text: &str,
    ) -> Result<Name, ServiceError> {
        let name = parse(principal, text)?;
        let volume = Need::volume(&name.0, &name.1);
        self.agent.admission(principal, |rules| rules.change(volume)).await?.map(|()| name)
    }

    pub(crate) async fn unused_name(
        &self,
        principal: &Principal,
        text: &str,
    ) -> Result<Name, ServiceError> {
        let name = self.changeable(principal, text).await?;
        if name.1.len() > volumes::NAME_BYTES_MAX {
            return Err(ServiceError::invalid(volumes::invalid_name()));
        }
        let Some(volume) = self.find_volume(&name).await? else { return Ok(name) };
        let complaint =
            Complaint::new("name_taken", format!("volume {} exists", volume.reference()))
                .hint("choose another name, or overwrite its data with `volume import --replace`");
        Err(ServiceError::conflict(complaint))
    }

    /// An unused name that no other side of a partition can take. A restore does without that check.
    pub(super) async fn new_name(
        &self,
        principal: &Principal,
        text: &str,
    ) -> Result<Name, ServiceError> {
        let name = self.unused_name(principal, text).await?;
        crate::peer::majority::confirm_new_volume(&self.agent, &name).await?;
        // This node may have learned of the name meanwhile.
        self.unused_name(principal, text).await
    }

    pub(crate) async fn node_named(&self, text: &str) -> Result<NodeId, ServiceError> {
        let text = text.to_owned();
        let find = move |core: &Core, now: Now| {
            Ok(crate::peer::members::find(core, now.moment, &text)?.id)
        };
        self.agent.store.look(find).await?
    }

    /// The copies on a node, or all.
    pub(crate) async fn copies_on(
        &self,
        volume: &VolumeView,
        node: Option<&str>,
    ) -> Result<Vec<CopyView>, ServiceError> {
        let Some(text) = node else { return Ok(volume.copies.clone()) };
        let node = self.node_named(text).await?;
        let copies: Vec<_> =
            volume.copies.iter().filter(|it| it.node_id == node).cloned().collect();
        let missing = || no_such_volume(format!("{text} has no copy of {}", volume.reference()));
        Some(copies).filter(|it| !it.is_empty()).ok_or_else(missing)
    }

    /// The only copy that fits, or the only one that tasks follow.
    pub(crate) async fn one_copy(
        &self,
        volume: &VolumeView,
        node: Option<&str>,
        flag: &str,
    ) -> Result<CopyView, ServiceError> {
        let mut copies = self.copies_on(volume, node).await?;
        if copies.iter().any(CopyView::is_needed) {
            copies.retain(CopyView::is_needed);
        }
        if copies.iter().any(|copy| !copy.per_node) {
            copies.retain(|copy| !copy.per_node);
        }
        if copies.len() > 1 {
            let nodes = Vec::from_iter(copies.iter().map(|it| it.node.as_str())).join(", ");
            let complaint =
                Complaint::new("ambiguous", format!("{} has several copies", volume.reference()))
                    .because(format!("they are on {nodes}"))
                    .hint(format!("choose one with {flag} NODE"));
            return Err(ServiceError::conflict(complaint));
        }
        copies
            .pop()
            .ok_or_else(|| no_such_volume(format!("{} has no data yet", volume.reference())))
    }

    pub(crate) async fn await_volume(&self, name: &Name, is_visible: impl Fn(&VolumeView) -> bool) {
        self.await_volume_within(name, VISIBLE_WITHIN, is_visible).await;
    }

    pub(crate) async fn await_volume_within(
        &self,
        name: &Name,
        limit: Duration,
        is_visible: impl Fn(&VolumeView) -> bool,
    ) {
        let mut changes = self.agent.store.changes();
        let (namespace, name) = name;
        let visible = async {
            while let Ok(all) = self.agent.store.look(|core, _| core.volume_views()).await {
                let found =
                    all.into_iter().find(|it| it.namespace == *namespace && it.name == *name);
                if is_visible(&found.unwrap_or_default()) {
                    return;
                }
                // The view also depends on adverts, which are not changes of the state.
                let _unchanged = tokio::time::timeout(RECHECK_AFTER, changes.changed()).await;
            }
        };
        let _late = tokio::time::timeout(limit, visible).await;
    }
}

pub(super) fn parse(principal: &Principal, text: &str) -> Result<Name, ServiceError> {
    let name = volumes::parse_name(&principal.qualify(text)).map_err(ServiceError::invalid)?;
    principal.check_namespace(&name.0).map(|()| name)
}

/// All volumes with their users.
pub(super) fn views(reader: Reader<'_>) -> Vec<VolumeView> {
    let (mut all, usage) =
        (reader.core.volume_views(), std::cell::LazyCell::new(|| Usage::of(reader)));
    for volume in &mut all {
        volume.used_by = usage.names(&Item::volume(&volume.namespace, &volume.name));
    }
    all
}

pub(super) fn no_such_volume(message: String) -> ServiceError {
    let complaint =
        Complaint::new("no_such_volume", message).hint("`starling volume ls` lists them");
    ServiceError::new(ErrorKind::NotFound, complaint)
}
