//! Translates a container's volume mounts.

use std::collections::BTreeMap;

use gossip_core::container::{MountOptions, MountSpec, Provided, ProvidedMount, normalize_path};
use gossip_core::pod::FileMount;

use super::{files, quantity};
use crate::frameworks::json::{Bad, Field, items};
use crate::frameworks::kubernetes::pod::Translation;
use crate::frameworks::kubernetes::storage::Export;

#[derive(Debug, Default)]
pub(super) struct Storage {
    pub(super) mounts: Vec<MountSpec>,
    pub(super) provided: Vec<ProvidedMount>,
    pub(super) files: Vec<FileMount>,
    pub(super) sub_paths: BTreeMap<String, String>,
    pub(super) memory_scratch: BTreeMap<String, Option<u64>>,
}

impl Storage {
    pub(super) fn add(
        &mut self,
        context: &mut Translation<'_>,
        pod: &Field<'_>,
        mount: &Field<'_>,
    ) -> Result<(), Bad> {
        mount.allow(&[
            "name",
            "mountPath",
            "readOnly",
            "subPath",
            "subPathExpr",
            "mountPropagation",
        ])?;
        let (name, target) = (
            mount.require("name")?.as_text()?,
            normalize_path(mount.require("mountPath")?.as_text()?),
        );
        let volume = pod
            .list("volumes")?
            .into_iter()
            .find(|it| it.value["name"] == name)
            .ok_or_else(|| mount.invalid(format!("there is no volume {name:?}")))?;
        volume.allow(&[
            "name",
            "emptyDir",
            "configMap",
            "secret",
            "persistentVolumeClaim",
            "hostPath",
            "nfs",
            "projected",
            "downwardAPI",
        ])?;
        let (read_only, options) = (mount.value["readOnly"] == true, MountOptions::default());
        let propagate = match mount.text("mountPropagation")? {
            None | Some("None") => false,
            Some("HostToContainer") => true,
            Some(_) => {
                return Err(mount.get("mountPropagation")?.invalid("use None or HostToContainer"));
            }
        };
        let sub_path = mount
            .text("subPath")?
            .map(|path| path.replace('$', "$$"))
            .or(mount.text("subPathExpr")?.map(str::to_owned));
        self.sub_paths
            .extend(sub_path.filter(|path| !path.is_empty()).map(|path| (target.clone(), path)));
        if let Some(files) = files::of_volume(context, &volume)? {
            self.files.push(FileMount { target, files });
            return Ok(());
        }
        let claim = volume.get("persistentVolumeClaim")?.text("claimName")?;
        let read_only = read_only || volume.value["persistentVolumeClaim"]["readOnly"] == true;
        let export = match claim {
            Some(claim) => {
                context.require_claim(claim);
                context.export_of(claim)
            }
            None => Some(volume.get("nfs")?)
                .filter(Field::is_set)
                .map(|nfs| Export::parse(&nfs, String::new()))
                .transpose()?,
        };
        // Unlike Docker, Kubernetes fills no volume from the image.
        let unfilled = MountOptions { no_copy: true, ..options };
        let is_in_memory = volume.value["emptyDir"]["medium"] == "Memory";
        let bytes =
            volume.value["emptyDir"]["sizeLimit"].as_str().and_then(quantity).map(|it| it as u64);
        if let Some(export) = export {
            self.mounts.push(MountSpec::Share {
                share: export.share,
                target,
                read_only: read_only || export.read_only,
                options: unfilled,
            });
        } else if let Some(claim) = claim {
            self.mounts.push(MountSpec::Volume {
                name: claim.to_owned(),
                target,
                read_only,
                options: unfilled,
            });
        } else if let Some(path) = volume.get("hostPath")?.text("path")? {
            if volume.value["hostPath"]["type"] == "FileOrCreate" {
                context.warn(&volume.get("hostPath")?.get("type")?, "the file is not created");
            }
            let must_exist = volume.value["hostPath"]["type"]
                .as_str()
                .is_some_and(|it| !["", "DirectoryOrCreate"].contains(&it));
            self.mounts.push(MountSpec::Bind {
                source: normalize_path(path),
                target,
                read_only,
                options: MountOptions { must_exist, propagate, ..options },
            });
        } else if is_in_memory
            && mount_count(pod, name) == 1
            && !self.sub_paths.contains_key(&target)
        {
            self.mounts.push(MountSpec::Tmpfs { target, bytes, mode: None, options });
        } else {
            if is_in_memory {
                self.memory_scratch.insert(name.to_owned(), bytes);
            } else {
                context.warn_of(&volume.get("emptyDir")?, &["sizeLimit", "medium"])?;
            }
            self.provided.push(ProvidedMount {
                target,
                read_only,
                source: Provided::Scratch(name.to_owned()),
            });
        }
        Ok(())
    }
}

fn mount_count(pod: &Field<'_>, volume: &str) -> usize {
    let containers = items(&pod.value["containers"]).chain(items(&pod.value["initContainers"]));
    containers
        .flat_map(|container| items(&container["volumeMounts"]))
        .filter(|mount| mount["name"] == volume)
        .count()
}
