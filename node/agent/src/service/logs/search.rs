//! Keeps only the lines of a log that contain a text, apart from their colours.
//!
//! It runs on the node that was asked, so it also searches the output of nodes of an earlier release.

use std::collections::BTreeMap;

use bytes::Bytes;
use data_encoding::BASE64;
use futures::{StreamExt as _, stream};
use starling_api::types::LogItem;

use crate::agent::stream::ByteStream;

/// A longer line is searched in pieces of about this size.
const LINE_BYTES_MAX: usize = 64 << 10;

/// The start of a line whose end has not arrived.
struct Partial {
    node: String,
    at_ns: u64,
    bytes: Vec<u8>,
}

struct Search {
    /// In lower case.
    text: String,
    /// By task and stream.
    partial: BTreeMap<(String, u8), Partial>,
}

impl Search {
    fn emit(&self, (task, stream): (String, u8), line: Partial, out: &mut Vec<u8>) {
        let Partial { node, at_ns, mut bytes } = line;
        let shown = anstream::adapter::strip_str(&String::from_utf8_lossy(&bytes)).to_string();
        if shown.to_lowercase().contains(&self.text) {
            bytes.extend((!bytes.ends_with(b"\n")).then_some(b'\n'));
            let item = LogItem::Output { task, node, at_ns, stream, data: BASE64.encode(&bytes) };
            out.extend(serde_json::to_vec(&item).unwrap_or_default());
            out.push(b'\n');
        }
    }

    /// Takes whole records. Those that are no output pass unchanged.
    fn filter(&mut self, records: &[u8]) -> Bytes {
        let mut out = Vec::new();
        for record in records.split_inclusive(|byte| *byte == b'\n') {
            let Ok(LogItem::Output { task, node, at_ns, stream, data }) =
                serde_json::from_slice(record)
            else {
                out.extend(record);
                continue;
            };
            let (key, data) = ((task, stream), BASE64.decode(data.as_bytes()).unwrap_or_default());
            for piece in data.split_inclusive(|byte| *byte == b'\n') {
                let new = || Partial { node: node.clone(), at_ns, bytes: Vec::new() };
                let mut line = self.partial.remove(&key).unwrap_or_else(new);
                line.bytes.extend(piece);
                if piece.ends_with(b"\n") || line.bytes.len() > LINE_BYTES_MAX {
                    self.emit(key.clone(), line, &mut out);
                } else {
                    self.partial.insert(key.clone(), line);
                }
            }
        }
        out.into()
    }

    fn finish(&mut self) -> Bytes {
        let mut out = Vec::new();
        for (key, line) in std::mem::take(&mut self.partial) {
            self.emit(key, line, &mut out);
        }
        out.into()
    }
}

pub(super) fn matching(all: ByteStream, text: &str) -> ByteStream {
    let mut search = Search { text: text.to_lowercase(), partial: BTreeMap::new() };
    let filtered = all.map(Some).chain(stream::iter([None])).map(move |chunk| match chunk {
        Some(chunk) => chunk.map(|records| search.filter(&records)),
        None => Ok(search.finish()),
    });
    filtered.filter(|chunk| std::future::ready(!chunk.as_ref().is_ok_and(Bytes::is_empty))).boxed()
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[tokio::test]
    async fn the_matches_do_not_depend_on_how_the_output_is_split() {
        let output = "first \x1b[31mCA\x1b[0mFÉ\nother\ncafe\nlast café".as_bytes();
        for seed in 0..200 {
            let (mut rng, mut rest, mut records) =
                (StdRng::seed_from_u64(seed), output, Vec::new());
            while let Some(piece) = rest.split_off(..rng.random_range(1..9).min(rest.len()))
                && !piece.is_empty()
            {
                for (task, data) in [("a.1", piece), ("b.1", &b"ca"[..])] {
                    let (task, node, data) = (task.to_owned(), String::new(), BASE64.encode(data));
                    let item = LogItem::Output { task, node, at_ns: 0, stream: 1, data };
                    records.push(Ok(format!("{}\n", serde_json::json!(item)).into()));
                }
            }
            let chunks: Vec<_> = matching(stream::iter(records).boxed(), "Café").collect().await;
            let reply: Vec<u8> = chunks.into_iter().flatten().flatten().collect();
            let found = serde_json::Deserializer::from_slice(&reply).into_iter().map(|item| {
                let Ok(LogItem::Output { data, .. }) = item else { panic!("{item:?}") };
                BASE64.decode(data.as_bytes()).expect("Base64")
            });
            let expected = "first \x1b[31mCA\x1b[0mFÉ\nlast café\n";
            assert_eq!(found.flatten().collect::<Vec<_>>(), expected.as_bytes());
        }
    }
}
