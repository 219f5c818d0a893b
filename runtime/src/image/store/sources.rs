//! Stores the registry documents of an image in the file `sources` beside its config.
//!
//! The image's record holds their summary and is written second. Older versions ignore both,
//! and an image is complete without them.

use std::os::fd::AsFd as _;

use super::Images;
use super::disk::{self, INFO};
use super::record::{self, DOCUMENT_BYTES_MAX};
use crate::image::{Digest, ImageError, SourceDocuments};

const SOURCES: &str = "sources";

/// Sources kept per image. The oldest is dropped first.
const SOURCES_MAX: usize = 16;

impl Images {
    /// The registry documents of an image, newest first; none if they are unreadable. Blocks.
    pub fn source_documents(&self, id: &Digest) -> Vec<SourceDocuments> {
        let bytes = record::document(&self.0.disk, id, SOURCES).ok();
        bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// Records those sources that lead to the image, replacing any of the same name. A failure
    /// is only logged, because the image itself is usable. Blocks.
    pub fn add_sources(&self, id: &Digest, mut sources: Vec<SourceDocuments>) {
        sources.truncate(SOURCES_MAX);
        sources.retain(|source| source.verify(id).is_some());
        if !sources.is_empty()
            && let Err(error) = self.write_sources(id, sources)
        {
            tracing::warn!(image = %id, ?error, "cannot store the image's index");
        }
    }

    fn write_sources(
        &self,
        id: &Digest,
        mut sources: Vec<SourceDocuments>,
    ) -> Result<(), ImageError> {
        let _writing = self.0.writing();
        let known = self.0.state().images.get(id).cloned();
        let mut image = known.ok_or_else(|| ImageError::Unknown { wanted: id.to_string() })?;
        let mut older = self.source_documents(id);
        older.retain(|old| sources.iter().all(|new| new.name != old.name));
        sources.extend(older);
        sources.truncate(SOURCES_MAX);
        let failed = self.0.disk.failed("store an image's index");
        let mut text = record::text(&sources).map_err(&failed)?;
        while text.len() as u64 > DOCUMENT_BYTES_MAX {
            sources.pop();
            text = record::text(&sources).map_err(&failed)?;
        }
        image.sources = sources.iter().filter_map(|source| source.verify(id)).collect();
        let info = record::text(&image).map_err(&failed)?;
        for (file, bytes) in [(SOURCES, text), (INFO, info)] {
            let path = format!("{}/{file}", id.hex());
            disk::replace(self.0.disk.images.as_fd(), &path, &bytes).map_err(&failed)?;
        }
        self.0.state().images.insert(*id, image);
        Ok(())
    }
}
