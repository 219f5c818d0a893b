//! Decodes request bodies without dropping a field silently.
//!
//! Stored specs mix `-` and `_` in their names and ignore unknown fields, and their bytes are
//! hashed, so their types cannot change. This adapter accepts both spellings, treats `null` as
//! unset and `2.0` as 2, and reports each field that the target type does not have.

pub mod value_count;

use std::cell::RefCell;

use gossip_core::spec::JobSpec;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, VariantAccess,
    Visitor,
};
use serde_json::{Error, Value};

use crate::types::Complaint;

/// The most unknown fields that are reported for one request.
const REPORTED_MAX: usize = 100;

/// Decodes `value`, and returns a warning for each unknown field.
pub fn lenient<T: DeserializeOwned>(value: Value) -> Result<(T, Vec<String>), String> {
    let warnings = RefCell::new(Vec::new());
    let root = Node { value, path: String::new(), warnings: &warnings };
    let decoded = serde_path_to_error::deserialize(root).map_err(|error| error.to_string())?;
    Ok((decoded, warnings.into_inner()))
}

/// Decodes `value`, and refuses unknown fields.
pub fn strict<T: DeserializeOwned>(value: Value) -> Result<T, Complaint> {
    let warnings = RefCell::new(Vec::new());
    let root = Node { value, path: String::new(), warnings: &warnings };
    let decoded: Result<T, _> = serde_path_to_error::deserialize(root);
    let mut why = warnings.into_inner();
    match decoded {
        Ok(decoded) if why.is_empty() => return Ok(decoded),
        Ok(_) => {}
        Err(error) => why.push(error.to_string()),
    }
    let complaint = Complaint::new("bad_request", "the request body is invalid");
    Err(Complaint { why, ..complaint.hint("GET /v1/openapi.json describes it") })
}

/// Warnings for the fields that a spec keeps for newer versions, and that have no effect here.
pub fn unknown_in_spec(spec: &JobSpec) -> Vec<String> {
    let mut paths: Vec<_> = spec.unknown.keys().cloned().collect();
    for (g, group) in spec.groups.iter().enumerate() {
        paths.extend(group.unknown.keys().map(|key| format!("groups[{g}].{key}")));
        for (t, task) in group.tasks.iter().enumerate() {
            paths.extend(task.unknown.keys().map(|key| format!("groups[{g}].tasks[{t}].{key}")));
        }
    }
    paths.iter().take(REPORTED_MAX).map(|path| format!("spec.{path}: unknown field")).collect()
}

/// The integer that a float such as `2.0` represents exactly.
pub(crate) fn whole_number(value: &Value) -> Option<i64> {
    const EXACT_MAX: f64 = (1_u64 << 53) as f64;
    let float = value.as_f64().filter(|_| value.is_f64())?;
    (float.fract() == 0.0 && float.abs() <= EXACT_MAX).then_some(float as i64)
}

