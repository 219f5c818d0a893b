//! Stores what a revision runs: as compressed JSON, in encrypted chunks that each fit one object.
//!
//! A deleted object leaves a tombstone, so a project reuses a few slots instead of a key for each revision.

use std::collections::BTreeSet;
use std::io;

use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use gossip_core::id::ContentHash;
use gossip_core::object::Kind;
use starling_api::file::revision::{Chunks, Content, History, Revision};
use starling_api::objects::Base64;
use starling_api::types::Complaint;

use super::sequencer::until;
use crate::agent::Agent;
use crate::error::{Gone, ServiceError};
use crate::objects::StoredValue;
use crate::objects::write::{Write, decode};
use crate::store::layouts::ProjectName;
use crate::store::{Commit, Reader};

const CHUNK_BYTES: usize = 400 << 10;
/// Of one revision, compressed.
pub(super) const BYTES_MAX: usize = 24 << 20;

/// Returns where the next revision of this history has the content, and its chunks.
pub(crate) async fn encode(
    history: &History,
    content: Content,
) -> Result<(Chunks, Vec<Base64>), ServiceError> {
    let compress = move || -> io::Result<Vec<u8>> {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        io::Write::write_all(&mut encoder, &serde_json::to_vec(&content)?)?;
        encoder.finish()
    };
    let bytes = tokio::task::spawn_blocking(compress).await.map_err(|_cancelled| Gone)?;
    let bytes = bytes.ok().filter(|bytes| bytes.len() <= BYTES_MAX).ok_or_else(|| {
        let complaint = Complaint::new("too_large", "the project exceeds 24 MiB after compression");
        ServiceError::invalid(complaint.hint("split it into several projects"))
    })?;
    let hashes = bytes.chunks(CHUNK_BYTES).map(ContentHash::of).collect();
    let chunks = Chunks { slot: history.free_slot(), hashes, bytes: bytes.len() as u64 };
    Ok((chunks, bytes.chunks(CHUNK_BYTES).map(Base64::of).collect()))
}

/// Adds the chunks of the new history's last revision, and deletes those that only the old one has.
pub(super) async fn stage(
    agent: &Agent,
    project: &ProjectName,
    (old, new): (&History, &History),
    chunks: &[Base64],
    commit: &mut Commit,
) -> Result<(), ServiceError> {
    let names = |history: &History| {
        let all = history.revisions.iter().map(|revision| &revision.chunks);
        BTreeSet::from_iter(
            all.flat_map(|own| (0..own.hashes.len()).map(|index| project.chunk(own.slot, index))),
        )
    };
    let slot = new.current().map_or(0, |revision| revision.chunks.slot);
    for (index, chunk) in chunks.iter().enumerate() {
        let write = Write::of(agent, Kind::Revision, project.chunk(slot, index)).await?;
        write.stage(Some(decode(chunk)?), commit)?;
    }
    for name in &names(old) - &names(new) {
        Write::of(agent, Kind::Revision, name).await?.stage(None, commit)?;
    }
    Ok(())
}

/// A node that has just joined gets the keys within moments, and this waits for them.
pub(crate) async fn read(
    agent: &Agent,
    project: &ProjectName,
    revision: &Revision,
) -> Result<Content, ServiceError> {
    let Chunks { slot, hashes, .. } = revision.chunks.clone();
    let names = Vec::from_iter((0..hashes.len()).map(|index| project.chunk(slot, index)));
    // An overruled revision may have written to the same slot.
    let versions = move |Reader { core, .. }: Reader<'_>| {
        let objects = names.iter().map(|name| core.state().object(&name.id()));
        Vec::from_iter(objects.map(|object| {
            let heads = object.into_iter().flat_map(|own| own.heads().map(move |head| (own, head)));
            let values = heads.map(|(object, head)| StoredValue::of_head(core, object, head));
            Vec::from_iter(values.filter(StoredValue::has_key))
        }))
    };
    let find = versions.clone();
    until(agent, move |reader| find(reader).iter().all(|all| !all.is_empty())).await?;
    let (stored, key) = (agent.store.read(versions).await?, agent.facts.key.clone());
    let open = move || -> Option<Content> {
        let mut bytes = Vec::new();
        for (versions, hash) in stored.iter().zip(hashes) {
            let mut values =
                versions.iter().filter_map(|value| value.plaintext(Kind::Revision, &key));
            bytes.extend(values.find(|value| ContentHash::of(value) == hash)?);
        }
        serde_json::from_str(&io::read_to_string(ZlibDecoder::new(&bytes[..])).ok()?).ok()
    };
    tokio::task::spawn_blocking(open).await.map_err(|_cancelled| Gone)?.ok_or_else(|| {
        let message = format!(
            "{} cannot read revision {} of {}",
            agent.facts.name, revision.number, project.name
        );
        let complaint = Complaint::new("unreadable_revision", message)
            .because("it has not got the revision or its key from another member yet");
        ServiceError::conflict(complaint.hint("try again, or use another node"))
    })
}
