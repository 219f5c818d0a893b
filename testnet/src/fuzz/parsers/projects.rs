//! The fuzz target for the short texts of Compose projects: dependencies, times, volume options and command lines.

use gossip_core::container::MountSpec;
use gossip_core::moment::WallTime;
use starling_api::file::arguments::Arguments;
use starling_api::file::project::Condition;
use starling_api::file::volume_options;
use starling_api::times::parse_moment;
use starling_api::volumes::backups::{Backend, Repository};
use starling_api::volumes::replication::ReplicationRequest;

use super::ensure;
use crate::fuzz::{Fate, Input, Kind};

pub(super) const EDITS: &str = r#"{"at":1,"mounts":["files"],"deleted":["files/b"],"files":{"files/a":
{"version":{"hash":7,"mode":33188,"size":3,"modified":9},"owner":[0,0],"action":"Write","committed":4}},
"removed":["files/c"],"held":{"files/d":5,"files/e":null},"checkout":6}"#;

pub(super) fn seeds() -> [Input; 10] {
    [
        "db:service_healthy:false,init:service_started:true",
        "2026-01-02T15:04:05+01:00",
        "1h30m",
        "nfs :/export addr=[fd00::1],ro",
        "cifs //nas/share username=a,password=b,,c",
        "sftp://backup@nas:2222//srv",
        "100Mi",
        "docker-compose -H x --file=a.yml -fb.yml -p shop logs -f",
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
    let words = Vec::from_iter(text.split(' ').map(str::to_owned));
    let files = Arguments::parse(&words).unwrap_or_default().files;
    ensure(
        files.iter().all(|file| words.iter().any(|word| word.ends_with(&*file.to_string_lossy()))),
        "a file is not on the command line",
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
    if let Some(MountSpec::Share { share, .. }) = &mount {
        ensure(share.server().is_ok_and(|server| text.contains(server)), "a share has no server")?;
    }
    let backend =
        Repository { location: text.to_owned(), password: "x".to_owned(), ..Repository::default() }
            .backend()
            .ok();
    if let Some(Backend::Sftp { destination: host, .. }) = &backend {
        ensure(
            !host.starts_with('-') && !host.contains([' ', '"', ',']),
            "a location adds arguments for ssh",
        )?;
    }
    let sized =
        ReplicationRequest::from_table(&serde_json::json!({ "copies": 2, "size": text })).ok();
    ensure(
        sized.is_none_or(|asked| {
            asked.over(None).is_ok_and(|got| got.map(|got| got.size) >= asked.size)
        }),
        "a volume is smaller than requested",
    )?;
    Ok(
        if dependencies.is_empty()
            && files.is_empty()
            && backend.is_none()
            && sized.is_none()
            && later.is_none()
            && mount.is_none()
        {
            Fate::Refused
        } else {
            Fate::Taken
        },
    )
}
