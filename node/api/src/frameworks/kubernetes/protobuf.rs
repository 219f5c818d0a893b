//! Converts to JSON the protobuf that `kubectl create KIND` sends. It does not fall back to JSON.
//!
//! Only the fields that those commands set are known. Any other field fails the conversion.

use data_encoding::BASE64;
use serde_json::{Value, json};

use crate::decode::value_count::{OBJECT_VALUES, VALUES_MAX};

use self::Type::{BytesMap, Flag, Ignored, Many, Number, NumberOrText, One, Text, TextMap, Texts};

pub(crate) const MAGIC: &[u8] = b"k8s\0";

#[derive(Clone, Copy)]
enum Type {
    Text,
    Texts,
    Number,
    NumberOrText,
    Flag,
    TextMap,
    BytesMap,
    One(&'static Message),
    Many(&'static Message),
    Ignored,
}

/// Its fields, and the numbers of those that are sent as zero or empty when they are not set.
struct Message(&'static [(u64, &'static str, Type)], &'static [u64]);

const META: Type = One(&Message(
    &[
        (1, "name", Text),
        (2, "generateName", Text),
        (3, "namespace", Text),
        (11, "labels", TextMap),
        (12, "annotations", TextMap),
    ],
    &[4, 5, 6, 7, 8],
));
const STATUS: (u64, &str, Type) = (3, "status", Ignored);

const NAMESPACE: Message = Message(&[(1, "metadata", META), STATUS], &[2]);
const CONFIG_MAP: Message = Message(
    &[
        (1, "metadata", META),
        (2, "data", TextMap),
        (3, "binaryData", BytesMap),
        (4, "immutable", Flag),
    ],
    &[],
);
const SECRET: Message = Message(
    &[
        (1, "metadata", META),
        (2, "data", BytesMap),
        (3, "type", Text),
        (4, "stringData", TextMap),
        (5, "immutable", Flag),
    ],
    &[],
);

const CONTAINER_PORT: Message = Message(&[(3, "containerPort", Number)], &[1, 2, 4, 5]);
const CONTAINER: Message = Message(
    &[
        (1, "name", Text),
        (2, "image", Text),
        (3, "command", Texts),
        (6, "ports", Many(&CONTAINER_PORT)),
    ],
    &[5, 8, 13, 14, 16, 17, 18, 20],
);
const POD_SPEC: Message = Message(
    &[(2, "containers", Many(&CONTAINER)), (3, "restartPolicy", Text)],
    &[6, 8, 9, 10, 11, 12, 13, 16, 17, 19, 24],
);
const TEMPLATE: Type = One(&Message(&[(1, "metadata", META), (2, "spec", One(&POD_SPEC))], &[]));

const SELECTOR: Message = Message(&[(1, "matchLabels", TextMap)], &[]);
const STRATEGY: Message = Message(&[(1, "type", Text)], &[]);
const DEPLOYMENT_SPEC: Message = Message(
    &[
        (1, "replicas", Number),
        (2, "selector", One(&SELECTOR)),
        (3, "template", TEMPLATE),
        (4, "strategy", One(&STRATEGY)),
    ],
    &[5, 7],
);
const DEPLOYMENT: Message =
    Message(&[(1, "metadata", META), (2, "spec", One(&DEPLOYMENT_SPEC)), STATUS], &[]);

const JOB_SPEC: Message = Message(&[(6, "template", TEMPLATE)], &[]);
const JOB: Message = Message(&[(1, "metadata", META), (2, "spec", One(&JOB_SPEC)), STATUS], &[]);
const CRON_JOB_SPEC: Message =
    Message(&[(1, "schedule", Text), (5, "jobTemplate", One(&JOB))], &[3]);
const CRON_JOB: Message =
    Message(&[(1, "metadata", META), (2, "spec", One(&CRON_JOB_SPEC)), STATUS], &[]);

const SERVICE_PORT: Message = Message(
    &[
        (1, "name", Text),
        (2, "protocol", Text),
        (3, "port", Number),
        (4, "targetPort", NumberOrText),
        (5, "nodePort", Number),
    ],
    &[5],
);
const SERVICE_SPEC: Message = Message(
    &[
        (1, "ports", Many(&SERVICE_PORT)),
        (2, "selector", TextMap),
        (3, "clusterIP", Text),
        (4, "type", Text),
    ],
    &[7, 8, 10, 11, 12, 13],
);
const SERVICE: Message =
    Message(&[(1, "metadata", META), (2, "spec", One(&SERVICE_SPEC)), STATUS], &[]);

/// `None` if the body is malformed or too large, or has a kind or a field that is not known.
pub fn decode(body: &[u8]) -> Option<Value> {
    let envelope = fields(body.strip_prefix(MAGIC)?)?;
    let names = fields(part(&envelope, 1).bytes)?;
    let (version, kind) = (part(&names, 1).text()?, part(&names, 2).text()?);
    let schema = match kind {
        "Namespace" => &NAMESPACE,
        "ConfigMap" => &CONFIG_MAP,
        "Secret" => &SECRET,
        "Deployment" => &DEPLOYMENT,
        "Job" => &JOB,
        "CronJob" => &CRON_JOB,
        "Service" => &SERVICE,
        _ => return None,
    };
    let mut object = message(schema, part(&envelope, 2).bytes, &mut { VALUES_MAX })?;
    (object["apiVersion"], object["kind"]) = (version.into(), kind.into());
    Some(object)
}

/// `budget` is the number of values that may still be decoded.
fn message(schema: &Message, bytes: &[u8], budget: &mut usize) -> Option<Value> {
    let mut object = json!({});
    let all = fields(bytes)?;
    *budget = budget.checked_sub(OBJECT_VALUES + all.len())?;
    for field in all {
        if field.integer == 0 && field.bytes.is_empty() && schema.1.contains(&field.number) {
            continue;
        }
        let &(_, name, kind) = schema.0.iter().find(|it| it.0 == field.number)?;
        let value = match kind {
            Ignored => continue,
            Text if field.bytes.is_empty() => continue,
            Text | Texts => field.text()?.into(),
            Number => field.integer.into(),
            Flag => (field.integer != 0).into(),
            One(inner) | Many(inner) => message(inner, field.bytes, budget)?,
            NumberOrText => {
                let parts = fields(field.bytes)?;
                let is_text = part(&parts, 1).integer != 0;
                if is_text {
                    part(&parts, 3).text()?.into()
                } else {
                    part(&parts, 2).integer.into()
                }
            }
            TextMap | BytesMap => {
                let entry = fields(field.bytes)?;
                let (key, value) = (part(&entry, 1).text()?, part(&entry, 2));
                object[name][key] = if matches!(kind, TextMap) {
                    value.text()?.into()
                } else {
                    BASE64.encode(value.bytes).into()
                };
                continue;
            }
        };
        match (&mut object[name], kind) {
            (Value::Array(all), _) => all.push(value),
            (first, Texts | Many(_)) => *first = json!([value]),
            (only, _) => *only = value,
        }
    }
    Some(object)
}

/// A field on the wire. It has an integer or bytes.
#[derive(Clone, Copy, Default)]
struct Field<'a> {
    number: u64,
    integer: u64,
    bytes: &'a [u8],
}

