//! Applies a JSON patch, a merge patch or a strategic merge patch.

use std::fmt::Display;

use json_patch::{AddOperation, Patch, PatchOperation};
use serde_json::Value;

use super::{schema, strategic};
use crate::decode::value_count::{self, VALUES_MAX};
use crate::frameworks::json::{self, Bad, without_nulls};
use crate::frameworks::kubernetes::Resource;

/// Each copy may double the document.
const COPIES_MAX: usize = 4;
/// These two bound the depth of the result, which is traversed recursively.
const PATH_STEPS_MAX: usize = 24;
const MOVES_MAX: usize = 16;

/// `old` is an object of the resource, or its Scale. `None` for any other content type.
pub fn apply(
    resource: Resource,
    content_type: &str,
    old: &Value,
    body: &[u8],
) -> Option<Result<Value, Bad>> {
    let mut object = old.clone();
    let patched = match content_type.split(';').next()?.trim() {
        "application/json-patch+json" => operations(&mut object, body),
        "application/merge-patch+json" => json::object(body).map(|patch| {
            json_patch::merge(&mut object, &patch);
            // Unlike RFC 7386, Kubernetes also drops the nulls within lists.
            object = without_nulls(&object);
        }),
        "application/strategic-merge-patch+json" => json::object(body)
            .and_then(|patch| strategic::merge(schema::root(resource), &mut object, &patch)),
        _ => return None,
    };
    Some(patched.map(|()| object))
}

pub(super) fn malformed(cause: impl Display) -> Bad {
    Bad::Malformed(format!("invalid patch: {cause}"))
}

fn operations(object: &mut Value, body: &[u8]) -> Result<(), Bad> {
    let Patch(operations) = serde_json::from_slice::<Patch>(body).map_err(malformed)?;
    let is_copy = |operation: &PatchOperation| matches!(operation, PatchOperation::Copy(_));
    if operations.iter().filter(|operation| is_copy(operation)).count() > COPIES_MAX {
        return Err(malformed(format!("it may have at most {COPIES_MAX} copy operations")));
    }
    let moves = operations.iter().filter(|operation| matches!(operation, PatchOperation::Move(_)));
    if moves.count() > MOVES_MAX {
        return Err(malformed(format!("it may have at most {MOVES_MAX} move operations")));
    }
    if operations.iter().any(|operation| operation.path().count() > PATH_STEPS_MAX) {
        return Err(malformed(format!("a path may have at most {PATH_STEPS_MAX} steps")));
    }
    let count = operations.len();
    for (index, operation) in operations.into_iter().enumerate() {
        let checks_size = is_copy(&operation) || index + 1 == count;
        let operation = match operation {
            // Unlike RFC 6902, Kubernetes replaces a member that does not exist.
            PatchOperation::Replace(replace) if is_in_object(object, replace.path.as_str()) => {
                PatchOperation::Add(AddOperation { path: replace.path, value: replace.value })
            }
            other => other,
        };
        json_patch::patch(object, &[operation]).map_err(|error| {
            Bad::Invalid(format!("{}: patch operation {index} failed: {}", error.path, error.kind))
        })?;
        if checks_size && value_count::of_value(object) > VALUES_MAX {
            return Err(malformed("its result has too many values"));
        }
    }
    Ok(())
}

fn is_in_object(document: &Value, pointer: &str) -> bool {
    let parent = pointer.rsplit_once('/').and_then(|(parent, _)| document.pointer(parent));
    parent.is_some_and(Value::is_object)
}