fn respell(key: &str, names: &[&'static str]) -> Option<&'static str> {
    let (snake, kebab) = (key.replace('-', "_"), key.replace('_', "-"));
    names.iter().copied().find(|name| *name == snake || *name == kebab)
}

/// A value and its position in the request.
struct Node<'a> {
    value: Value,
    path: String,
    warnings: &'a RefCell<Vec<String>>,
}

impl Node<'_> {
    fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    fn entry(&self, key: &str, value: Value) -> (Value, Self) {
        (Value::from(key), Self { value, path: self.path_of(key), warnings: self.warnings })
    }

    /// Whether this is a job, group or task spec. Serde reads those as maps and names no fields.
    fn is_open_struct(&self) -> bool {
        let last = self.path.rsplit('.').next().unwrap_or_default();
        let is_item = ["specs[", "groups[", "tasks["].iter().any(|it| last.starts_with(*it));
        self.path == "spec" || (self.path.starts_with("spec") && is_item)
    }

    fn warn(&self, key: &str, fields: &[&'static str]) {
        let mut warnings = self.warnings.borrow_mut();
        if warnings.len() < REPORTED_MAX {
            let nearest = crate::text::nearest(key, fields.iter().copied());
            let hint = nearest.map(|it| format!("; did you mean {it}?")).unwrap_or_default();
            warnings.push(format!("{}: unknown field{hint}", self.path_of(key)));
        }
    }
}

impl IntoDeserializer<'_, Error> for Node<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

fn visit_entries<'de, V: Visitor<'de>>(
    entries: Vec<(Value, Node<'_>)>,
    visitor: V,
) -> Result<V::Value, Error> {
    MapDeserializer::<_, Error>::new(entries.into_iter()).deserialize_any(visitor)
}

impl<'de> Deserializer<'de> for Node<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        match self.value.take() {
            // Job requests have a reader of their own, which needs numbers as they were written.
            requests if self.path == "jobs" => requests.deserialize_any(visitor),
            Value::Array(items) => {
                let items = items.into_iter().enumerate().map(|(index, value)| Node {
                    value,
                    path: format!("{}[{index}]", self.path),
                    warnings: self.warnings,
                });
                SeqDeserializer::<_, Error>::new(items).deserialize_any(visitor)
            }
            Value::Object(map) => {
                let is_struct = self.is_open_struct();
                let entries =
                    map.into_iter().filter(|(_, value)| !value.is_null()).map(|(key, value)| {
                        let key = if is_struct { key.replace('-', "_") } else { key };
                        self.entry(&key, value)
                    });
                visit_entries(entries.collect(), visitor)
            }
            scalar => whole_number(&scalar).map_or(scalar, Value::from).deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let Some(map) = self.value.as_object_mut().map(std::mem::take) else {
            return self.deserialize_any(visitor);
        };
        let mut entries = Vec::new();
        for (key, value) in map {
            match respell(&key, fields) {
                Some(_) if value.is_null() => {}
                Some(field) => entries.push(self.entry(field, value)),
                None => self.warn(&key, fields),
            }
        }
        visit_entries(entries, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (key, value) = match self.value.take() {
            Value::String(key) => (key, Value::Null),
            Value::Object(map) if map.len() == 1 => map.into_iter().next().unwrap_or_default(),
            other => return other.deserialize_enum(name, variants, visitor),
        };
        let (tag, content) = self.entry(respell(&key, variants).unwrap_or(key.as_str()), value);
        visitor.visit_enum(Variant { tag, content })
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf
        unit unit_struct seq tuple tuple_struct map identifier ignored_any
    }
}

struct Variant<'a> {
    tag: Value,
    content: Node<'a>,
}

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = Error;
    type Variant = Node<'a>;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Node<'a>), Error> {
        Ok((seed.deserialize(self.tag)?, self.content))
    }
}

impl<'de> VariantAccess<'de> for Node<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        serde_json::from_value(self.value)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}

/// Fails on an object that has a key twice. `serde_json` would keep only the last value.
pub fn check_unique_keys(text: &str) -> serde_json::Result<()> {
    serde_json::from_str(text).map(|UniqueKeys| ())
}

struct UniqueKeys;

impl<'de> serde::Deserialize<'de> for UniqueKeys {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident($($type:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $type)?) -> Result<Self, E> { Ok(self) })*
    };
}

impl<'de> serde::de::Visitor<'de> for UniqueKeys {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("any JSON value")
    }

    accept!(
        visit_unit(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );

    fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: serde::de::MapAccess<'de>>(self, mut fields: A) -> Result<Self, A::Error> {
        let mut keys = std::collections::BTreeSet::<String>::new();
        while let Some((key, Self)) = fields.next_entry()? {
            if let Some(twice) = keys.replace(key) {
                return Err(serde::de::Error::custom(format!("duplicate key {twice:?}")));
            }
        }
        Ok(self)
    }
}
