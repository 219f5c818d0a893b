//! The JSON form of the Mesos v1 scheduler and executor APIs.

pub mod calls;
pub mod events;
pub mod resources;
mod tasks;

use super::json::{Bad, Field};

/// The Mesos release whose API this follows. Clients parse it as three integers.
pub const VERSION: &str = "1.11.0";

const ID_BYTES_MAX: usize = 255;

/// Applies Mesos's rule for the ids of frameworks, tasks and executors.
fn check_id(at: &Field<'_>, id: &str) -> Result<(), Bad> {
    let is_valid = (1..=ID_BYTES_MAX).contains(&id.len())
        && ![".", ".."].contains(&id)
        && !id.contains(|it: char| it.is_control() || it == '/' || it == '\\');
    is_valid.then_some(()).ok_or_else(|| {
        at.invalid(format!(
            "an id has 1 to {ID_BYTES_MAX} bytes, no slashes and no control characters"
        ))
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
