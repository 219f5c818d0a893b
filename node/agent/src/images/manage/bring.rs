//! Has an image of the cluster on this node, for whoever is about to do something with it
//! here, and tells how far it is. What `tag`, `save` and `push` need, they fetch; who waits
//! for them would not see it.
//!
//! Must never: go on when nobody waits. A fetch ends with the last one who does.

use std::pin::pin;
use std::time::Duration;

use runtime::image::{Digest, Held};
use starling_api::image_types::{ImageItem, ImageView};
use starling_api::query::Named;
use starling_api::types::Complaint;
use starling_core::fetch::Fetching;

use super::transfer::streamed;
use super::{Meant, PRUNE, one};
use crate::agent::stream::{ByteStream, Lines};
use crate::error::{ErrorKind, ServiceError};
use crate::images::{ImageManager, Wanted, fetching};

/// Between two looks at how far it is: as smooth as people can read.
const LOOK_EVERY: Duration = Duration::from_millis(250);

impl ImageManager {
    /// `POST /v1/images/bring?name=…`.
    pub(crate) async fn fetch_image(
        &self,
        Named { name }: Named,
    ) -> Result<ByteStream, ServiceError> {
        let manager = self.clone();
        let Meant { view, differs, .. } = one(&manager, &name).await?;
        let (lines, answer) = Lines::new();
        let owner = manager.agent.tasks.clone();
        owner.spawn(async move {
            let Some(brought) = watched(&manager, &lines, &view, &name).await else { return };
            let item = match brought {
                Ok(_held) => ImageItem::Meant {
                    id: view.id,
                    bytes: view.bytes,
                    layers: [].into(),
                    pins: None,
                    notice: differs,
                },
                Err(refused) => ImageItem::Failed { error: refused.complaint() },
            };
            // The reader left: nobody is there to be told.
            drop(lines.item(&item).await);
        });
        Ok(streamed(answer))
    }
}

/// Tells how far it is to its end, or until nobody listens.
async fn watched(
    manager: &ImageManager,
    lines: &Lines,
    view: &ImageView,
    name: &str,
) -> Option<Result<Held, ServiceError>> {
    let mut look = tokio::time::interval(LOOK_EVERY);
    let mut told = None;
    let mut bringing = pin!(here(manager, view.id, name));
    loop {
        tokio::select! {
            brought = &mut bringing => return Some(brought),
            _now = look.tick() => {
                let now = reading(manager, view, name).await;
                if let Some(fetching) = now.filter(|now| told.as_ref() != Some(now)) {
                    let node = manager.agent.facts.name.clone();
                    told = Some(fetching.clone());
                    lines.item_if_room(&ImageItem::Fetching { node, fetching });
                }
            }
            () = lines.left() => return None,
            () = manager.agent.stop.cancelled() => return None,
        }
    }
}

/// How far it is, as people call it.
async fn reading(manager: &ImageManager, view: &ImageView, name: &str) -> Option<Fetching> {
    let fetches = fetching::own(manager).await.ok()?.items;
    let fetch = fetches.into_iter().find(|fetch| fetch.id == Some(view.id))?;
    // Whoever wrote 64 digits knows them.
    let digits = name.trim_start_matches("sha256:");
    let is_whole = view.id.to_string().split(':').next_back() == Some(digits);
    let image = if is_whole { view.id.short() } else { name.to_owned() };
    Some(Fetching { image, ..fetch.fetching })
}

/// Has an image of the cluster on this node, and in hand.
pub(super) async fn here(
    manager: &ImageManager,
    id: Digest,
    name: &str,
) -> Result<Held, ServiceError> {
    let wanted = Wanted::new(id, name.to_owned());
    manager.supply.bring(manager, &wanted).await.map_err(|missing| {
        let (status, code) = match missing.is_full {
            true => (ErrorKind::DiskFull, "disk_full"),
            false => (ErrorKind::Upstream, "no_such_image"),
        };
        let complaint = Complaint::new(code, format!("cannot fetch {name}"));
        let complaint = missing.why.into_iter().fold(complaint, Complaint::because);
        let hint = if missing.is_full { PRUNE } else { AGAIN };
        ServiceError::new(status, complaint.hint(hint))
    })
}

/// What helps where nobody gives it.
const AGAIN: &str =
    "starling image where IMAGE   lists the nodes that have it; one of them must be reachable";
