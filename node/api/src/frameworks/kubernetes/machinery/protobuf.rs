//! Converts the protobuf that client-go sends to JSON. Unknown fields are skipped.
//!
//! A first pass counts the values and notes the message types. Descriptors are built for those
//! types only, and are not kept.

use std::collections::BTreeSet;
use std::fmt::Display;

use data_encoding::BASE64;
use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type as ProtoType};
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use prost_reflect::{DescriptorPool, DynamicMessage, Value as Decoded};
use serde_json::{Map, Value};

use super::types::{Field, Form, Type, wire_fields};
use crate::decode::value_count::{self, OBJECT_VALUES, VALUES_MAX};
use crate::frameworks::json::Bad;

/// The first bytes of a body.
pub const MAGIC: &[u8] = b"k8s\0";

pub fn decode(body: &[u8]) -> Result<Value, Bad> {
    let body = body.strip_prefix(MAGIC).ok_or_else(|| malformed("it lacks the k8s prefix"))?;
    let mut envelope = read("Envelope", body)?;
    let raw = envelope.take_field_by_name("raw");
    let header = to_json("Envelope", &envelope)?.remove("type").unwrap_or_default();
    let root = Field::root(header["kind"].as_str().unwrap_or_default())
        .ok_or_else(|| malformed("its kind is not supported"))?;
    let raw = raw.as_ref().and_then(Decoded::as_bytes).cloned().unwrap_or_default();
    let mut object = to_json(root.type_name, &read(root.type_name, &raw)?)?;
    for name in ["apiVersion", "kind"] {
        object.insert(name.to_owned(), header[name].clone());
    }
    Ok(Value::Object(object))
}

fn malformed(cause: impl Display) -> Bad {
    Bad::Malformed(format!("cannot decode the protobuf body: {cause}; send JSON instead"))
}

fn read(message: &'static str, bytes: &[u8]) -> Result<DynamicMessage, Bad> {
    let mut scan = Scan::default();
    scan.message(message, bytes).ok_or_else(|| malformed("it is truncated or damaged"))?;
    if scan.values > VALUES_MAX {
        return Err(malformed(format!("it has more than {VALUES_MAX} values")));
    }
    let file = FileDescriptorProto {
        name: Some("kubernetes.proto".to_owned()),
        message_type: scan.messages.iter().map(|name| scan.descriptor(name)).collect(),
        ..Default::default()
    };
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_proto(file).map_err(malformed)?;
    let descriptor = pool.get_message_by_name(message).ok_or_else(|| malformed("unknown type"))?;
    DynamicMessage::decode(descriptor, bytes).map_err(malformed)
}

/// The field's protobuf type and that type's name. A map is a list of entries.
fn proto_type(field: Field) -> (ProtoType, &'static str) {
    match (field.form, field.element) {
        (Form::Map, Type::Bytes) => (ProtoType::Message, "BytesEntry"),
        (Form::Map, Type::Quantity) => (ProtoType::Message, "QuantityEntry"),
        (Form::Map, _) => (ProtoType::Message, "StringEntry"),
        (_, Type::String) => (ProtoType::String, field.type_name),
        (_, Type::Bytes) => (ProtoType::Bytes, field.type_name),
        (_, Type::Bool) => (ProtoType::Bool, field.type_name),
        (_, Type::Int32 | Type::Int64) => (ProtoType::Int64, field.type_name),
        _ => (ProtoType::Message, field.type_name),
    }
}

fn numbered(message: &str, number: u32) -> Option<Field> {
    wire_fields(message).iter().copied().find(|field| u32::from(field.number) == number)
}

#[derive(Default)]
struct Scan {
    values: usize,
    messages: BTreeSet<&'static str>,
}

