//! Images between this node and registries, for users who are told how far it is.
//!
//! ```text
//! pull, ensure ─▶ the one pull of that name ─▶ its meter ─▶ lines ─▶ each who waits
//! push ─────────────────────────────────────────────────▶ lines
//! ```
//!
//! Whoever leaves waits no more; the last one who does ends the pull.

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use gossip_core::container;
use runtime::image::{ImageInfo, Reference};
use starling_api::image_types::ImageItem;
use starling_api::query::{EnsureQuery, Named, PullQuery};
use tokio::sync::OwnedSemaphorePermit;

use super::platforms::Targets;
use super::transfer::{TOLD_EVERY, Teller, reference, streamed, tell_end, turn};
use super::{here, near, one, pin, tags};
use crate::access::Principal;
use crate::agent::stream::{ByteStream, Lines};
use crate::error::ServiceError;
use crate::images::ImageManager;
use crate::images::sources::{self, Pull, Pulled};

impl ImageManager {
    /// `POST /v1/images/pull?name=…&platform=…`.
    pub(crate) async fn pull_image(
        &self,
        principal: &Principal,
        PullQuery { name, platform }: PullQuery,
    ) -> Result<ByteStream, ServiceError> {
        let manager = self.clone();
        let name = reference(&name)?;
        tags::check_move(self, principal, Some(&name)).await?;
        let targets = Targets::new(&manager, platform).await?;
        let turn = turn(&manager).await?;
        self.agent.audit(principal, "pull_image", &name.to_string());
        let pull = sources::pull(
            &manager,
            targets.pull_request(name.clone(), sources::Tagging::Permanent),
        );
        Ok(tell(manager, turn, pull, |pulled| {
            let told = match pulled {
                // Its other names were not asked for.
                Ok(info) => Told::Done(ImageInfo { names: vec![name], ..info }),
                Err(error) => {
                    Told::Item(ImageItem::Failed { error: super::failed(&error).complaint() })
                }
            };
            std::future::ready(told).boxed()
        }))
    }

    /// `POST /v1/images/ensure?name=…&pull=…`: which content a job's image is. What no member has
    /// is pulled first, for whoever waits: if they leave, there is neither the image nor a job.
    pub(crate) async fn ensure_image(
        &self,
        principal: &Principal,
        EnsureQuery { name, pull, platform }: EnsureQuery,
    ) -> Result<ByteStream, ServiceError> {
        let manager = self.clone();
        let targets = Targets::new(&manager, platform).await?;
        let unheard = match pin::known(&manager, &name, pull, &targets).await? {
            Ok(pinned) => {
                let (lines, answer) = Lines::new();
                lines.item_if_room(&pinned.item());
                return Ok(streamed(answer));
            }
            Err(unheard) => unheard,
        };
        let Some(from) = wanted_of_registry(&name, pull) else {
            return Err(near::hinted(&manager, &name, pin::unknown(&name, unheard)).await);
        };
        let turn = turn(&manager).await?;
        let tagging = tags::for_job(self, principal, &from).await?;
        let pulling = sources::pull(&manager, targets.pull_request(from.clone(), tagging));
        let asked = manager.clone();
        Ok(tell(manager, turn, pulling, move |pulled| {
            let last = async move {
                Told::Item(match pulled {
                    Ok(info) => match pin::pinned(&info, Some(&from)).for_job(&name, &targets) {
                        Ok(pinned) => pinned.item(),
                        Err(error) => {
                            ImageItem::Failed { error: super::failed(&error).complaint() }
                        }
                    },
                    Err(error) => {
                        let refused = pin::not_pulled(&name, &from, pull, unheard, &error);
                        let refused = near::hinted(&asked, &name, refused).await;
                        ImageItem::Failed { error: refused.complaint() }
                    }
                })
            };
            last.boxed()
        }))
    }

    /// `POST /v1/images/push?name=…`.
    pub(crate) async fn push_image(
        &self,
        principal: &Principal,
        Named { name }: Named,
    ) -> Result<ByteStream, ServiceError> {
        let manager = self.clone();
        let to = reference(&name)?;
        let turn = turn(&manager).await?;
        let view = one(&manager, &name).await?.view;
        let held = here(&manager, view.id, &name).await?;
        self.agent.audit(principal, "push_image", &name);
        let (lines, answer) = Lines::new();
        let owner = manager.agent.tasks.clone();
        owner.spawn(async move {
            let (_turn, _held) = (turn, held);
            let teller = Teller::new(lines.clone());
            let watch = Arc::new(move |progress| teller.tell(progress));
            tokio::select! {
                done = sources::push(&manager, view.id, to, watch) => {
                    tell_end(&lines, &manager, done.map(|info| vec![info])).await;
                }
                () = lines.left() => {}
                () = manager.agent.stop.cancelled() => {}
            }
        });
        Ok(streamed(answer))
    }
}

fn wanted_of_registry(name: &str, pull: container::Pull) -> Option<Reference> {
    name.parse().ok().filter(|_| pull != container::Pull::Never)
}

/// What the last line says.
enum Told {
    Done(ImageInfo),
    Item(ImageItem),
}

/// Tells how far a pull is to its end, or until nobody listens.
fn tell(
    manager: ImageManager,
    turn: OwnedSemaphorePermit,
    pull: Pull,
    last: impl FnOnce(Pulled) -> BoxFuture<'static, Told> + Send + 'static,
) -> ByteStream {
    let (lines, answer) = Lines::new();
    let owner = manager.agent.tasks.clone();
    owner.spawn(async move {
        let _turn = turn;
        let Some(pulled) = watched(&manager, &lines, pull).await else { return };
        match last(pulled).await {
            Told::Done(info) => tell_end(&lines, &manager, Ok(vec![info])).await,
            // The reader left: nobody is there to be told.
            Told::Item(item) => drop(lines.item(&item).await),
        }
    });
    streamed(answer)
}

async fn watched(manager: &ImageManager, lines: &Lines, pull: Pull) -> Option<Pulled> {
    let teller = Teller::new(lines.clone());
    let meter = pull.meter.clone();
    let tell = || meter.told().into_iter().all(|progress| teller.tell(progress));
    let mut look = tokio::time::interval(TOLD_EVERY);
    let mut done = pin!(pull.done());
    loop {
        tokio::select! {
            pulled = &mut done => {
                tell();
                return Some(pulled);
            }
            _now = look.tick() => { tell(); }
            () = lines.left() => {
                tracing::debug!("the client disconnected during a pull");
                return None;
            }
            () = manager.agent.stop.cancelled() => return None,
        }
    }
}
