//! Archives in and out, as streams: nothing of them is held but a few pieces.
//!
//! ```text
//! request body ──▶ pipe ──▶ store        progress, then what came of it ──▶ lines
//! store ──▶ pieces ──▶ answer
//! ```
//!
//! Whoever leaves calls the work off, and nothing of it stays.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use runtime::image::{
    Changes, ImageError, ImageInfo, Images, Origin, Progress, Reference, Watcher,
};
use starling_api::access::Role;
use starling_api::image_types::ImageItem;
use starling_api::types::Complaint;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::pin::{self, Others};
use super::{failed, here, one, tags};
use crate::access::Principal;
use crate::agent::stream::{ByteStream, Lines};
use crate::error::{ErrorKind, ServiceError};
use crate::host::launch::words;
use crate::images::{ImageManager, Inlet, Outlet, pipe, sources};
use crate::peer::write_timeout::Impatience;

/// Between two words on how far one layer is.
pub(super) const TOLD_EVERY: Duration = Duration::from_millis(100);

/// How long a sender may send nothing: `docker save` of a large image thinks for minutes
/// before its first byte.
const STALL_FOR: Duration = Duration::from_secs(600);

/// How long what comes behind a failure is still read: whoever sends it must see why, which
/// a connection that is cut could hide.
const DRAIN_FOR: Duration = Duration::from_secs(5);

/// How long somebody waits for a turn before they are told that too much is moved: some
/// loads of a script take no longer.
const TURN_WITHIN: Duration = Duration::from_secs(20);

/// Pieces of an archive that wait for a slow reader.
const PIECES: usize = 8;

/// How much of an archive is sent at once.
const PIECE_BYTES: usize = 256 * 1024;

/// The most names of what came that are compared with what others call so.
const NAMES_COMPARED_MAX: usize = 8;

/// The most lines of `change` that one import may have.
const CHANGES_MAX: usize = 256;

impl ImageManager {
    /// `POST /v1/images/load`.
    pub(crate) async fn load_images(
        &self,
        principal: &Principal,
        body: ByteStream,
    ) -> Result<ByteStream, RejectedUpload> {
        if let Err(error) = principal.authorize_cluster(Role::Deployer, "load_images") {
            return Err(refuse(self.clone(), body, error));
        }
        let manager = self.clone();
        let begun = async { Ok((tags::protected(self, principal).await?, turn(self).await?)) };
        match begun.await {
            Ok((protected, turn)) => {
                self.agent.audit(principal, "load_images", "");
                Ok(take_in(manager, turn, body, |images, from, watcher| {
                    sources::load(images, from, protected, watcher)
                }))
            }
            Err(refused) => Err(refuse(manager, body, refused)),
        }
    }

    /// `POST /v1/images/import?name=…&change=…&change=…&origin=…`. Of origin `needed`, it goes
    /// by itself when no job needs it any more.
    pub(crate) async fn import_image(
        &self,
        principal: &Principal,
        query: Vec<(String, String)>,
        body: ByteStream,
    ) -> Result<ByteStream, RejectedUpload> {
        // A job's files have no name, so their upload changes nothing that namespaces share.
        let is_files = matches!(&query[..], [(key, value)] if key == "origin" && value == "needed");
        let authorize = if is_files { Principal::authorize } else { Principal::authorize_cluster };
        if let Err(error) = authorize(principal, Role::Deployer, "import_image") {
            return Err(refuse(self.clone(), body, error));
        }
        let manager = self.clone();
        let begun = async {
            let (name, changes, origin) = described(&query)?;
            tags::check_move(self, principal, name.as_ref()).await?;
            Ok((turn(&manager).await?, name, changes, origin))
        };
        match begun.await {
            Ok((turn, name, changes, origin)) => {
                let target = name.as_ref().map(ToString::to_string).unwrap_or_default();
                self.agent.audit(principal, "import_image", &target);
                Ok(take_in(manager, turn, body, move |images, from, watcher| {
                    sources::import(images, from, name.as_ref(), &changes, origin, watcher)
                }))
            }
            Err(refused) => Err(refuse(manager, body, refused)),
        }
    }

    /// Makes an image of `base` and one more layer. `config` is the base's with the changes that
    /// the caller wants, and `query` is as for an import.
    pub(crate) async fn commit_image(
        &self,
        principal: &Principal,
        (base, mut config): (&str, serde_json::Value),
        query: Vec<(String, String)>,
        layer: ByteStream,
    ) -> Result<ByteStream, ServiceError> {
        let (name, changes, _) = described(&query)?;
        tags::check_move(self, principal, name.as_ref()).await?;
        starling_api::image_types::config::merge(&mut config, &serde_json::json!(changes));
        let (turn, held) =
            (turn(self).await?, here(self, one(self, base).await?.view.id, base).await?);
        self.agent.audit(
            principal,
            "commit_image",
            &name.as_ref().map(ToString::to_string).unwrap_or_default(),
        );
        Ok(take_in(self.clone(), turn, layer, move |images, from, watcher| {
            let _held = held;
            sources::add_layer(images, from, name, config, watcher)
        }))
    }

