//! The options of Docker's `local` volume driver that stand for a bind mount, a tmpfs or a share.

use std::collections::BTreeMap;

use gossip_core::container::{MountOptions, MountSpec, Share, ShareKind, normalize_path};

use crate::job::mounts;

/// A volume with driver options has no storage. It is only Docker labels of this kind.
pub const LABELS_KIND: &str = "volume-options";

/// The mount for a volume with these `driver_opts`.
pub fn mount(
    options: &BTreeMap<String, String>,
    target: &str,
    read_only: bool,
) -> Result<MountSpec, String> {
    if let Some(key) = options.keys().find(|key| !["type", "device", "o"].contains(&key.as_str())) {
        return Err(format!(
            "unknown volume option {key}; use type, device and o, or create a volume with copies and size first"
        ));
    }
    let [kind, device, flags] =
        ["type", "device", "o"].map(|key| options.get(key).map_or("", String::as_str));
    let has = |flag| flags.split(',').any(|given| given == flag);
    if let Some(kind) = ShareKind::named(kind) {
        let share = Share { kind, device: device.to_owned(), options: flags.to_owned() };
        share.server()?;
        let options = MountOptions { no_exec: has("noexec"), ..MountOptions::default() };
        return Ok(MountSpec::Share {
            share,
            target: target.to_owned(),
            read_only: read_only || has("ro"),
            options,
        });
    }
    if kind == "tmpfs" {
        return match read_only {
            true => Err("a tmpfs volume cannot be mounted read-only; remove ro".to_owned()),
            false => mounts::tmpfs(&format!("{target}:{flags}")),
        };
    }
    if !has("bind") && !has("rbind") {
        return Err(
            "only bind, tmpfs, nfs and cifs volumes are supported; mount the storage on the node and bind it"
                .to_owned(),
        );
    }
    let known = ["bind", "rbind", "ro", "rw", "noexec", "nosuid", "nodev", "defaults"];
    if let Some(flag) = flags.split(',').find(|flag| !known.contains(flag)) {
        return Err(format!("a bind volume has no option {flag:?}; remove it"));
    }
    if !device.starts_with('/') {
        return Err("the device of a bind volume must be an absolute path".to_owned());
    }
    let options =
        MountOptions { must_exist: true, no_exec: has("noexec"), ..MountOptions::default() };
    Ok(MountSpec::Bind {
        source: normalize_path(device),
        target: target.to_owned(),
        read_only: read_only || has("ro"),
        options,
    })
}
