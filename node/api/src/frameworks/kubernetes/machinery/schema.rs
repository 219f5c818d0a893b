//! Gives an object the form that it has after a round trip through Kubernetes' Go types.
//!
//! Invariant: an error names a field and never its value, which may be a secret.

use data_encoding::{BASE64, BASE64_MIME_PERMISSIVE};
use serde_json::{Map, Value};

use super::quantity;
use super::types::{Field, Form, Type};
use crate::frameworks::json::{Bad, entries};
use crate::frameworks::kubernetes::Resource;

/// Returns the object without `status`, nulls and omitted zero values, and the paths of the unknown
/// fields that were dropped.
pub fn normalize(resource: Resource, object: &Value) -> Result<(Value, Vec<String>), Bad> {
    let mut normalizer = Normalizer::default();
    let normalized = normalizer.object(resource, object)?;
    Ok((normalized, normalizer.unknown))
}

/// Like [`normalize`], with the nulls that Go writes. They have field managers too.
pub(super) fn with_nulls(resource: Resource, object: &Value) -> Value {
    let mut normalizer = Normalizer { keeps_nulls: true, ..Normalizer::default() };
    normalizer.object(resource, object).unwrap_or_else(|_malformed| object.clone())
}

pub(super) fn root(resource: Resource) -> Field {
    Field::root(resource.names().kind).unwrap_or_default()
}

#[derive(Default)]
struct Normalizer {
    keeps_nulls: bool,
    /// Of the current value, with a leading dot.
    path: String,
    unknown: Vec<String>,
}

impl Normalizer {
    fn object(&mut self, resource: Resource, object: &Value) -> Result<Value, Bad> {
        if !object.is_object() {
            return Err(Bad::Malformed("the body must be an object".to_owned()));
        }
        if !root(resource).is_struct() {
            return Err(Bad::Invalid(format!("{} objects are read-only", resource.names().kind)));
        }
        self.message(root(resource), object)
    }

    /// `step` has the pieces of the path from the parent. An empty list or map becomes null.
    fn value(&mut self, step: &[&str], field: Field, value: &Value) -> Result<Value, Bad> {
        let parent = self.path.len();
        self.path.extend(step.iter().copied());
        let normalized = match (field.form, value) {
            (Form::Pointer | Form::List | Form::Map, Value::Null) => Value::Null,
            (Form::List, Value::Array(items)) => {
                let mut all = Vec::with_capacity(items.len());
                for (index, item) in items.iter().enumerate() {
                    all.push(self.value(
                        &["[", index.to_string().as_str(), "]"],
                        field.item(),
                        item,
                    )?);
                }
                if all.is_empty() { Value::Null } else { Value::Array(all) }
            }
            (Form::Map, Value::Object(members)) => {
                let mut all = Map::new();
                for (key, member) in members {
                    all.insert(
                        key.clone(),
                        self.value(&[".", key.as_str()], field.item(), member)?,
                    );
                }
                if all.is_empty() { Value::Null } else { Value::Object(all) }
            }
            (Form::List, _) => return Err(self.expected("a list")),
            (Form::Map, _) => return Err(self.expected("an object")),
            (_, Value::Null | Value::Object(_)) if field.is_struct() => {
                self.message(field, value)?
            }
            _ => scalar(field.element, value)
                .ok_or_else(|| self.expected(describe(field.element)))?,
        };
        self.path.truncate(parent);
        Ok(normalized)
    }

    fn message(&mut self, field: Field, value: &Value) -> Result<Value, Bad> {
        let (children, is_root) = (field.children(), self.path.is_empty());
        let is_status = |name: &str| is_root && name == "status";
        for (name, _) in entries(value) {
            if !is_status(name) && children.iter().all(|child| child.name != name.as_str()) {
                self.unknown.push(format!("{}.{name}", self.path).split_off(1));
            }
        }
        let mut members = Map::new();
        for child in children.into_iter().filter(|child| !is_status(child.name)) {
            let member = self.value(&[".", child.name], child, &value[child.name])?;
            if (self.keeps_nulls || !member.is_null()) && !child.omits(&member) {
                members.insert(child.name.to_owned(), member);
            }
        }
        Ok(Value::Object(members))
    }

    fn expected(&self, what: &str) -> Bad {
        Bad::Malformed(format!("{}: expected {what}", self.path.trim_start_matches('.')))
    }
}

/// Null becomes the type's zero value. `None` if the value has another type.
pub(super) fn scalar(element: Type, value: &Value) -> Option<Value> {
    Some(match (element, value) {
        (Type::String | Type::Bytes, Value::Null) => "".into(),
        (Type::Bool, Value::Null) => false.into(),
        (Type::Int32 | Type::Int64 | Type::IntOrString, Value::Null) => 0.into(),
        (Type::Quantity, Value::Null) => "0".into(),
        (Type::String | Type::IntOrString, Value::String(_))
        | (Type::Bool, Value::Bool(_))
        | (Type::Time, Value::Null)
        | (Type::Json, _) => value.clone(),
        (Type::Int32 | Type::IntOrString, _) => i32::try_from(value.as_i64()?).ok()?.into(),
        (Type::Int64, _) => value.as_i64()?.into(),
        (Type::Bytes, Value::String(text)) => {
            BASE64.encode(&BASE64_MIME_PERMISSIVE.decode(text.as_bytes()).ok()?).into()
        }
        (Type::Quantity, Value::String(text)) => quantity::canonical(text)?.into(),
        (Type::Quantity, Value::Number(number)) => quantity::canonical(&number.to_string())?.into(),
        (Type::Time, Value::String(text)) if text.parse::<jiff::Timestamp>().is_ok() => {
            value.clone()
        }
        _ => return None,
    })
}

fn describe(element: Type) -> &'static str {
    match element {
        Type::String => "a string; put numbers and booleans in quotes",
        Type::Bool => "true or false",
        Type::Int32 => "a 32-bit integer",
        Type::Int64 => "an integer",
        Type::Bytes => "base64 text",
        Type::Quantity => "a quantity such as 250m or 1Gi",
        Type::IntOrString => "an integer or a string",
        Type::Time => "an RFC 3339 time",
        Type::Json | Type::Message => "an object",
    }
}