    /// `GET /v1/images/save?name=…&name=…`: an archive that `docker load` takes too.
    pub(crate) async fn save_images(
        &self,
        impatience: Impatience,
        query: Vec<(String, String)>,
    ) -> Result<ByteStream, ServiceError> {
        let names: Vec<String> =
            query.into_iter().filter(|(key, _)| key == "name").map(|(_, name)| name).collect();
        if names.is_empty() {
            let complaint = Complaint::new("bad_request", "no image specified")
                .because("the request has no name=IMAGE")
                .hint("GET /v1/images/save?name=IMAGE&name=IMAGE");
            return Err(ServiceError::new(ErrorKind::Malformed, complaint));
        }
        let turn = turn(self).await?;
        let mut held = Vec::new();
        let mut wanted = Vec::new();
        for name in names {
            let view = one(self, &name).await?.view;
            held.push(here(self, view.id, &name).await?);
            wanted.push((view.id, name.parse().ok().filter(|name| view.names.contains(name))));
        }
        let (pieces, waiting) = mpsc::channel(PIECES);
        let images = self.agent.runtime.images().clone();
        self.agent.tasks.spawn_blocking(move || {
            let (_turn, _held) = (turn, held);
            let mut out = io::BufWriter::with_capacity(PIECE_BYTES, Pieces(pieces.clone()));
            let saved = runtime::image::save_as(&images, wanted, &mut out, &|_| true);
            let flushed = out.flush();
            if let Err(error) = saved {
                tracing::info!(
                    error = starling_api::text::chain(&error),
                    "an archive was not saved"
                );
                // A cut is all that the middle of an archive can say.
                let _ = pieces.blocking_send(Err(io::ErrorKind::Interrupted.into()));
            } else if let Err(error) = flushed {
                tracing::debug!(%error, "the client disconnected during a save");
            }
        });
        // With the connection of a reader that takes nothing its turn ends, too.
        let body =
            stream::unfold((waiting, impatience.begin()), |(mut waiting, impatient)| async move {
                waiting.recv().await.map(|piece| (piece, (waiting, impatient)))
            });
        Ok(Box::pin(body))
    }
}

/// What is said of a root that is imported.
fn described(
    query: &[(String, String)],
) -> Result<(Option<Reference>, Changes, Origin), ServiceError> {
    let name = query.iter().find(|(key, _)| key == "name");
    let name = name.map(|(_, name)| reference(name)).transpose()?;
    let lines = query.iter().filter(|(key, _)| key == "change").map(|(_, line)| line.as_str());
    let lines: Vec<_> = lines.collect();
    if lines.len() > CHANGES_MAX {
        return Err(too_many_changes(lines.len()));
    }
    let changes = Changes::parse(lines).map_err(|error| failed(&error))?;
    let is_needed = query.iter().any(|(key, value)| key == "origin" && value == "needed");
    let origin = if is_needed { Origin::Needed } else { Origin::Asked };
    Ok((name, changes, origin))
}

/// Reads and discards a rejected upload for a few seconds, so that the sender receives the error.
fn refuse(manager: ImageManager, body: ByteStream, error: ServiceError) -> RejectedUpload {
    let drain = async move {
        let _late = tokio::time::timeout(DRAIN_FOR, feed(body, None, &manager)).await;
    };
    RejectedUpload { error, drain: Box::pin(drain) }
}

/// An upload that was refused before it was read.
pub struct RejectedUpload {
    pub error: ServiceError,
    /// Await this after sending the error and before closing the connection.
    pub drain: futures::future::BoxFuture<'static, ()>,
}

impl std::fmt::Debug for RejectedUpload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RejectedUpload").field("error", &self.error).finish_non_exhaustive()
    }
}

fn too_many_changes(count: usize) -> ServiceError {
    let message = format!("an import accepts at most {CHANGES_MAX} --change instructions");
    let complaint = Complaint::new("bad_request", message)
        .because(format!("there are {count}"))
        .hint("ENV, LABEL, EXPOSE and VOLUME take several values in one line: ENV A=1 B=2");
    ServiceError::new(ErrorKind::Malformed, complaint)
}

pub(super) fn reference(text: &str) -> Result<Reference, ServiceError> {
    text.parse().map_err(|bad| failed(&ImageError::Reference(bad)))
}

/// A turn to move an image for a user, or what to answer.
pub(super) async fn turn(manager: &ImageManager) -> Result<OwnedSemaphorePermit, ServiceError> {
    let soon = tokio::time::timeout(TURN_WITHIN, manager.supply.turn()).await;
    soon.ok().flatten().ok_or_else(|| {
        let complaint = Complaint::new("busy", "too many concurrent image transfers")
            .hint("try again later, or use another node with --peer");
        ServiceError::new(ErrorKind::Unavailable, complaint)
    })
}

