//! Decides whether a directory holds a recorded copy.
//!
//! The record has the directory's fingerprint, which survives a rename. The directory has a label,
//! which also survives `cp -a`. Nothing is stored inside a volume: `initdb` needs an empty one.

use std::collections::BTreeSet;
use std::io;

use gossip_core::id::{ClusterId, NodeId};
use gossip_core::volume::{self, Copies, Creator, OnDisk, VolumeCopy};
use runtime::volume::{Directory, Store};
use serde::{Deserialize, Serialize};

use crate::host::clock::wall_now;

/// A node, and the cluster that it is in.
pub(crate) type Holder = (ClusterId, NodeId);

/// Also says whose volume it is, for an agent that has lost its records.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Label {
    id: u64,
    /// Of the directory that it was written on.
    on_disk: OnDisk,
    holder: Holder,
    directory: String,
    namespaces: BTreeSet<String>,
    replicas: BTreeSet<u32>,
    creator: Creator,
}

impl Label {
    pub(super) fn encode(holder: Holder, directory: &str, copy: &VolumeCopy) -> Vec<u8> {
        let VolumeCopy { id, on_disk, namespaces, replicas, creator, .. } = copy.clone();
        let directory = directory.to_owned();
        serde_json::to_vec(&Self { id, on_disk, holder, directory, namespaces, replicas, creator })
            .unwrap_or_default()
    }

    fn of(directory: &Directory) -> Option<Self> {
        serde_json::from_slice(directory.label.as_ref()?).ok()
    }
}

/// What a directory's identity says about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Original,
    /// It may be a copy of the original. An empty one is more likely a bare mount point.
    OriginalUnlessEmpty,
    Foreign,
}

/// `expects_labels` is false without root, and where the whole store was copied without labels.
pub(super) fn compare(copy: &VolumeCopy, found: &Directory, expects_labels: bool) -> Verdict {
    match (copy.on_disk, Label::of(found)) {
        (OnDisk::Identified(known), _) if known == found.fingerprint => Verdict::Original,
        (OnDisk::Unidentified, _) if copy.missing.is_some() => Verdict::OriginalUnlessEmpty,
        (OnDisk::Planned | OnDisk::Unidentified, _) => Verdict::Original,
        (_, Some(label)) if label.id != copy.id => Verdict::Foreign,
        (known, Some(label)) if label.on_disk == known => Verdict::Original,
        // Mounting a disk there is deliberate.
        (_, None) if expects_labels && !found.is_mount_point => Verdict::Foreign,
        _ => Verdict::OriginalUnlessEmpty,
    }
}

/// The volume directories on this host, for the core to adopt those that have no record. Blocks.
pub(super) fn found(store: &Store, (cluster, me): Holder) -> io::Result<Copies> {
    let mut all = Copies::new();
    for directory in store.names()? {
        let Some(identity) = store.identify(&directory)? else { continue };
        let mut copy = VolumeCopy {
            name: volume::parse_directory(&directory).0.to_owned(),
            on_disk: OnDisk::Unidentified,
            ..VolumeCopy::new(&me, &directory, wall_now())
        };
        match Label::of(&identity).filter(|label| label.directory == directory) {
            Some(label) => {
                (copy.namespaces, copy.replicas) = (label.namespaces, label.replicas);
                copy.creator = label.creator;
                match label.holder {
                    (_, node) if node == me => copy.id = label.id,
                    // The cluster gave this data up when it removed the host, so it has diverged.
                    (former, _) if former == cluster => copy.replicas.clear(),
                    _ => {}
                }
            }
            // Sandboxes, and the anonymous volumes that are not listed.
            None if volume::anonymous_owner(&directory).is_some() => continue,
            None => {}
        }
        all.insert(directory, copy);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_original_or_a_faithful_copy_passes() {
        let holder = (ClusterId::new([1; 32]), NodeId::new([2; 32]));
        let record = |id, fingerprint| VolumeCopy {
            id,
            on_disk: OnDisk::Identified(fingerprint),
            ..VolumeCopy::new(&holder.1, "data", wall_now())
        };
        let label = |id, fingerprint| Some(Label::encode(holder, "data", &record(id, fingerprint)));
        for (case, fingerprint, label, expects_labels, verdict) in [
            ("renamed back", 10, None, true, Verdict::Original),
            ("cp -a", 11, label(1, 10), true, Verdict::Original),
            ("the mount point below it", 9, label(1, 9), true, Verdict::OriginalUnlessEmpty),
            ("another volume", 11, label(2, 10), false, Verdict::Foreign),
            ("mkdir", 11, None, true, Verdict::Foreign),
            ("a damaged label", 11, Some(b"{".to_vec()), true, Verdict::Foreign),
            ("rsync of the store", 11, None, false, Verdict::OriginalUnlessEmpty),
        ] {
            let found = Directory { fingerprint, label, is_mount_point: false };
            assert_eq!(compare(&record(1, 10), &found, expects_labels), verdict, "{case}");
        }
    }
}
