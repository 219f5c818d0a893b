//! Keeps each elastic volume's file system within the space that its copies' disks can give.
//!
//! ext4 lets nobody allocate its `reserved_clusters`, and does not report them as available. Setting them
//! takes no I/O, so the daemon can do it without touching the file system, and without the agent.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use crate::storage::blocks::BLOCK;
use crate::{Node, Plan, Usage, VolumeStatus, mounts};

struct Mounted {
    device: String,
    /// Writes fail once the file system is unmounted.
    setting: io::Result<File>,
    blocks: Option<u64>,
    usage: Usage,
}

#[derive(Default)]
pub(super) struct Limits(BTreeMap<u64, Mounted>);

impl Limits {
    /// Returns whether it has a new mount.
    pub(super) fn note_plan(&mut self, plan: &Plan) -> bool {
        let (mut old, mut has_new) = (std::mem::take(&mut self.0), false);
        for (id, volume) in &plan.volumes {
            let (Some(device), Some(usage)) = (volume.device.clone(), volume.usage) else {
                continue;
            };
            let known = old.remove(id).filter(|own| own.device == device && own.setting.is_ok());
            has_new |= known.is_none();
            let (setting, blocks) = known.map_or_else(
                || (mounts::open_reserved_blocks(&device), None),
                |own| (own.setting, own.blocks),
            );
            self.0.insert(*id, Mounted { device, setting, blocks, usage });
        }
        has_new
    }

    pub(super) fn enforce(&mut self, node: &Node) {
        for volume in node.open_volumes() {
            let (Some(own), Some((limit, _))) = (self.0.get_mut(&volume.id), volume.limit()) else {
                continue;
            };
            let blocks = held_back(&own.usage, limit).max(mounts::RESERVED_BLOCKS_MIN);
            if let Ok(file) = &own.setting
                && own.blocks.replace(blocks) != Some(blocks)
            {
                let _unmounted = file.write_all_at(blocks.to_string().as_bytes(), 0);
            }
        }
    }

    pub(super) fn add_errors(&self, statuses: &mut BTreeMap<u64, VolumeStatus>) {
        for (id, own) in &self.0 {
            if let (Some(status), Err(error)) = (statuses.get_mut(id), &own.setting) {
                status.error = Some(format!("cannot limit its space through sysfs: {error}"));
            }
        }
    }
}

/// In blocks. Below the limit, it does not change with the volume's own writes.
fn held_back(usage: &Usage, limit: u64) -> u64 {
    let limit = limit.min(usage.allowed.unwrap_or(u64::MAX));
    usage.free.saturating_sub(limit.saturating_sub(usage.needed)) / BLOCK
}
