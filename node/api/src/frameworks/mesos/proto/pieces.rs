//! Decodes a scheduler's call in pieces: each task, each operation, and the rest.
//!
//! A JSON tree takes several times the memory of the message, so only one piece is a tree at a time.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::scheduler::{Call, Operation};
use super::{Encoding, wire};
use crate::decode::value_count;
use crate::frameworks::json::Bad;

/// A whole call may have this many times the values of one piece.
const TOTAL_FACTOR: usize = 5;

/// A smaller body is one piece, so that its errors have complete paths.
const SPLIT_FROM_BYTES: usize = 64 << 10;

/// The number of values in all pieces, and in the largest.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) total: usize,
    largest: usize,
}

impl Tally {
    pub(super) fn add(&mut self, values: usize) {
        (self.total, self.largest) = (self.total + values, self.largest.max(values));
    }

    fn weight(&self) -> usize {
        self.largest.max(self.total.div_ceil(TOTAL_FACTOR))
    }
}

/// Where a call or an operation has its list of pieces.
#[derive(Deserialize)]
struct Outline<'a> {
    #[serde(borrow)]
    accept: Option<Lists<'a>>,
    launch: Option<Lists<'a>>,
}

#[derive(Deserialize)]
struct Lists<'a> {
    #[serde(borrow)]
    operations: Option<&'a RawValue>,
    task_infos: Option<&'a RawValue>,
}

/// A JSON text with an empty list in place of its pieces, and those.
type Split<'a> = (Cow<'a, [u8]>, Vec<&'a [u8]>);

/// A text of another shape, or with more pieces than a valid call, stays whole.
fn split<'a>(text: &'a [u8], list_of: impl Fn(Outline<'a>) -> Option<&'a RawValue>) -> Split<'a> {
    let split = || {
        let list = list_of(serde_json::from_slice(text).ok()?)?.get();
        let count = serde_json::from_str::<Vec<serde::de::IgnoredAny>>(list).ok()?.len();
        let list = (count <= 2 * crate::frameworks::mesos::calls::TASKS_MAX).then_some(list)?;
        let pieces: Vec<&RawValue> = serde_json::from_str(list).ok()?;
        let start = list.as_ptr().addr() - text.as_ptr().addr();
        let rest = [&text[..start], b"[]", &text[start + list.len()..]].concat();
        Some((rest.into(), pieces.into_iter().map(|piece| piece.get().as_bytes()).collect()))
    };
    split().unwrap_or((text.into(), Vec::new()))
}

fn split_call(body: &[u8]) -> Split<'_> {
    if body.len() < SPLIT_FROM_BYTES {
        return (body.into(), Vec::new());
    }
    split(body, |call| call.accept?.operations)
}

fn split_operation(text: &[u8]) -> Split<'_> {
    split(text, |operation| operation.launch?.task_infos)
}

/// The number of values that a call counts as.
pub fn weigh_json(body: &[u8]) -> usize {
    let ((rest, operations), mut tally) = (split_call(body), Tally::default());
    tally.add(value_count::of_json(&rest));
    for (rest, tasks) in operations.into_iter().map(split_operation) {
        tasks.into_iter().chain([&*rest]).for_each(|piece| tally.add(value_count::of_json(piece)));
    }
    tally.weight()
}

pub fn weigh_protobuf(body: &[u8]) -> usize {
    wire::tally::<Call>(body).weight()
}

/// The caller has limited the body's size and weight.
pub fn decode(encoding: Encoding, body: &[u8]) -> Result<Call, Bad> {
    if encoding == Encoding::Protobuf {
        return encoding.decode(body);
    }
    let (rest, operations) = split_call(body);
    let mut call: Call = encoding.decode(&rest)?;
    let Some(accept) = &mut call.accept else { return Ok(call) };
    for (rest, tasks) in operations.into_iter().map(split_operation) {
        let mut operation: Operation = encoding.decode(&rest)?;
        if let Some(launch) = &mut operation.launch {
            launch.task_infos.reserve_exact(tasks.len());
            for task in tasks {
                launch.task_infos.push(encoding.decode(task)?);
            }
        }
        accept.operations.push(operation);
    }
    Ok(call)
}
