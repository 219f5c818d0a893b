//! Converts between Mesos's `Resource` messages and resource sets.

use gossip_core::resource_set::{PersistentVolume, Quantity, Reservation, ResourceSet};
use serde_json::{Value, json};

use super::{check_id, check_role};
use crate::frameworks::json::{Bad, Field, without_nulls};

pub const MIB: u64 = 1 << 20;
/// A reservation's principal and labels, and a volume's path, are stored on its node's card.
const DETAILS_BYTES_MAX: usize = 1024;

pub(super) fn decode(all: Vec<Field<'_>>, namespace: &str) -> Result<ResourceSet, Bad> {
    all.iter().map(|it| Ok((reservation(it, namespace)?, quantity(it)?))).collect()
}

fn quantity(it: &Field<'_>) -> Result<Quantity, Bad> {
    let (name, kind) = (it.require("name")?.as_text()?, it.require("type")?);
    if !["SCALAR", "RANGES", "SET", "TEXT"].contains(&kind.as_text()?) {
        return Err(kind.malformed("unknown resource type"));
    }
    it.refuse(&["provider_id"])?;
    if let Some(name) = ["revocable", "shared"].into_iter().find(|name| !it.value[name].is_null()) {
        return Err(it.invalid(format!("{name} resources are not supported")));
    }
    let scalar = |per_unit| Ok::<_, Bad>(it.get("scalar")?.amount("value", per_unit)?.unwrap_or(0));
    let mut quantity = Quantity::default();
    match (name, kind.as_text()?) {
        ("cpus", "SCALAR") => quantity.resources.cpu_milli = scalar(1000)?,
        ("mem", "SCALAR") => quantity.resources.memory_bytes = scalar(MIB)?,
        ("disk", "SCALAR") => quantity.disk_bytes = scalar(MIB)?,
        ("gpus", "SCALAR") => {
            quantity.resources.gpus = it.get("scalar")?.integer("value")?.unwrap_or(0)
        }
        ("ports", "RANGES") => {
            let range = |range: &Field<'_>| {
                let bounds = range.integer("begin")?.zip(range.integer("end")?);
                bounds
                    .filter(|(begin, end)| begin <= end)
                    .ok_or_else(|| range.invalid("invalid range"))
            };
            let ranges: Result<Vec<_>, _> =
                it.get("ranges")?.list("range")?.iter().map(range).collect();
            quantity.ports = ranges?.into();
        }
        (_, "SCALAR") if scalar(1000)? == 0 => {}
        _ => return Err(it.invalid(format!("no node offers {name:?} of this type"))),
    }
    Ok(quantity)
}

/// There are no static reservations, so a role alone does not make a resource reserved.
fn reservation(it: &Field<'_>, namespace: &str) -> Result<Option<Reservation>, Bad> {
    let disk = it.get("disk")?;
    disk.refuse(&["source"])?;
    let (role, details) = match it.list("reservations")?.as_slice() {
        [] if it.get("reservation")?.is_set() => (it.text("role")?, it.get("reservation")?),
        [] if disk.is_empty() => return Ok(None),
        [] => return Err(disk.invalid("a persistent volume needs reserved disk space")),
        [only] => (only.text("role")?, only.clone()),
        _ => return Err(it.invalid("refined reservations are not supported")),
    };
    let role =
        role.filter(|role| *role != "*").ok_or_else(|| it.invalid("a reservation needs a role"))?;
    check_role(role)?;
    let labels = Some(details.get("labels")?).filter(|it| !it.is_empty()).map(|it| it.value);
    let details =
        without_nulls(&json!({ "principal": details.text("principal")?, "labels": labels }));
    let details = details.to_string();
    let volume = match disk.is_empty() {
        true => None,
        false => {
            let id = disk.require("persistence")?.require("id")?.as_text()?;
            check_id(&disk, id)?;
            let path = disk.require("volume")?.require("container_path")?.as_text()?;
            Some(PersistentVolume { id: id.to_owned(), container_path: path.to_owned() })
        }
    };
    if details.len() + volume.as_ref().map_or(0, |it| it.container_path.len()) > DETAILS_BYTES_MAX {
        return Err(it.invalid(format!("labels and paths have at most {DETAILS_BYTES_MAX} bytes")));
    }
    Ok(Some(Reservation {
        namespace: namespace.to_owned(),
        role: role.to_owned(),
        details,
        volume,
    }))
}

/// Rounds down to Mesos's three decimals, so that a task may use all of it.
pub fn in_units(amount: u64, per_unit: u64) -> f64 {
    (u128::from(amount) * 1000 / u128::from(per_unit)) as f64 / 1000.0
}

/// `is_refined` selects the format of frameworks that have RESERVATION_REFINEMENT.
pub(super) fn encode(set: &ResourceSet, role: &str, is_refined: bool) -> Vec<Value> {
    let mut all = Vec::new();
    for (reservation, Quantity { resources, disk_bytes, ports }) in set.parts() {
        let scalars = [
            ("cpus", in_units(resources.cpu_milli, 1000)),
            ("mem", in_units(resources.memory_bytes, MIB)),
            ("disk", in_units(*disk_bytes, MIB)),
            ("gpus", in_units(resources.gpus, 1)),
        ];
        let scalars = scalars.into_iter().filter(|(_, value)| *value > 0.0);
        let scalars = scalars.map(
            |(name, value)| json!({ "name": name, "type": "SCALAR", "scalar": { "value": value } }),
        );
        let range: Vec<_> =
            ports.ranges().iter().map(|it| json!({ "begin": it.0, "end": it.1 })).collect();
        let ports = (!range.is_empty())
            .then(|| json!({ "name": "ports", "type": "RANGES", "ranges": { "range": range } }));
        for mut resource in scalars.chain(ports) {
            resource["allocation_info"] = json!({ "role": role });
            if !is_refined {
                resource["role"] = reservation.map_or("*", |it| &it.role).into();
            }
            reservation.into_iter().for_each(|it| describe(&mut resource, it, is_refined));
            all.push(resource);
        }
    }
    all
}

fn describe(resource: &mut Value, it: &Reservation, is_refined: bool) {
    let mut details: Value =
        serde_json::from_str::<serde_json::Map<_, _>>(&it.details).unwrap_or_default().into();
    if is_refined {
        (details["type"], details["role"]) = ("DYNAMIC".into(), it.role.clone().into());
        resource["reservations"] = json!([details]);
    } else {
        resource["reservation"] = details;
    }
    if let Some(PersistentVolume { id, container_path }) = &it.volume {
        let volume = json!({ "container_path": container_path, "mode": "RW" });
        resource["disk"] = json!({ "persistence": { "id": id }, "volume": volume });
    }
}

/// The name of the Starling volume that holds a persistent volume on a node.
pub fn volume_name(
    node: &gossip_core::id::NodeId,
    role: &str,
    volume: &PersistentVolume,
) -> String {
    format!("mesos-{}", crate::frameworks::job_name(&format!("{node}/{role}"), &volume.id))
}
