//! Fuzz targets for SSH addresses and release manifests.

use starling_api::remote::{Manifest, SshAddress};

use super::ensure;
use crate::fuzz::{Fate, Input, Kind};

const MANIFEST: &str = r#"{"format":1,"version":"0.2.0","commit":"0123abcd","files":[
{"name":"starling_0.2.0-1_arm64.deb","kind":"deb","architecture":"arm64","size":9,"sha256":"00ff"}]}"#;

pub(super) fn seeds() -> [Input; 3] {
    [
        (Kind::SshAddress, "pi@edge-1.example"),
        (Kind::SshAddress, "ssh://root@[2001:db8::1]:2222/run/api.sock"),
        (Kind::Release, MANIFEST),
    ]
    .map(|(kind, text)| Input { kind, bytes: text.into() })
}

pub(in crate::fuzz) fn ssh_address(text: &str) -> Result<Fate, String> {
    let Ok(address) = text.parse::<SshAddress>() else { return Ok(Fate::Refused) };
    ensure(!address.host.starts_with('-'), "the host is an option")?;
    ensure(address.to_string().parse().ok() == Some(address), "the address does not round-trip")?;
    Ok(Fate::Taken)
}

pub(in crate::fuzz) fn manifest(bytes: &[u8]) -> Result<Fate, String> {
    let Ok(manifest) = Manifest::parse(bytes) else { return Ok(Fate::Refused) };
    let mut names = manifest.files.iter().map(|file| &file.name);
    ensure(!names.any(|name| name.contains('/') || name == ".."), "a file is outside the release")?;
    Ok(Fate::Taken)
}
