//! Fuzz targets for the parsers of job fields and host network configuration.
//!
//! Each target checks properties that must hold for any input. No target reads the host's files.

pub(super) mod access;
pub(super) mod clients;
pub(super) mod jobs;
pub(super) mod network;
pub(super) mod objects;
pub(super) mod projects;
pub(super) mod remote;

use std::net::IpAddr;

use gossip_core::container::{MacAddress, architecture_of, normalize_path};
use gossip_core::moment::WallTime;
use gossip_core::schedule::Schedule;
use runtime::net::{dnsmasq_servers, xtables_matches};

use super::{Fate, Input, Kind};

/// The first byte of an xtables input selects one of these.
const EXTENSIONS: [&str; 5] = ["conntrack", "addrtype", "udp", "tcp", "multiport"];

/// 2027-03-28 and 2027-10-31 at 00:00 UTC, an hour before Europe's clocks change.
const CLOCK_CHANGES: [WallTime; 2] = [WallTime(1_806_192_000_000), WallTime(1_824_940_800_000)];

/// `Enter`, `HardLink` and `Hole`, each as a length and CBOR.
const VOLUME_FRAMES: [&[u8]; 3] = [
    b"\0\0\0\x0a\xa1\x65Enter\x81\x18a",
    b"\0\0\0\x12\xa1\x68HardLink\x82\x81\x18a\x81\x81\x18b",
    b"\0\0\0\x13\xa1\x64Hole\xa2\x65start\x07\x63end\x09",
];

/// CBOR.
const CHECKPOINT: &[u8] =
    b"\xa4\x66format\x01\x65label\xa5\x62id\x07\x64name\x61a\x6cis_automatic\xf4\
    \x69created_s\x01\x69expires_s\x02\x64size\x1a\0\x40\0\0\x67digests\x82\x82\0\x09\x82\x01\x09";

/// Valid inputs that the fuzzer mutates.
pub(super) fn seeds() -> Vec<Input> {
    let texts = [
        (Kind::Path, "/var//lib/./app/../data/"),
        (Kind::Path, "../../etc/.../..x"),
        (Kind::Platform, "linux/arm64/v8.2"),
        (Kind::Platform, "x86_64"),
        (Kind::Cron, "30 2,14 * * MON-FRI"),
        (Kind::Cron, "0 0 1-7 * */7"),
        (Kind::Cron, "10 0/15 * * JAN-NOV *"),
        (Kind::Cron, "@daily"),
        (Kind::MacAddress, "02:42:c0:A8:01:35"),
        (Kind::Dnsmasq, "server = 192.0.2.1 # office\nserver=/corp/192.0.2.2\n"),
        (Kind::Dnsmasq, "resolv-file=/run/upstream\nserver=2001:db8::1#53\n"),
    ];
    let structures = [
        (0, shorts(&[[0; 73].as_slice(), &[1, 0, 8]].concat())),
        (1, shorts(&[0, 4, 0, 0])),
        (2, shorts(&[0, u16::MAX, 53, 53, 0])),
        (3, shorts(&[0, u16::MAX, 80, 443, 0, 0])),
        (4, multiport(&[(22, 22), (80, 443)], 0)),
    ];
    let texts =
        texts.into_iter().chain(jobs::SEEDS).map(|(kind, text)| Input { kind, bytes: text.into() });
    let structures = structures
        .into_iter()
        .map(|(index, info)| Input { kind: Kind::Xtables, bytes: [vec![index], info].concat() });
    texts
        .chain(structures)
        .chain(VOLUME_FRAMES.map(|it| Input { kind: Kind::VolumeFrame, bytes: it.to_vec() }))
        .chain([Input {
            kind: Kind::MirrorFrame,
            bytes: b"\x01\0\0\0\0\0\0\x10\0\0\0\0\x04data".to_vec(),
        }])
        .chain([Input { kind: Kind::MirrorIntent, bytes: 1_u64.to_le_bytes().repeat(63) }])
        .chain([Input { kind: Kind::MirrorCheckpoint, bytes: CHECKPOINT.into() }])
        .chain([Input {
            kind: Kind::FuseRequest,
            bytes: [80_u32, 16].into_iter().chain([0; 18]).flat_map(u32::to_ne_bytes).collect(),
        }])
        .chain(objects::seeds())
        .chain(access::seeds())
        .chain(remote::seeds())
        .chain(projects::seeds())
        .chain([Input { kind: Kind::Edits, bytes: projects::EDITS.into() }])
        .chain(clients::seeds())
        .chain(network::seeds())
        .collect()
}

fn shorts(values: &[u16]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_ne_bytes()).collect()
}

