//! Decodes request bodies and frames events as RecordIO, in either encoding.

use std::fmt::Write as _;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::codec::{FieldInfo, Message, Shape};
use super::pieces::Tally;
use crate::decode::value_count::OBJECT_VALUES;
use crate::frameworks::json::{self, Bad, Field};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Protobuf,
}

impl Encoding {
    /// In the order in which Mesos prefers them.
    pub const ALL: [Self; 2] = [Self::Json, Self::Protobuf];

    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/x-protobuf",
        }
    }

    /// The caller has limited the body's size and its number of values.
    pub fn decode<M: Message>(self, body: &[u8]) -> Result<M, Bad> {
        match self {
            Self::Json => M::read(&Field::root(&json::object(body)?)),
            Self::Protobuf => {
                scan(M::fields(), body, &mut 0, &mut Tally::default())?;
                M::decode(body).map_err(malformed)
            }
        }
    }

    pub fn encode<M: Message>(self, message: &M) -> Vec<u8> {
        match self {
            Self::Json => ascii(message.write().to_string()).into_bytes(),
            Self::Protobuf => message.encode_to_vec(),
        }
    }

    /// One record: its length, a newline and the message.
    pub fn record(self, message: &impl Message) -> Vec<u8> {
        let bytes = self.encode(message);
        [format!("{}\n", bytes.len()).into_bytes(), bytes].concat()
    }
}

/// Counts the values of a protobuf body as those of JSON are counted, up to its first fault.
pub fn count_values<M: Message>(body: &[u8]) -> usize {
    tally::<M>(body).total
}

pub(super) fn tally<M: Message>(body: &[u8]) -> Tally {
    let (mut count, mut tally) = (1, Tally::default());
    let _reported_by_decode = scan(M::fields(), body, &mut count, &mut tally);
    tally.add(count);
    tally
}

fn malformed(cause: impl std::fmt::Display) -> Bad {
    Bad::Malformed(format!("the body is not a valid protobuf call: {cause}"))
}

/// Checks that required fields are present, which prost does not. No message contains itself.
fn scan(
    fields: &[FieldInfo],
    mut rest: &[u8],
    count: &mut usize,
    pieces: &mut Tally,
) -> Result<(), Bad> {
    let mut seen = 0_u64;
    *count += OBJECT_VALUES;
    while !rest.is_empty() {
        let (tag, wire_type) = decode_key(&mut rest).map_err(malformed)?;
        let mut value = rest;
        skip_field(wire_type, tag, &mut rest, DecodeContext::default()).map_err(malformed)?;
        *count += 1;
        let Some(field) = fields.iter().find(|field| field.tag == tag) else { continue };
        seen |= 1 << tag;
        if wire_type == WireType::LengthDelimited {
            decode_varint(&mut value).map_err(malformed)?;
            let content = &value[..value.len() - rest.len()];
            match field.shape {
                Shape::Message(inner) if ["operations", "task_infos"].contains(&field.name) => {
                    let mut own = 0;
                    let result = scan(inner(), content, &mut own, pieces);
                    pieces.add(own);
                    result?
                }
                Shape::Message(inner) => scan(inner(), content, count, pieces)?,
                // A packed list has up to one number in each byte.
                Shape::Number => *count += content.len(),
                Shape::Bytes => {}
            }
        }
    }
    match fields.iter().find(|field| field.is_required && seen & (1 << field.tag) == 0) {
        Some(field) => Err(malformed(format!("the field {} is required", field.json_name()))),
        None => Ok(()),
    }
}

/// Some clients take a record's length for its number of characters.
fn ascii(text: String) -> String {
    if text.is_ascii() {
        return text;
    }
    let mut escaped = String::with_capacity(text.len());
    for unit in text.encode_utf16() {
        match u8::try_from(unit).ok().filter(u8::is_ascii) {
            Some(ascii) => escaped.push(ascii.into()),
            None => _ = write!(escaped, "\\u{unit:04x}"),
        }
    }
    escaped
}
