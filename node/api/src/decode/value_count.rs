//! Counts the values of a request before it is decoded, because two bytes can become hundreds.
//!
//! Invariant: a count is never below that of the decoded value, and needs no memory per value.

use serde::Deserialize;
use serde_json::Value;
use toml_parser::lexer::TokenKind;

use crate::file::compose::is_compose;
use crate::frameworks::kubernetes::is_manifest;

/// What an object counts beside its members: it allocates room for 11 of them.
pub const OBJECT_VALUES: usize = 8;
/// The limit for one job, container or Kubernetes object.
pub const VALUES_MAX: usize = 100_000;
/// The limit for a whole file.
pub const FILE_VALUES_MAX: usize = 600_000;
/// The YAML reader has limits of its own. A short text can reach them through aliases.
const YAML_VALUES: usize = 300_000;

/// The text need not be valid.
pub fn of_json(text: &[u8]) -> usize {
    let (mut count, mut in_string, mut bytes) = (1, false, text.iter());
    while let Some(byte) = bytes.next() {
        match (byte, in_string) {
            (b'"', _) => in_string = !in_string,
            (b'\\', true) => _ = bytes.next(),
            (b',' | b'[', false) => count += 1,
            (b'{', false) => count += 1 + OBJECT_VALUES,
            _ => {}
        }
    }
    count
}

/// Protobuf needs two bytes for an object. YAML patches are decoded one at a time, within limits.
pub fn of_kubernetes(body: &[u8]) -> usize {
    if body.starts_with(crate::frameworks::kubernetes::machinery::protobuf::MAGIC) {
        VALUES_MAX.min((1 + OBJECT_VALUES) * body.len() / 2)
    } else {
        of_json(body)
    }
}

pub fn of_value(value: &Value) -> usize {
    1 + match value {
        Value::Array(items) => items.iter().map(of_value).sum(),
        Value::Object(fields) => OBJECT_VALUES + fields.values().map(of_value).sum::<usize>(),
        _ => 0,
    }
}

/// An [`ApplyRequest`](crate::deploy::ApplyRequest), with the values in the text of its file.
pub fn of_apply_request(body: &[u8]) -> usize {
    #[derive(Deserialize)]
    struct Request {
        file: Option<String>,
    }
    let own = of_json(body);
    match serde_json::from_slice(body) {
        Ok(Request { file }) => own + file.as_deref().map_or(0, of_file),
        // The decoder takes the last of two files, so assume the worst.
        Err(error) if error.is_data() => own + YAML_VALUES.max(body.len() * 2 * OBJECT_VALUES),
        Err(_) => own,
    }
}

fn of_file(text: &str) -> usize {
    // Detecting the format decodes the text as JSON.
    let as_json = of_json(text.as_bytes());
    if as_json > FILE_VALUES_MAX || is_compose(text) || is_manifest(text) {
        return as_json.max(YAML_VALUES);
    }
    if text.trim_start().starts_with('{') {
        return as_json;
    }
    // The TOML reader keeps all tokens, and builds a tree of its own first.
    let tokens = toml_parser::Source::new(text).lex().map(|token| match token.kind() {
        TokenKind::Dot | TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket => {
            3 * OBJECT_VALUES
        }
        TokenKind::Comma | TokenKind::Equals => 2,
        _ => 1,
    });
    as_json.max(tokens.sum())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn punctuation_in_strings_does_not_count() {
        assert_eq!(of_json(br#"["{,[\",{", "\\", {"a": 1}]"#), 5 + OBJECT_VALUES);
    }

    #[test]
    fn a_file_counts_in_every_format() {
        let count = |file: String| of_apply_request(json!({ "file": file }).to_string().as_bytes());
        let job =
            "[web]\nimage = \"a.example/b:1.2\"\ncommand = [\"a\", \"b\"]\nenv = { A = \"1\" }\n";
        assert!(count(job.repeat(crate::file::JOBS_MAX)) < FILE_VALUES_MAX / 4);
        for wide in ["a.b=1\n", "{\"a\":0},", "\n\n\n\n\n\n\n"] {
            assert!(count(wide.repeat(100_000)) > FILE_VALUES_MAX, "{wide}");
        }
        let twice = format!(r#"{{"file": "", "file": "a=[{}]"}}"#, "{a=1},".repeat(100_000));
        assert!(of_apply_request(twice.as_bytes()) > FILE_VALUES_MAX);
    }
}
