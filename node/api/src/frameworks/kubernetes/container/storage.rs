//! Translates a container's volume mounts.

use gossip_core::container::{
    MountOptions, MountSpec, Provided, ProvidedMount, Share, ShareKind, normalize_path,
};
use gossip_core::object_ref::ObjectRef;

use super::{grant, keys, quantity};
use crate::frameworks::json::{Bad, Field, items};
use crate::frameworks::kubernetes::meta;
use crate::frameworks::kubernetes::pod::Translation;

#[derive(Debug, Default)]
pub(super) struct Storage {
    pub(super) mounts: Vec<MountSpec>,
    pub(super) provided: Vec<ProvidedMount>,
    /// The keys of ConfigMaps and Secrets.
    pub(super) files: Vec<ObjectRef>,
}

impl Storage {
    pub(super) fn add(
        &mut self,
        context: &mut Translation<'_>,
        pod: &Field<'_>,
        mount: &Field<'_>,
    ) -> Result<(), Bad> {
        mount.allow(&["name", "mountPath", "readOnly", "subPath"])?;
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
        ])?;
        let (read_only, options) = (mount.value["readOnly"] == true, MountOptions::default());
        let keyed = [
            ("Secret", "secretName", volume.get("secret")?),
            ("ConfigMap", "name", volume.get("configMap")?),
        ]
        .into_iter()
        .find(|it| it.2.is_set());
        if let Some((kind, field, source)) = keyed {
            if source.value["defaultMode"]
                .as_u64()
                .is_some_and(|mode| mode & 0o111 != 0 || mode & 0o004 == 0)
            {
                context.warn(&source.get("defaultMode")?, "the files have mode 0444");
            }
            let Some(object) = context.find(
                kind,
                source.require(field)?.as_text()?,
                source.value["optional"] == true,
            ) else {
                return Ok(());
            };
            let chosen = items(&source.value["items"])
                .filter_map(|it| it["key"].as_str().zip(it["path"].as_str()));
            let files: Vec<_> = if source.get("items")?.is_empty() {
                keys(object).map(|it| (it.as_str(), it.as_str())).collect()
            } else {
                chosen.collect()
            };
            let only = mount.text("subPath")?.filter(|it| !it.is_empty());
            if only.is_some_and(|only| files.iter().all(|it| it.1 != only))
                || files.iter().any(|it| keys(object).all(|key| key != it.0))
            {
                context.lacks(format!(
                    "{kind} {:?} lacks a key that the volume {name:?} names",
                    meta(object, "name")
                ));
            }
            for (key, path) in files.into_iter().filter(|it| only.is_none_or(|only| it.1 == only)) {
                self.files.push(grant(
                    object,
                    key,
                    if only.is_some() {
                        target.clone()
                    } else {
                        normalize_path(&format!("{target}/{path}"))
                    },
                    false,
                ));
            }
            // It hides what the image has in that directory.
            self.mounts.extend(only.is_none().then_some(MountSpec::Tmpfs {
                target,
                bytes: Some(1 << 20),
                mode: Some(0o755),
                options,
            }));
            return Ok(());
        }
        mount.refuse(&["subPath"])?;
        if let Some(claim) = volume.get("persistentVolumeClaim")?.text("claimName")? {
            context.find("PersistentVolumeClaim", claim, false);
            let read_only = read_only || volume.value["persistentVolumeClaim"]["readOnly"] == true;
            self.mounts.push(MountSpec::Volume {
                name: claim.to_owned(),
                target,
                read_only,
                options,
            });
        } else if volume.get("nfs")?.is_set() {
            let nfs = volume.get("nfs")?;
            nfs.allow(&["server", "path", "readOnly"])?;
            let (server, path) =
                (nfs.text("server")?.unwrap_or_default(), nfs.text("path")?.unwrap_or_default());
            let device = if server.parse::<std::net::Ipv6Addr>().is_ok() {
                format!("[{server}]:{path}")
            } else {
                format!("{server}:{path}")
            };
            let share = Share { kind: ShareKind::Nfs, device, options: String::new() };
            share
                .server()
                .map_err(|_docker_terms| nfs.invalid("it needs a server and an absolute path"))?;
            self.mounts.push(MountSpec::Share {
                share,
                target,
                read_only: read_only || nfs.value["readOnly"] == true,
                options,
            });
        } else if let Some(path) = volume.get("hostPath")?.text("path")? {
            let must_exist = volume.value["hostPath"]["type"]
                .as_str()
                .is_some_and(|it| !["", "DirectoryOrCreate"].contains(&it));
            self.mounts.push(MountSpec::Bind {
                source: normalize_path(path),
                target,
                read_only,
                options: MountOptions { must_exist, ..options },
            });
        } else if volume.value["emptyDir"]["medium"] == "Memory"
            && items(&pod.value["containers"]).chain(items(&pod.value["initContainers"])).count()
                == 1
        {
            let bytes = volume.value["emptyDir"]["sizeLimit"]
                .as_str()
                .and_then(quantity)
                .map(|it| it as u64);
            self.mounts.push(MountSpec::Tmpfs { target, bytes, mode: None, options });
        } else {
            context.warn_of(&volume.get("emptyDir")?, &["medium", "sizeLimit"])?;
            self.provided.push(ProvidedMount {
                target,
                read_only,
                source: Provided::Scratch(name.to_owned()),
            });
        }
        Ok(())
    }
}
