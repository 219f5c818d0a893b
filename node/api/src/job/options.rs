//! Fills in the fields of a job request from JSON, and describes them as JSON Schema.
//!
//! A field uses the same parser as its flag, so `"memory": "64m"` equals `--memory 64m`.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde_json::{Map, Value, json};

/// A group of fields, declared with `options!`.
pub(crate) trait Options {
    /// Sets a field. Returns `None` if there is no such field, and otherwise whether it got a value.
    fn set(&mut self, key: &str, value: &Value) -> Option<Result<bool, String>>;

    /// Adds the schema of each field.
    fn describe(properties: &mut Map<String, Value>);
}

/// Declares a struct whose fields are written `name: Type = parser`, and implements `Options`.
macro_rules! options {
    (
        $(#[$meta:meta])*
        pub struct $name:ident {
            $($(#[doc = $doc:literal])* $field:ident: $type:ty = $parser:expr,)*
        }
        $(flatten $group:ident: $group_type:ty;)*
    ) => {
        $(#[$meta])*
        pub struct $name {
            $($(#[doc = $doc])* pub $field: $type,)*
            $(pub $group: $group_type,)*
        }

        impl $crate::job::options::Options for $name {
            fn set(&mut self, key: &str, value: &serde_json::Value) -> Option<Result<bool, String>> {
                $(if key == stringify!($field) {
                    let field = &mut self.$field;
                    return Some(<$type as $crate::job::options::Field>::read(field, value, $parser));
                })*
                $(if let Some(set) = $crate::job::options::Options::set(&mut self.$group, key, value) {
                    return Some(set);
                })*
                None
            }

            fn describe(properties: &mut serde_json::Map<String, serde_json::Value>) {
                $(
                    let mut schema = <$type as $crate::job::options::Field>::schema();
                    schema["description"] = concat!($($doc),*).trim().into();
                    properties.insert(stringify!($field).to_owned(), schema);
                )*
                $(<$group_type as $crate::job::options::Options>::describe(properties);)*
            }
        }
    };
}
pub(crate) use options;

/// A switch, a single value or a list.
pub(crate) trait Field {
    type Item;

    /// Returns whether `value` set anything. `null`, `false` and an empty list do not.
    fn read<E: Display>(
        &mut self,
        value: &Value,
        parse: impl Fn(&str) -> Result<Self::Item, E>,
    ) -> Result<bool, String>;

    fn schema() -> Value;
}

impl Field for bool {
    type Item = bool;

    fn read<E: Display>(
        &mut self,
        value: &Value,
        _: impl Fn(&str) -> Result<bool, E>,
    ) -> Result<bool, String> {
        if !value.is_null() {
            *self |= value.as_bool().ok_or("expected true or false")?;
        }
        Ok(*self)
    }

    fn schema() -> Value {
        json!({ "type": "boolean" })
    }
}

impl<T> Field for Option<T> {
    type Item = T;

    fn read<E: Display>(
        &mut self,
        value: &Value,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<bool, String> {
        for item in items(value, parse)? {
            if self.replace(item).is_some() {
                return Err("expected one value, found several".to_owned());
            }
        }
        Ok(self.is_some())
    }

    fn schema() -> Value {
        json!({ "type": ["string", "number", "boolean", "null"] })
    }
}

impl<T> Field for Vec<T> {
    type Item = T;

    fn read<E: Display>(
        &mut self,
        value: &Value,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<bool, String> {
        self.extend(items(value, parse)?);
        Ok(!self.is_empty())
    }

    fn schema() -> Value {
        let scalar = <Option<T> as Field>::schema();
        let list = json!({ "type": "array", "items": { "type": ["string", "number", "boolean"] } });
        json!({ "anyOf": [list, { "type": "object", "additionalProperties": scalar }, scalar] })
    }
}

/// Parses a scalar, each item of a list, or each entry of a table as `NAME=VALUE`.
fn items<T, E: Display>(
    value: &Value,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, String> {
    let one = |prefix: &str, value: &Value| -> Result<T, String> {
        let text = match value {
            Value::String(text) => format!("{prefix}{text}"),
            Value::Number(_) | Value::Bool(_) => format!("{prefix}{value}"),
            _ => return Err("expected a string or a number".to_owned()),
        };
        // The text comes first: `VERSION = 2.0` in `env` must stay "2.0".
        parse(&text).or_else(|error| {
            let retried = crate::decode::whole_number(value)
                .and_then(|it| parse(&format!("{prefix}{it}")).ok());
            retried.ok_or_else(|| format!("invalid value '{text}': {error}"))
        })
    };
    match value {
        Value::Null | Value::Bool(false) => Ok(Vec::new()),
        Value::Bool(true) => Err("expected a value, found true".to_owned()),
        Value::Array(all) => all.iter().map(|item| one("", item)).collect(),
        Value::Object(all) => all
            .iter()
            .filter(|(_, item)| !item.is_null())
            .map(|(name, item)| one(&format!("{name}="), item))
            .collect(),
        scalar => one("", scalar).map(|item| vec![item]),
    }
}

/// An enum that users select by name.
pub trait Choice: Copy + Send + Sync + 'static {
    /// The name and help text of each value.
    const VALUES: &'static [(&'static str, &'static str, Self)];
}

pub fn choice<T: Choice>(text: &str) -> Result<T, String> {
    T::VALUES.iter().find(|it| it.0 == text).map(|it| it.2).ok_or_else(|| {
        let names: Vec<_> = T::VALUES.iter().map(|it| it.0).collect();
        format!("possible values: {}", names.join(", "))
    })
}

pub(crate) fn parsed<T: FromStr>(text: &str) -> Result<T, T::Err> {
    text.parse()
}

pub(crate) fn one_of(names: &'static [&'static str]) -> impl Fn(&str) -> Result<String, String> {
    move |text: &str| {
        if names.contains(&text) {
            Ok(text.to_owned())
        } else {
            Err(format!("possible values: {}", names.join(", ")))
        }
    }
}

pub(crate) fn within<T: FromStr + PartialOrd + Display>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> {
    move |text: &str| {
        let number = text.parse::<T>().ok().filter(|it| range.contains(it));
        number
            .ok_or_else(|| format!("expected an integer from {} to {}", range.start(), range.end()))
    }
}
