//! Storage classes and PersistentVolumes, and what they make of a claim.
//!
//! The result is kept in the claim's notes, so a later change of a class affects no data.

use gossip_core::container::{Share, ShareKind};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::machinery::quantity;
use super::notes::{Author, Notes};
use super::selector::selects;
use super::{default_class, entries, items, meta};
use crate::frameworks::json::{Bad, Field};
use crate::volumes::replication::{ReplicationRequest, SIZE_MIN, STORAGE_CLASS};

/// The storage class of plain volumes.
pub const LOCAL_CLASS: &str = "local";

pub const DEFAULT_CLASS_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";

/// An NFS export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    pub share: Share,
    pub read_only: bool,
}

impl Export {
    pub(super) fn parse(nfs: &Field<'_>, options: String) -> Result<Self, Bad> {
        nfs.allow(&["server", "path", "readOnly"])?;
        let (server, path) =
            (nfs.text("server")?.unwrap_or_default(), nfs.text("path")?.unwrap_or_default());
        let device = if server.parse::<std::net::Ipv6Addr>().is_ok() {
            format!("[{server}]:{path}")
        } else {
            format!("{server}:{path}")
        };
        let share = Share { kind: ShareKind::Nfs, device, options };
        share.server().map_err(|_docker_terms| {
            nfs.invalid("it needs a server, an absolute path and options of NFS")
        })?;
        Ok(Self { share, read_only: nfs.value["readOnly"] == true })
    }

    pub fn of_volume(volume: &Value) -> Result<Self, Bad> {
        let spec = Field::root(volume).require("spec")?;
        if !spec.get("nfs")?.is_set() {
            return Err(spec.invalid(
                "only nfs is supported; a claim on the nodes' disks needs no PersistentVolume",
            ));
        }
        Self::parse(&spec.get("nfs")?, spec.texts("mountOptions")?.join(","))
    }
}

fn bytes(amount: &Value) -> Option<u64> {
    amount.as_str().and_then(quantity::parse).or(amount.as_f64()).map(|bytes| bytes as u64)
}

fn requested_bytes(claim: &Value) -> Option<u64> {
    bytes(&claim["spec"]["resources"]["requests"]["storage"])
}

fn class_name(object: &Value) -> &str {
    object["spec"]["storageClassName"].as_str().unwrap_or_default()
}

fn check_mode(spec: &Field<'_>) -> Result<(), Bad> {
    match spec.text("volumeMode")? {
        None | Some("Filesystem") => Ok(()),
        Some(_) => Err(spec.get("volumeMode")?.invalid("only Filesystem is supported")),
    }
}

fn copies_of(class: &Value) -> Option<u8> {
    class["parameters"]["copies"].as_str()?.parse().ok().filter(|copies| (1..=3).contains(copies))
}

/// Returns warnings.
pub(super) fn check_class(class: &Value) -> Result<Vec<String>, Bad> {
    if !class["parameters"]["copies"].is_null() && copies_of(class).is_none() {
        return Err(Bad::Invalid("parameters.copies: use \"1\", \"2\" or \"3\"".to_owned()));
    }
    let parameters = entries(&class["parameters"])
        .filter(|(name, _)| *name != "copies")
        .map(|(name, _)| format!("parameters.{name}"));
    let options = (!class["mountOptions"].is_null()).then(|| "mountOptions".to_owned());
    let mut warnings = Vec::from_iter(
        parameters.chain(options).map(|path| format!("{path}: this field has no effect")),
    );
    if class["provisioner"] != "starling"
        && copies_of(class).is_none()
        && meta(class, "name") != STORAGE_CLASS
    {
        warnings.push("provisioner: it has no effect; a claim is on one node unless parameters.copies is \"2\" or \"3\"".to_owned());
    }
    Ok(warnings)
}