impl Scan {
    /// No type contains itself, which bounds the recursion.
    fn message(&mut self, name: &'static str, mut rest: &[u8]) -> Option<()> {
        self.messages.insert(name);
        self.values += OBJECT_VALUES;
        while !rest.is_empty() && self.values <= VALUES_MAX {
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            let integer = decode_varint(&mut rest).ok()?;
            let length = match wire_type {
                WireType::Varint => 0,
                WireType::LengthDelimited => usize::try_from(integer).ok()?,
                _ => return None,
            };
            let (bytes, after) = rest.split_at_checked(length)?;
            rest = after;
            self.values += 1;
            match numbered(name, number).map(proto_type) {
                Some((ProtoType::Message, inner)) => self.message(inner, bytes)?,
                // A packed list has up to one number in each byte.
                Some((ProtoType::Int64, _)) => self.values += length,
                _ if name == "FieldsV1" => self.values += value_count::of_json(bytes),
                _ => {}
            }
        }
        Some(())
    }

    fn descriptor(&self, message: &str) -> DescriptorProto {
        let mut fields = Vec::new();
        for field in wire_fields(message) {
            let (proto, type_name) = proto_type(*field);
            let is_message = proto == ProtoType::Message;
            if field.number == 0 || (is_message && !self.messages.contains(type_name)) {
                continue;
            }
            let label = match field.form {
                Form::List | Form::Map => Label::Repeated,
                Form::Plain | Form::Pointer => Label::Optional,
            };
            fields.push(FieldDescriptorProto {
                name: Some(field.name.to_owned()),
                number: Some(i32::from(field.number)),
                label: Some(label as i32),
                r#type: Some(proto as i32),
                type_name: is_message.then(|| format!(".{type_name}")),
                ..Default::default()
            });
        }
        DescriptorProto { name: Some(message.to_owned()), field: fields, ..Default::default() }
    }
}

fn to_json(name: &str, message: &DynamicMessage) -> Result<Map<String, Value>, Bad> {
    let mut members = Map::new();
    for (descriptor, decoded) in message.fields() {
        let Some(field) = numbered(name, descriptor.number()) else { continue };
        match convert(field, decoded)? {
            Value::Object(inner) if field.is_inline() => members.extend(inner),
            value if field.omits(&value) => {}
            value => _ = members.insert(field.name.to_owned(), value),
        }
    }
    Ok(members)
}

fn convert(field: Field, decoded: &Decoded) -> Result<Value, Bad> {
    Ok(match decoded {
        Decoded::Bool(flag) => Value::from(*flag),
        Decoded::I64(number) => Value::from(*number),
        Decoded::String(text) => Value::from(text.as_str()),
        Decoded::Bytes(bytes) => Value::from(BASE64.encode(bytes)),
        Decoded::List(entries) if field.form == Form::Map => {
            let mut members = Map::new();
            for entry in entries.iter().filter_map(Decoded::as_message) {
                let mut entry = to_json(proto_type(field).1, entry)?;
                let value = entry.remove("value").unwrap_or_else(|| "".into());
                let key = entry.get("key").and_then(Value::as_str).unwrap_or_default();
                members.insert(key.to_owned(), value);
            }
            Value::Object(members)
        }
        Decoded::List(items) => {
            Value::Array(items.iter().map(|item| convert(field, item)).collect::<Result<_, _>>()?)
        }
        Decoded::Message(message) => {
            custom_json(field.element, Value::Object(to_json(field.type_name, message)?))?
        }
        _ => Value::Null,
    })
}

/// Converts the messages that have their own JSON encoding.
fn custom_json(element: Type, mut message: Value) -> Result<Value, Bad> {
    Ok(match element {
        Type::IntOrString if message["isText"].is_null() => message["number"].take(),
        Type::IntOrString | Type::Quantity => message["text"].take(),
        Type::Time => match message["seconds"].as_i64() {
            Some(seconds) => {
                jiff::Timestamp::from_second(seconds).map_err(malformed)?.to_string().into()
            }
            None => Value::Null,
        },
        Type::Json => {
            serde_json::from_str(message["json"].as_str().unwrap_or("null")).map_err(malformed)?
        }
        _ => message,
    })
}
