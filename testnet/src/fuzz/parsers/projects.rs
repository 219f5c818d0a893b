//! The fuzz target for the short texts of Compose projects: dependencies, times and volume options.

use gossip_core::container::MountSpec;
use gossip_core::moment::WallTime;
use starling_api::file::project::Condition;
use starling_api::file::volume_options;
use starling_api::times::parse_moment;

use super::ensure;
use crate::fuzz::{Fate, Input, Kind};

pub(super) fn seeds() -> [Input; 5] {
    [
        "db:service_healthy:false,init:service_started:true",
        "2026-01-02T15:04:05+01:00",
        "1h30m",
        "none /srv/../data bind,ro",
        "tmpfs tmpfs size=2m,uid=7",
    ]
    .map(|text| Input { kind: Kind::ProjectText, bytes: text.into() })
}

pub(in crate::fuzz) fn text(text: &str) -> Result<Fate, String> {
    let dependencies = Condition::of_label(text);
    let label: Vec<_> =
        dependencies.iter().map(|(name, until)| format!("{name}:{}", until.as_compose())).collect();
    ensure(
        Condition::of_label(&label.join(",")) == dependencies,
        "the dependencies do not round-trip",
    )?;
    let [earlier, later] = [1 << 40, 1 << 41].map(|now| parse_moment(text, WallTime(now)).ok());
    ensure(earlier <= later, "a later clock gives an earlier time")?;
    let options = ["type", "device", "o"]
        .map(str::to_owned)
        .into_iter()
        .zip(text.split(' ').map(str::to_owned));
    let mount = volume_options::mount(&options.collect(), "/data", false).ok();
    ensure(mount.iter().all(|mount| mount.target() == "/data"), "an option changes the target")?;
    if let Some(MountSpec::Bind { source, .. }) = &mount {
        ensure(
            source.starts_with('/') && !source.contains("/../"),
            "the source is not a normal path",
        )?;
    }
    Ok(if dependencies.is_empty() && later.is_none() && mount.is_none() {
        Fate::Refused
    } else {
        Fate::Taken
    })
}