/// Returns warnings.
pub(super) fn check_volume(volume: &Value) -> Result<Vec<String>, Bad> {
    let spec = Field::root(volume).require("spec")?;
    Export::of_volume(volume)?;
    spec.allow(&[
        "accessModes",
        "capacity",
        "claimRef",
        "mountOptions",
        "nfs",
        "persistentVolumeReclaimPolicy",
        "storageClassName",
        "volumeMode",
    ])?;
    spec.require("accessModes")?;
    spec.require("capacity")?.require("storage")?;
    check_mode(&spec)?;
    let policy = spec.get("persistentVolumeReclaimPolicy")?;
    Ok(Vec::from_iter(
        (policy.value != "Retain")
            .then(|| policy.invalid("the files on a share are always retained").to_string()),
    ))
}

pub(super) fn check_claim(claim: &Value) -> Result<(), Bad> {
    let spec = Field::root(claim).require("spec")?;
    spec.allow(&[
        "accessModes",
        "resources",
        "selector",
        "storageClassName",
        "volumeMode",
        "volumeName",
    ])?;
    check_mode(&spec)
}

fn wants_volume(claim: &Value) -> bool {
    claim["spec"]["volumeName"].as_str().is_some_and(|name| !name.is_empty())
        || entries(&claim["spec"]["selector"]).next().is_some()
}

/// Whether a stored claim can only use a PersistentVolume, and has none yet.
pub fn awaits_volume(claim: &Value) -> bool {
    let notes = Notes::of(claim);
    notes.is_static && notes.share.is_none()
}

/// Whether a new claim names or selects a PersistentVolume, or has the class of one.
pub fn is_static(claim: &Value, volumes: &[&Value]) -> bool {
    let class = class_name(claim);
    wants_volume(claim)
        || (!["", LOCAL_CLASS, STORAGE_CLASS].contains(&class)
            && volumes.iter().any(|volume| class_name(volume) == class))
}

/// Whether a claim names no class, a built-in one, or one of these.
pub fn has_known_class(claim: &Value, classes: &[&Value]) -> bool {
    let name = class_name(claim);
    ["", LOCAL_CLASS, STORAGE_CLASS].contains(&name)
        || classes.iter().any(|class| meta(class, "name") == name)
}

/// Why a claim that awaits its class is pending.
pub(super) fn missing_class(claim: &Value) -> String {
    format!(
        "storageclass {:?} not found; create it or a PersistentVolume of it, or use {LOCAL_CLASS:?} or {STORAGE_CLASS:?}",
        class_name(claim)
    )
}

/// Whether a stored claim is bound to this PersistentVolume.
pub fn is_bound(claim: &Value, volume: &Value) -> bool {
    claim["spec"]["volumeName"] == meta(volume, "name") && Notes::of(claim).share.is_some()
}

pub(super) fn phase<'a>(
    volume: &Value,
    mut claims: impl Iterator<Item = &'a Value>,
) -> &'static str {
    if claims.any(|claim| is_bound(claim, volume)) {
        "Bound"
    } else if volume["spec"]["claimRef"]["uid"].is_string() {
        "Released"
    } else {
        "Available"
    }
}

/// The volume that is reserved for a claim, or else the smallest that fits. A token of one namespace
/// gets only a reserved one.
pub fn find_volume<'a>(claim: &Value, volumes: &[&'a Value], author: Author) -> Option<&'a Value> {
    let (wanted, name) = (&claim["spec"], claim["spec"]["volumeName"].as_str());
    let size = |volume: &Value| bytes(&volume["spec"]["capacity"]["storage"]);
    let fits = |volume: &&Value| {
        let (offered, reserved) = (&volume["spec"], &volume["spec"]["claimRef"]);
        let is_free_match = author != Author::Confined
            && (name.is_some()
                || (class_name(volume) == class_name(claim)
                    && selects(&wanted["selector"], volume)));
        name.is_none_or(|name| name == meta(volume, "name"))
            && size(volume) >= requested_bytes(claim)
            && items(&wanted["accessModes"])
                .all(|mode| items(&offered["accessModes"]).any(|own| own == mode))
            && if reserved.is_null() {
                is_free_match
            } else {
                ["namespace", "name"].iter().all(|field| reserved[field] == meta(claim, field))
            }
    };
    volumes
        .iter()
        .copied()
        .filter(fits)
        .min_by_key(|volume| (volume["spec"]["claimRef"].is_null(), size(volume)))
}

