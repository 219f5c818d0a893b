//! Restores a project's named volume whose data is in the project volume.

use starling_api::volumes::backups::VolumeRestore;

use super::{Restore, volume};
use crate::backups::manifest::Manifest;
use crate::backups::unpack::Destination;
use crate::error::ServiceError;
use crate::volumes::parts::Part;

/// The same request for the project volume.
pub(super) fn saved_as(part: &Part, wanted: &VolumeRestore) -> VolumeRestore {
    let inner = |path: &String| format!("{}/{}", part.path, path.trim_start_matches('/'));
    VolumeRestore {
        name: part.project.qualified_volume(),
        path: wanted.path.as_ref().map(inner),
        ..wanted.clone()
    }
}

impl Restore {
    pub(super) async fn part(
        &mut self,
        manifest: &Manifest,
        part: &Part,
        wanted: VolumeRestore,
    ) -> Result<(), ServiceError> {
        let saved = saved_as(part, &wanted);
        if wanted.path.is_some() {
            let hint = "from a backup before the conversion, restore the volume with --as NAME";
            volume::select(manifest, &saved).map_err(|error| error.hint(hint))?;
            return self.one_volume(manifest, saved).await;
        }
        // A backup from before the conversion has it as a volume of its own.
        let is_whole = volume::select(manifest, &wanted).is_ok();
        self.source_part = (!is_whole).then(|| part.path.clone());
        let source = if is_whole { &wanted } else { &saved };
        if wanted.new_name.is_some() {
            return self.one_volume(manifest, source.clone()).await;
        }
        part.check_no_node(wanted.node.as_ref())?;
        let (node, copy) = part.refillable(wanted.replace).await?.copy();
        for (_, content) in volume::select(manifest, source)? {
            let destination =
                Destination::ProjectPart(part.project.volume(), copy, part.path.clone());
            self.unpack(node, content, destination).await?;
        }
        self.report.volumes.push(wanted.name);
        Ok(())
    }
}