impl<'a> Field<'a> {
    fn text(self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes).ok()
    }
}

/// An absent field is zero and empty.
fn part<'a>(all: &[Field<'a>], number: u64) -> Field<'a> {
    all.iter().find(|it| it.number == number).copied().unwrap_or_default()
}

fn fields(mut rest: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut all = Vec::new();
    while !rest.is_empty() {
        let (tag, integer) = (varint(&mut rest)?, varint(&mut rest)?);
        let mut field = Field { number: tag >> 3, ..Field::default() };
        match tag & 7 {
            0 => field.integer = integer,
            2 => (field.bytes, rest) = rest.split_at_checked(integer.try_into().ok()?)?,
            _ => return None,
        }
        all.push(field);
    }
    Some(all)
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let (digits, tail) = rest.split_at(rest.iter().take(10).position(|it| *it < 0x80)? + 1);
    *rest = tail;
    Some(digits.iter().rev().fold(0, |sum, it| (sum << 7) | u64::from(it & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sent by kubectl 1.34 for `create secret generic n --from-literal=a=1`.
    const SENT: &[u8] =
        b"k8s\0\x0a\x0c\x0a\x02v1\x12\x06Secret\x12\x1d\x0a\x11\x0a\x01n\x12\0\x1a\0\
        \x22\0\x2a\0\x32\0\x38\0\x42\0\x12\x06\x0a\x01a\x12\x011\x1a\0\x1a\0\x22\0";

    #[test]
    fn a_secret_of_kubectl_is_converted() {
        let metadata = json!({ "name": "n" });
        let secret = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": metadata,
            "data": { "a": "MQ==" },
        });
        assert_eq!(decode(SENT), Some(secret));
    }

    #[test]
    fn an_unknown_field_or_a_cut_body_is_refused() {
        let with_field_9: Vec<_> =
            SENT.iter().map(|it| if *it == 0x42 { 0x4a } else { *it }).collect();
        assert_eq!(decode(&with_field_9), None);
        assert_eq!(decode(&SENT[..30]), None);
    }
}
