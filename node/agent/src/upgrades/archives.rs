//! Moves release archives from a client to one node, and from there to the others.
//!
//! Invariant: an archive gets its name only once it has that hash, and never fills the disk.

use std::io::{self, SeekFrom};
use std::path::Path;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use digest_io::IoWrapper;
use futures::{StreamExt as _, TryStreamExt as _};
use gossip_core::resources::show_bytes;
use http_body_util::BodyExt as _;
use rand::seq::SliceRandom as _;
use sha2::{Digest as _, Sha256};
use starling_api::remote::ReleaseFile;
use tokio::fs::{self, File};
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_util::io::ReaderStream;

use super::{Error, Upgrades, blocking};
use crate::agent::stream::ByteStream;
use crate::host::usage::Space;
use crate::peer;

const ARCHIVE_BYTES_MAX: u64 = 1 << 30;
/// An upgrade leaves this much of the disk free.
const RESERVE_BYTES: u64 = 128 << 20;
const PAUSE_MAX: Duration = Duration::from_secs(30);

pub(super) fn check_space(directory: &Path, bytes: u64) -> io::Result<()> {
    let needed = bytes.saturating_add(RESERVE_BYTES);
    if Space::under(directory).is_some_and(|space| space.free < needed) {
        let why = format!(
            "{} needs {} of free space",
            directory.display(),
            show_bytes(needed >> 20 << 20)
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    Ok(())
}

/// Deletes the file if it has another hash.
pub(super) async fn verify(path: &Path, sha256: &str) -> io::Result<()> {
    let mut file = File::open(path).await?.into_std().await;
    let hash = move || {
        let mut hash = IoWrapper(Sha256::new());
        io::copy(&mut file, &mut hash).map(|_| data_encoding::HEXLOWER.encode(&hash.0.finalize()))
    };
    if blocking(hash).await.is_ok_and(|hash| hash == sha256) {
        return Ok(());
    }
    fs::remove_file(path).await?;
    Err(io::Error::other("the archive differs from the signed manifest"))
}

pub(super) async fn serve(
    State(upgrades): State<Upgrades>,
    peer::http::Path((sha256, offset)): peer::http::Path<(String, u64)>,
) -> Result<Body, StatusCode> {
    let mut file =
        File::open(upgrades.installation.archive(&sha256)).await.or(Err(StatusCode::NOT_FOUND))?;
    file.seek(SeekFrom::Start(offset)).await.or(Err(StatusCode::BAD_REQUEST))?;
    Ok(Body::from_stream(ReaderStream::with_capacity(file, 256 << 10)))
}

impl Upgrades {
    /// Appends to a partial file, which stays if the stream breaks.
    async fn complete(
        &self,
        partial: &Path,
        sha256: &str,
        bytes: &mut ByteStream,
    ) -> io::Result<()> {
        let mut file = File::options().create(true).append(true).open(partial).await?;
        let mut length = file.metadata().await?.len();
        while length <= ARCHIVE_BYTES_MAX
            && let Some(chunk) = timeout(PAUSE_MAX, bytes.try_next()).await??
        {
            check_space(self.installation.directory(), 0)?;
            length += chunk.len() as u64;
            file.write_all(&chunk).await?;
            file.flush().await?;
        }
        if length > ARCHIVE_BYTES_MAX {
            fs::remove_file(partial).await?;
            let why = "the archive is larger than 1 GiB; check that it is a release of Starling";
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
        }
        verify(partial, sha256).await?;
        file.sync_all().await?;
        fs::rename(partial, self.installation.archive(sha256)).await
    }

    pub(super) async fn receive(&self, sha256: &str, mut bytes: ByteStream) -> io::Result<()> {
        let store = async {
            fs::create_dir_all(self.installation.directory()).await?;
            let partial = tempfile::NamedTempFile::new_in(self.installation.directory())?;
            self.complete(partial.path(), sha256, &mut bytes).await
        };
        let result = store.await;
        // A client that is still sending would miss the error.
        let _cut_off =
            timeout(PAUSE_MAX, async { while let Some(Ok(_)) = bytes.next().await {} }).await;
        result
    }

    /// Resumes from any peer that has the archive.
    pub(super) async fn fetch(
        &self,
        ReleaseFile { sha256, size, .. }: &ReleaseFile,
    ) -> Result<(), Error> {
        let path = self.installation.archive(sha256);
        if verify(&path, sha256).await.is_ok() {
            return Ok(());
        }
        let (partial, mut peers) =
            (path.with_extension("partial"), self.agent.gossip.peers().to_vec());
        peers.shuffle(&mut rand::rng());
        let mut failure = "no reachable node has the release; repeat `starling upgrade`".into();
        for source in peers {
            let offset = fs::metadata(&partial).await.map_or(0, |found| found.len());
            check_space(self.installation.directory(), size.saturating_sub(offset))?;
            let route = format!("/v1/local/upgrade/archives/{sha256}/{offset}");
            let Ok(reply) = peer::get_within(&self.agent, source.node, &route, PAUSE_MAX).await
            else {
                continue;
            };
            let mut bytes = reply.into_data_stream().map_err(io::Error::other).boxed();
            match self.complete(&partial, sha256, &mut bytes).await {
                Ok(()) => return Ok(()),
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }
}
