//! Translates the Mesos v1 scheduler and executor APIs.

pub mod calls;
mod container;
pub mod events;
pub mod proto;
pub mod resources;
mod tasks;

use super::json::{Bad, invalid};

/// The Mesos release whose API this follows. Clients parse it as three integers.
pub const VERSION: &str = "1.11.0";

const ID_BYTES_MAX: usize = 255;
/// The label of a task's job that holds [`details`].
pub(super) const DETAILS_LABEL: &str = "mesos.details";

/// The `labels`, `discovery` and `container` of a task, as `/state` shows them.
pub fn details(spec: &gossip_core::spec::JobSpec) -> serde_json::Map<String, serde_json::Value> {
    spec.labels
        .get(DETAILS_LABEL)
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Fails if one of these fields is set.
fn refuse(fields: &[(&str, bool)]) -> Result<(), Bad> {
    match fields.iter().find(|(_, is_set)| *is_set) {
        Some((name, _)) => Err(invalid(name, "this field is not supported; remove it")),
        None => Ok(()),
    }
}

fn require<T>(name: &str, field: Option<T>) -> Result<T, Bad> {
    field.ok_or_else(|| Bad::Malformed(format!("{name}: this field is required")))
}

fn port(field: &str, number: Option<impl TryInto<u16>>) -> Result<u16, Bad> {
    require(field, number)?.try_into().ok().ok_or_else(|| invalid(field, "a port is at most 65535"))
}

/// Applies Mesos's rule for the ids of frameworks, tasks and executors.
fn check_id(field: &str, id: &str) -> Result<(), Bad> {
    let is_valid = (1..=ID_BYTES_MAX).contains(&id.len())
        && ![".", ".."].contains(&id)
        && !id.contains(|it: char| it.is_control() || it == '/' || it == '\\');
    is_valid.then_some(()).ok_or_else(|| {
        invalid(
            field,
            format!("an id has 1 to {ID_BYTES_MAX} bytes, no slashes and no control characters"),
        )
    })
}

pub fn check_role(role: &str) -> Result<(), Bad> {
    let is_part = |it: &str| !["", ".", "..", "*"].contains(&it) && !it.starts_with('-');
    let is_name = role.len() <= ID_BYTES_MAX
        && role.split('/').all(is_part)
        && !role.contains(|it: char| it.is_control() || it.is_whitespace());
    (role == "*" || is_name).then_some(()).ok_or_else(|| {
        let shown: String = role.chars().take(80).collect();
        Bad::Invalid(format!("{shown:?} is not a valid role; use a name such as batch or team/web"))
    })
}
