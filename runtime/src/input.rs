//! Reads what a user supplies, such as a file or standard input, and decodes it as text.
//!
//! Invariant: a caller gets all of the input or an error, never a part of it.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Reads all of `source`. Fails with [`ErrorKind::FileTooLarge`] if it has more than `limit` bytes.
pub fn read(source: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take((limit as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() <= limit {
        return Ok(bytes);
    }
    let size = match limit {
        _ if limit.is_multiple_of(1 << 20) => format!("{} MiB", limit >> 20),
        _ if limit.is_multiple_of(1 << 10) => format!("{} KiB", limit >> 10),
        _ => format!("{limit} bytes"),
    };
    let why = format!("it is larger than {size}; check that it is the right file, or shorten it");
    Err(io::Error::new(ErrorKind::FileTooLarge, why))
}

/// [`read`] for a file.
pub fn read_file(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    read(File::open(path)?, limit)
}

/// [`read`] for a text that must decode entirely.
pub fn read_text(source: impl Read, limit: usize) -> io::Result<String> {
    Ok(Text::decode(&read(source, limit)?).into_string()?)
}

/// [`read_text`] for a file.
pub fn read_text_file(path: &Path, limit: usize) -> io::Result<String> {
    read_text(File::open(path)?, limit)
}

/// Decoded input: UTF-8, or UTF-16 if a byte order mark says so. The mark is dropped.
///
/// A format that ignores parts of its input, such as comments, can check only the other parts.
pub struct Text<'a> {
    text: Cow<'a, str>,
    has_errors: bool,
}

/// The input has bytes that are not text.
#[derive(Debug, thiserror::Error)]
#[error("line {line} is not valid UTF-8; save the file as UTF-8")]
pub struct DecodeError {
    line: usize,
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(ErrorKind::InvalidData, error)
    }
}

impl<'a> Text<'a> {
    pub fn decode(bytes: &'a [u8]) -> Self {
        let (text, _encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
        Self { text, has_errors }
    }

    /// The text with U+FFFD in place of what did not decode.
    pub fn lossy(&self) -> &str {
        &self.text
    }

    /// Whether this part of [`Self::lossy`] has a replacement for bytes that did not decode.
    pub fn is_damaged(&self, part: &str) -> bool {
        self.has_errors && part.contains(char::REPLACEMENT_CHARACTER)
    }

    pub fn into_string(self) -> Result<String, DecodeError> {
        match self.text.lines().position(|line| self.is_damaged(line)) {
            Some(index) => Err(DecodeError { line: index + 1 }),
            None => Ok(self.text.into_owned()),
        }
    }
}

impl std::fmt::Debug for Text<'_> {
    /// The text may be a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Text").field("has_errors", &self.has_errors).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_arrives_whole_or_not_at_all() {
        for limit in [0, 1, 1000, 500 << 10] {
            let bytes = |length: usize| read(io::repeat(7).take(length as u64), limit);
            assert_eq!(bytes(limit).expect("at the limit"), vec![7; limit]);
            assert_eq!(bytes(limit + 1).expect_err("above it").kind(), ErrorKind::FileTooLarge);
        }
        assert_eq!(read(io::repeat(0), 10).expect_err("endless").kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_byte_order_mark_chooses_the_encoding() {
        let text = "Größe\r\n\u{fffd} 🐦\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.into(),
            marked.clone().into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<u8>>(),
        ] {
            assert_eq!(read_text(&bytes[..], 100).expect("text"), text);
        }
    }

    #[test]
    fn bytes_that_do_not_decode_have_a_line() {
        let error = Text::decode(b"a\r\n\nGr\xf6\xdfe\n").into_string().expect_err("Latin-1");
        assert_eq!(error.line, 3);
    }
}