/// Fills in what a claim omits: the default class if it is new, and otherwise what it was given before.
pub fn complete_claim(claim: &mut Value, old: Option<&Value>, classes: &[&Value]) {
    let default = default_class(classes, DEFAULT_CLASS_ANNOTATION).filter(|_| !wants_volume(claim));
    let Some(spec) = claim.get_mut("spec").and_then(Value::as_object_mut) else { return };
    for (field, default) in [("storageClassName", default), ("volumeName", None)] {
        if let Some(value) = old.map_or(default, |old| old["spec"][field].as_str())
            && spec.get(field).is_none_or(Value::is_null)
        {
            spec.insert(field.to_owned(), value.into());
        }
    }
}

/// Notes what the class of a new claim asks for.
pub fn apply_class(claim: &Value, classes: &[&Value], notes: &mut Notes) {
    if let Some(class) = classes.iter().find(|class| meta(class, "name") == class_name(claim)) {
        notes.copies = copies_of(class);
        notes.keeps_volume |= class["reclaimPolicy"] == "Retain";
    }
}

/// Whether a claim would be replicated if it were new.
pub fn would_replicate(claim: &Value, classes: &[&Value]) -> bool {
    let (mut claim, mut notes) = (claim.clone(), Notes::default());
    complete_claim(&mut claim, None, classes);
    apply_class(&claim, classes, &mut notes);
    !wants_volume(&claim) && matches!(replication(&claim, &notes), Ok(Some(_)))
}

/// What a claim asks for, if it is replicated.
pub fn replication(claim: &Value, notes: &Notes) -> Result<Option<ReplicationRequest>, Bad> {
    let copies = notes.copies.or((class_name(claim) == STORAGE_CLASS).then_some(2));
    if copies < Some(2) || notes.is_static {
        return Ok(None);
    }
    let size = requested_bytes(claim).map(|bytes| bytes.max(SIZE_MIN));
    let request = ReplicationRequest { copies, size, ..Default::default() };
    request.over(None).map(|_| Some(request)).map_err(|bad| {
        Bad::Invalid(format!("spec.resources.requests.storage: {}", bad.why.join("; ")))
    })
}

/// Refuses a change that would need other storage.
pub fn check_change(
    old: &Value,
    new: &Value,
    classes: &[&Value],
    notes: &Notes,
) -> Result<(), Bad> {
    let differs = |field| old["spec"][field] != new["spec"][field];
    let before = replication(old, notes).ok().flatten();
    let has_effect = |claim| {
        let mut own = Notes::default();
        apply_class(claim, classes, &mut own);
        own.copies > Some(1) || own.keeps_volume
    };
    if differs("volumeName")
        || differs("selector")
        || (differs("storageClassName") && (before.is_some() || has_effect(new)))
    {
        return Err(Bad::Invalid("spec: the class and the volume of this claim are immutable; copy its files into a new claim".to_owned()));
    }
    if before.zip(replication(new, notes)?).is_some_and(|(before, now)| now.size < before.size) {
        return Err(Bad::Invalid(
            "spec.resources: a replicated claim cannot shrink; copy its files into a smaller claim"
                .to_owned(),
        ));
    }
    Ok(())
}

pub fn claim_warnings(claim: &Value, notes: &Notes) -> Result<Vec<String>, Bad> {
    let has_mode = |suffix| {
        items(&claim["spec"]["accessModes"])
            .filter_map(Value::as_str)
            .any(|mode| mode.ends_with(suffix))
    };
    let is_local = !notes.is_static;
    let all = [
        (
            is_local && has_mode("Many"),
            "spec.accessModes: a volume is on one node, so all pods that use it run there",
        ),
        (
            is_local && replication(claim, notes)?.is_none(),
            "spec.resources: the claim is a volume on one node's disk; its size is not enforced",
        ),
        (
            !is_local && notes.share.is_none() && !notes.awaits_class,
            "spec: the claim waits for a free PersistentVolume of its size and access modes; for a token of one namespace, its claimRef must name the claim",
        ),
    ];
    let class = notes.awaits_class.then(|| {
        format!("spec.storageClassName: the claim stays Pending: {}", missing_class(claim))
    });
    Ok(all
        .into_iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, text)| text.to_owned())
        .chain(class)
        .collect())
}
