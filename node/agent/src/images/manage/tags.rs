//! Who may move an image's tag.
//!
//! A limited token moves only a tag that jobs pulled and that no other namespace uses. Other
//! deployers move all but those of admin-only jobs.

use gossip_core::container::ImageSpec;
use runtime::image::{Digest, ImageError, Origin, Reference};
use starling_core::Core;

use super::census::{self, Whom};
use super::failed;
use super::platforms::hash;
use crate::access::Principal;
use crate::error::{Gone, ServiceError};
use crate::images::ImageManager;
use crate::images::sources::Tagging;
use crate::store::Reader;
use crate::store::layouts::ProjectName;

pub(super) async fn protected(
    manager: &ImageManager,
    principal: &Principal,
) -> Result<Vec<Reference>, Gone> {
    manager.agent.admission(principal, |rules| Vec::from_iter(rules.protected_tags())).await
}

pub(super) async fn check_move(
    manager: &ImageManager,
    principal: &Principal,
    name: Option<&Reference>,
) -> Result<(), ServiceError> {
    match name {
        Some(name) if protected(manager, principal).await?.contains(name) => {
            Err(failed(&ImageError::Protected(name.familiar())))
        }
        _ => Ok(()),
    }
}

/// For the pull of a job's image. The job runs what was pulled in any case.
pub(super) async fn for_job(
    manager: &ImageManager,
    principal: &Principal,
    name: &Reference,
) -> Result<Tagging, ServiceError> {
    if protected(manager, principal).await?.contains(name) {
        return Ok(Tagging::Untagged);
    }
    if principal.namespace.is_none() {
        return Ok(Tagging::Permanent);
    }
    let census = census::take(manager, Whom::All, Some(&name.to_string())).await?;
    let mut held = census.held.iter().flat_map(|(.., images)| images);
    let is_owned = held.any(|image| image.origin == Origin::Asked && image.names.contains(name));
    Ok(if is_owned || !census.unheard.is_empty() { Tagging::Untagged } else { Tagging::Cached })
}

/// Whether a node that fetches this image names it as its job does. Not if only confined jobs use it.
pub(crate) async fn may_name_copy(manager: &ImageManager, id: Digest) -> bool {
    let look = move |core: &Core, _| {
        let specs = core.state().jobs().filter_map(|(job, _)| Some(core.state().spec_of(job)?.1));
        let users = specs.filter(|spec| spec.images().any(|image| image.ids().contains(&hash(id))));
        users.map(|spec| spec.confined).min() != Some(true)
    };
    manager.agent.store.look(look).await.unwrap_or(false)
}

/// Whether a job or a revision of the namespace has had this content under this name.
pub(super) async fn is_known_in(
    manager: &ImageManager,
    namespace: &str,
    image: &ImageSpec,
) -> Result<bool, Gone> {
    let (namespace, image) = (namespace.to_owned(), image.clone());
    let look = move |reader @ Reader { core, .. }: Reader<'_>| {
        let versions = core.state().jobs().flat_map(|(_, intent)| &intent.generations);
        let specs = versions.filter_map(|version| core.state().spec(&version.spec));
        let mut known =
            specs.filter(|spec| spec.namespace == namespace).flat_map(|spec| spec.images());
        known.any(|known| known.name == image.name && known.ids().is_superset(&image.ids()))
            || ProjectName::records(reader).any(|(project, record)| {
                let has = |id| {
                    record
                        .history
                        .images
                        .get(id)
                        .is_some_and(|kept| kept.names.contains(&image.name))
                };
                project.namespace == namespace && image.ids().iter().all(has)
            })
    };
    manager.agent.store.read(look).await
}