/// Encodes `struct xt_multiport_v1` for up to seven ranges of destination ports.
fn multiport(ranges: &[(u16, u16)], invert: u8) -> Vec<u8> {
    let (mut ports, mut starts_range) = (Vec::new(), Vec::new());
    for &(first, last) in ranges {
        if first != last {
            ports.push(first);
            starts_range.push(1);
        }
        ports.push(last);
        starts_range.push(0);
    }
    let header = vec![1, ports.len() as u8];
    ports.resize(15, 0);
    starts_range.resize(15, 0);
    [header, shorts(&ports), starts_range, vec![invert]].concat()
}

fn ensure(holds: bool, violation: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation.to_owned()) }
}

pub(super) fn path(text: &str) -> Result<Fate, String> {
    let normal = normalize_path(text);
    let relative = normal.strip_prefix('/').ok_or("the path is not absolute")?;
    let is_clean = relative.split('/').all(|part| !matches!(part, "" | "." | ".."));
    ensure(relative.is_empty() || is_clean, "the path has an empty, . or .. component")?;
    ensure(normalize_path(&normal) == normal, "normalization is not idempotent")?;
    let detour = normalize_path(&format!("/../{text}/./child/.."));
    ensure(detour == normal, "equivalent paths normalize differently")?;
    Ok(Fate::Taken)
}

pub(super) fn frame(
    bytes: &[u8],
    reencode_frame: fn(&[u8]) -> std::io::Result<Vec<u8>>,
) -> Result<Fate, String> {
    let Ok(encoded) = reencode_frame(bytes) else { return Ok(Fate::Refused) };
    ensure(
        reencode_frame(&encoded).is_ok_and(|it| it == encoded),
        "the frame does not round-trip",
    )?;
    ensure(
        reencode_frame(&encoded[..encoded.len() - 1]).is_err(),
        "a truncated frame is accepted",
    )?;
    Ok(Fate::Taken)
}

pub(super) fn platform(text: &str) -> Result<Fate, String> {
    let Some(name) = architecture_of(text) else { return Ok(Fate::Refused) };
    ensure(architecture_of(&format!("linux/{name}")) == Some(name), "the name is not canonical")?;
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._".contains(&byte));
    ensure(is_plain && text.split('/').count() <= 3, "a malformed platform is accepted")?;
    ensure(architecture_of(&format!("windows/{text}")).is_none(), "another OS is accepted")?;
    Ok(Fate::Taken)
}

pub(super) fn mac_address(text: &str) -> Result<Fate, String> {
    let Ok(mac) = text.parse::<MacAddress>() else { return Ok(Fate::Refused) };
    ensure(mac.to_string() == text.to_lowercase().replace('-', ":"), "the address has changed")?;
    ensure(mac.octets()[0] & 1 == 0, "a multicast address is accepted")?;
    Ok(Fate::Taken)
}

pub(super) fn cron(text: &str) -> Result<Fate, String> {
    for zone in ["UTC", "Europe/Berlin"] {
        let schedule = Schedule::new(text.to_owned(), Some(zone.to_owned()));
        let vixie = Schedule { vixie: true, ..schedule.clone() };
        for now in CLOCK_CHANGES {
            let Some(next) = schedule.next(now) else { return Ok(Fate::Refused) };
            ensure(next > now, "the next run is not in the future")?;
            ensure(
                schedule.last(now).is_none_or(|last| last <= now),
                "the last run is in the future",
            )?;
            let agrees = vixie.next(now).is_none_or(|due| due == next);
            ensure(agrees, "the dialects differ, but the schedule is not marked as Vixie cron")?;
        }
    }
    Ok(Fate::Taken)
}

pub(super) fn xtables(bytes: &[u8]) -> Result<Fate, String> {
    let Some((index, info)) = bytes.split_first() else { return Ok(Fate::Refused) };
    let name = EXTENSIONS[usize::from(*index) % EXTENSIONS.len()];
    let complete = xtables_matches(name, info, 80);
    for length in 0..info.len() {
        let partial = xtables_matches(name, &info[..length], 80);
        ensure(partial.is_none() || partial == complete, "truncation changes the result")?;
    }
    Ok(if complete.is_some() { Fate::Taken } else { Fate::Refused })
}

pub(super) fn dnsmasq(text: &str) -> Result<Fate, String> {
    let parse = |config: &str| dnsmasq_servers(config, |_| "nameserver 192.0.2.53".to_owned());
    let servers = parse(text);
    for line in servers.lines() {
        let address = line.strip_prefix("nameserver ").unwrap_or_default();
        ensure(address.parse::<IpAddr>().is_ok(), "an output line is not a name server")?;
    }
    let commented = format!("#{}", text.replace('\n', "\n#"));
    ensure(parse(&commented).is_empty(), "a comment yields a name server")?;
    Ok(if servers.is_empty() { Fate::Refused } else { Fate::Taken })
}

#[cfg(test)]
mod tests;
