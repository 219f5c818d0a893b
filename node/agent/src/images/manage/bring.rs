//! Has an image of the cluster on this node, for whoever is about to do something with it
//! here, and tells how far it is. What `tag`, `save` and `push` need, they fetch; who waits
//! for them would not see it.
//!
//! Must never: go on when nobody waits. A fetch ends with the last one who does.

use std::pin::pin;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use runtime::image::{Digest, Held};
use starling_core::fetch::Fetching;

use super::super::answer::{Query, Refused};
use super::super::fetching;
use super::super::image_types::{ImageItem, ImageView};
use super::super::logs::Lines;
use super::super::types::Complaint;
use super::transfer::streamed;
use super::{Meant, Named, PRUNE, one};
use crate::agent::Doors;
use crate::agent::images::Wanted;

/// Between two looks at how far it is: as smooth as people can read.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// `POST /v1/images/bring?name=…`.
pub(super) async fn bring(
    State(doors): State<Doors>,
    Query(Named { name }): Query<Named>,
) -> Result<Response, Refused> {
    let Meant { view, differs, .. } = one(&doors, &name).await?;
    let (lines, answer) = Lines::new();
    let owner = doors.tasks.clone();
    owner.spawn(async move {
        let Some(brought) = watched(&doors, &lines, &view, &name).await else { return };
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

/// Tells how far it is to its end, or until nobody listens.
async fn watched(
    doors: &Doors,
    lines: &Lines,
    view: &ImageView,
    name: &str,
) -> Option<Result<Held, Refused>> {
    let mut look = tokio::time::interval(LOOK_EVERY);
    let mut told = None;
    let mut bringing = pin!(here(doors, view.id, name));
    loop {
        tokio::select! {
            brought = &mut bringing => return Some(brought),
            _now = look.tick() => {
                let now = reading(doors, view, name).await;
                if let Some(fetching) = now.filter(|now| told.as_ref() != Some(now)) {
                    let node = doors.facts.name.clone();
                    told = Some(fetching.clone());
                    lines.item_if_room(&ImageItem::Fetching { node, fetching });
                }
            }
            () = lines.left() => return None,
            () = doors.stop.cancelled() => return None,
        }
    }
}

/// How far it is, as people call it.
async fn reading(doors: &Doors, view: &ImageView, name: &str) -> Option<Fetching> {
    let fetches = fetching::own(doors).await.ok()?.items;
    let fetch = fetches.into_iter().find(|fetch| fetch.id == Some(view.id))?;
    // Whoever wrote 64 digits knows them.
    let digits = name.trim_start_matches("sha256:");
    let is_whole = view.id.to_string().split(':').next_back() == Some(digits);
    let image = if is_whole { view.id.short() } else { name.to_owned() };
    Some(Fetching { image, ..fetch.fetching })
}

/// Has an image of the cluster on this node, and in hand.
pub(super) async fn here(doors: &Doors, id: Digest, name: &str) -> Result<Held, Refused> {
    let wanted = Wanted::new(id, name.to_owned());
    doors.supply.bring(doors, &wanted).await.map_err(|missing| {
        let (status, code) = match missing.is_full {
            true => (StatusCode::INSUFFICIENT_STORAGE, "disk_full"),
            false => (StatusCode::BAD_GATEWAY, "no_such_image"),
        };
        let complaint = Complaint::new(code, format!("{name} cannot be had here"));
        let complaint = missing.why.into_iter().fold(complaint, Complaint::because);
        let hint = if missing.is_full { PRUNE } else { AGAIN };
        Refused::new(status, complaint.hint(hint))
    })
}

/// What helps where nobody gives it.
const AGAIN: &str = "starling image where IMAGE   who has it; once one of them answers it comes \
                     from there";
