//! Bytes of a layer for a member that fetches it: stretches, one behind the other, packed, as
//! fast as the member lets them come.
//!
//! Must never: hold more of an answer than one piece and its packer.

use std::io::{self, Read as _};

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;
use futures::stream;
use runtime::image::LayerReader;
use runtime::image::chunks::{LEVEL_MAX, Packer, SpoolView, piece_bytes};
use serde::Deserialize;
use starling_api::types::Complaint;
use tokio::sync::OwnedSemaphorePermit;

use super::chunks::{bad, layer, missing};
use super::download::{ASK_BYTES_MAX, Credit};
use super::{ImageManager, in_store};
use crate::error::{ErrorKind, ServiceError};
use crate::peer::http::{Member, Path, Query};
use crate::peer::write_timeout::{Impatience, Impatient};

/// The most stretches of one request: bounds what is read of its words.
const STRETCHES_MAX: usize = 256;

#[derive(Debug, Deserialize)]
struct Stretches {
    /// `FIRST-LENGTH`, with commas between.
    parts: String,
    /// How hard to pack.
    #[serde(default)]
    level: i32,
}

/// What members may ask.
pub(crate) fn local_routes() -> Router<ImageManager> {
    Router::new().route("/v1/local/layers/{diff_id}/bytes", get(bytes))
}

/// Where bytes come from.
enum Source {
    Layer(Box<LayerReader>),
    Coming(SpoolView),
}

impl Source {
    fn read(&mut self, from: u64, bytes: usize) -> io::Result<Vec<u8>> {
        match self {
            Self::Layer(reader) => {
                let mut piece = Vec::with_capacity(bytes);
                reader.seek(from)?;
                reader.take(bytes as u64).read_to_end(&mut piece)?;
                if piece.len() == bytes { Ok(piece) } else { Err(io::ErrorKind::NotFound.into()) }
            }
            Self::Coming(view) => {
                let mut piece = vec![0; bytes];
                view.read_at(&mut piece, from).map(|()| piece)
            }
        }
    }
}

/// A request's bytes on their way.
struct Sending {
    manager: ImageManager,
    source: Source,
    packer: Packer,
    piece: usize,
    stretches: std::vec::IntoIter<(u64, u64)>,
    now: (u64, u64),
    turn: Option<OwnedSemaphorePermit>,
    /// Packed, and not sent yet.
    packed: Bytes,
    credit: Credit,
    _impatient: Impatient,
}

/// `GET /v1/local/layers/{diff_id}/bytes`: stretches of a layer, one behind the other.
async fn bytes(
    State(manager): State<ImageManager>,
    Extension(impatience): Extension<Impatience>,
    Path(diff_id): Path<String>,
    Query(Stretches { parts, level }): Query<Stretches>,
    member: Option<Extension<Member>>,
    request: Body,
) -> Result<Response, ServiceError> {
    let diff_id = layer(&manager, &diff_id, member)?;
    let stretches = stretches(&parts).ok_or_else(|| bad("invalid layer ranges"))?;
    let source = match manager.shares.coming(&diff_id) {
        Some(view) if !manager.agent.runtime.images().has_layer(&diff_id) => {
            let here = view.ranges();
            if !stretches.iter().all(|(from, bytes)| here.covers(*from, from + bytes)) {
                return Err(missing());
            }
            Source::Coming(view)
        }
        _ => {
            let opened = in_store(&manager, move |images| images.read_layer(&diff_id)).await;
            let reader = opened.map_err(|error| super::manage::failed(&error))?;
            let bytes = LayerReader::bytes(&reader);
            if stretches.iter().any(|(from, length)| from + length > bytes) {
                return Err(bad("the range is beyond the end of the layer"));
            }
            Source::Layer(Box::new(reader))
        }
    };
    let level = level.clamp(0, LEVEL_MAX);
    let packer = Packer::new(level).map_err(|error| {
        let complaint = Complaint::new("packing", "the layer cannot be packed").because(error);
        ServiceError::new(ErrorKind::Internal, complaint)
    })?;
    let piece = piece_bytes(level);
    let mut stretches = stretches.into_iter();
    let now = stretches.next().unwrap_or_default();
    let _impatient = impatience.begin();
    let sending = Sending {
        manager,
        source,
        packer,
        piece,
        stretches,
        now,
        turn: None,
        packed: Bytes::new(),
        credit: Credit::new(request),
        _impatient,
    };
    Ok(Body::from_stream(stream::try_unfold(sending, next)).into_response())
}