/// Takes an archive in, and tells how far it is.
fn take_in(
    manager: ImageManager,
    turn: OwnedSemaphorePermit,
    body: ByteStream,
    work: impl FnOnce(&Images, Outlet, Watcher) -> Result<Vec<ImageInfo>, ImageError> + Send + 'static,
) -> ByteStream {
    let (lines, answer) = Lines::new();
    let owner = manager.agent.tasks.clone();
    owner.spawn(async move {
        let _turn = turn;
        let (inlet, outlet) = pipe();
        let images = manager.agent.runtime.images().clone();
        let teller = Teller::new(lines.clone());
        let mut working = manager
            .agent
            .tasks
            .spawn_blocking(move || work(&images, outlet, &|progress| teller.tell(progress)));
        let mut feeding = std::pin::pin!(feed(body, Some(inlet), &manager));
        let mut is_fed = false;
        let done = loop {
            tokio::select! {
                done = &mut working => break done,
                () = &mut feeding, if !is_fed => is_fed = true,
            }
        };
        tell_end(&lines, &manager, ended(done)).await;
        if !is_fed {
            tokio::select! {
                // Either way the answer ends here.
                _late = tokio::time::timeout(DRAIN_FOR, feeding) => {}
                () = lines.left() => {}
            }
        }
    });
    streamed(answer)
}

pub(super) fn ended<T>(
    done: Result<Result<T, ImageError>, tokio::task::JoinError>,
) -> Result<T, ImageError> {
    done.unwrap_or_else(|died| {
        let source = io::Error::other(died);
        Err(ImageError::Read { what: "the images of this node".to_owned(), source })
    })
}

pub(super) async fn tell_end(
    lines: &Lines,
    manager: &ImageManager,
    done: Result<Vec<ImageInfo>, ImageError>,
) {
    manager.supply.touch();
    let node = manager.agent.facts.name.clone();
    let item = match done {
        Ok(images) => {
            let mut warnings: Vec<_> = images.iter().filter_map(warning).collect();
            for name in images.iter().flat_map(|image| &image.names).take(NAMES_COMPARED_MAX) {
                let meant = pin::resolve(manager, &name.familiar(), Others::Asked).await;
                warnings.extend(meant.ok().and_then(Result::ok).and_then(|it| it.differs));
            }
            ImageItem::Done { images, node, warnings }
        }
        Err(error) => ImageItem::Failed { error: failed(&error).complaint() },
    };
    // The reader left: nobody is there to be told.
    let _ = lines.item(&item).await;
}

/// What is to be known of an image before it is run on this node.
fn warning(image: &ImageInfo) -> Option<String> {
    let name = image.names.first().map_or_else(|| image.id.short(), Reference::familiar);
    words::strange(&image.platform).map(|why| format!("{name}: {why}"))
}

pub(super) fn streamed(
    answer: impl futures::Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> ByteStream {
    Box::pin(answer)
}

/// Passes a body on to its end; what nobody reads any more is thrown away.
async fn feed(mut body: ByteStream, mut inlet: Option<Inlet>, manager: &ImageManager) {
    loop {
        let frame = tokio::select! {
            frame = tokio::time::timeout(STALL_FOR, body.next()) => frame,
            () = manager.agent.stop.cancelled() => return,
        };
        match frame {
            Ok(Some(Ok(data))) => {
                if let Some(open) = &inlet
                    && open.push(data).await.is_err()
                {
                    inlet = None;
                }
            }
            Ok(None) => {
                if let Some(inlet) = inlet {
                    inlet.end().await;
                }
                return;
            }
            Ok(Some(Err(error))) => {
                return tracing::debug!(%error, "an archive transfer was interrupted");
            }
            Err(_elapsed) => return tracing::info!("an archive transfer stalled"),
        }
    }
}

/// Tells how far a work is, now and then.
pub(super) struct Teller {
    lines: Lines,
    told: Mutex<BTreeMap<Option<String>, (Progress, Instant)>>,
}

impl Teller {
    pub(super) fn new(lines: Lines) -> Self {
        Self { lines, told: Mutex::default() }
    }

    /// Whether the work is to go on: not if whoever asked for it left.
    pub(super) fn tell(&self, progress: Progress) -> bool {
        if self.lines.is_left() {
            return false;
        }
        let now = Instant::now();
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = told.get(&progress.layer).is_none_or(|(before, at)| {
            let is_late = now.duration_since(*at) >= TOLD_EVERY;
            before.stage != progress.stage || (is_late && *before != progress)
        });
        if is_due {
            told.insert(progress.layer.clone(), (progress.clone(), now));
            self.lines.item_if_room(&ImageItem::Progress(progress));
        }
        true
    }
}

/// What is written, as pieces of an answer.
struct Pieces(mpsc::Sender<io::Result<Bytes>>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = bytes.get(..bytes.len().min(PIECE_BYTES)).unwrap_or_default();
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        self.0.blocking_send(Ok(Bytes::copy_from_slice(piece))).map_err(gone)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