/// What may be sent now of the next piece, when it is its turn and within the budget.
async fn next(mut sending: Sending) -> io::Result<Option<(Bytes, Sending)>> {
    let manager = sending.manager.clone();
    if manager.agent.stop.is_cancelled() {
        return Err(io::ErrorKind::Interrupted.into());
    }
    if sending.turn.is_none() {
        let turn = manager.shares.sending().acquire_owned().await;
        sending.turn = Some(turn.map_err(io::Error::other)?);
    }
    if sending.packed.is_empty() {
        let read = manager.agent.tasks.spawn_blocking(move || {
            let piece = sending.read()?;
            let unpacked = piece.len();
            sending.packed = sending.packer.pack(piece)?.into();
            Ok::<_, io::Error>((unpacked, sending))
        });
        let unpacked;
        (unpacked, sending) = read.await.map_err(io::Error::other)??;
        if unpacked == 0 {
            return Ok(None);
        }
        tokio::time::sleep(manager.shares.sent(sending.packed.len(), unpacked)).await;
    }
    let now = sending.credit.spend(sending.packed.len()).await?;
    Ok(Some((sending.packed.split_to(now), sending)))
}

impl Sending {
    /// Up to a piece, across the ends of stretches; empty behind the last.
    fn read(&mut self) -> io::Result<Vec<u8>> {
        let mut piece = Vec::new();
        while piece.len() < self.piece {
            let (from, left) = self.now;
            if left == 0 {
                match self.stretches.next() {
                    Some(next) => self.now = next,
                    None => break,
                }
                continue;
            }
            let room = self.piece - piece.len();
            let bytes = usize::try_from(left).unwrap_or(room).min(room);
            piece.append(&mut self.source.read(from, bytes)?);
            self.now = (from + bytes as u64, left - bytes as u64);
        }
        Ok(piece)
    }
}

fn stretches(text: &str) -> Option<Vec<(u64, u64)>> {
    let stretch = |part: &str| {
        let (from, bytes) = part.split_once('-')?;
        let (from, bytes): (u64, u64) = (from.parse().ok()?, bytes.parse().ok()?);
        (bytes > 0 && from.checked_add(bytes).is_some()).then_some((from, bytes))
    };
    let all: Vec<_> =
        text.split(',').take(STRETCHES_MAX + 1).map(stretch).collect::<Option<_>>()?;
    let bytes = all.iter().try_fold(0_u64, |sum, (_, bytes)| sum.checked_add(*bytes))?;
    (all.len() <= STRETCHES_MAX && bytes <= ASK_BYTES_MAX).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_so_much_is_asked_for_at_once() {
        assert_eq!(stretches("0-5,7-1"), Some(vec![(0, 5), (7, 1)]));
        let many = vec!["1-1"; STRETCHES_MAX + 1].join(",");
        let large = format!("0-{}", ASK_BYTES_MAX + 1);
        let far = format!("{}-2", u64::MAX);
        let sum = format!("0-{},0-{}", u64::MAX / 2, u64::MAX / 2 + 9);
        for bad in ["", "5", "5-0", "-1-5", "a-b", "1-1,", &many, &large, &far, &sum] {
            assert_eq!(stretches(bad), None, "{bad}");
        }
        assert!(stretches(&vec!["1-1"; STRETCHES_MAX].join(",")).is_some());
    }
}
