//! Finds the keys with which a client leaves a terminal and lets its program run on. Pure.

use super::Refusal;

const DEFAULT_KEYS: &str = "ctrl-p,ctrl-q";

/// Without keys it passes all input on.
#[derive(Debug, Default)]
pub(super) struct DetachKeys {
    keys: Vec<u8>,
    /// How many of the keys were typed last. They are held back until the next byte.
    matched: usize,
}

impl DetachKeys {
    /// Only a terminal has detach keys.
    pub(super) fn parse(text: &str, has_terminal: bool) -> Result<Self, Refusal> {
        let key =
            |name: &str| match (name.as_bytes(), name.strip_prefix("ctrl-").map(str::as_bytes)) {
                (&[plain], _) => Ok(plain),
                (_, Some(&[it @ (b'a'..=b'z' | b'@' | b'['..=b'_')])) => Ok(it & 0x1f),
                _ => Err(Refusal::bad(format!("invalid detach keys: {text}"))),
            };
        let names = if text.is_empty() { DEFAULT_KEYS } else { text };
        let keys = names.split(',').map(key).collect::<Result<Vec<u8>, Refusal>>()?;
        Ok(if has_terminal { Self { keys, matched: 0 } } else { Self::default() })
    }

    /// Returns the input for the program, and whether the client has detached after it.
    pub(super) fn scan(&mut self, bytes: &[u8]) -> (Vec<u8>, bool) {
        let Some(&first) = self.keys.first() else { return (bytes.to_vec(), false) };
        let mut input = Vec::with_capacity(bytes.len());
        for &byte in bytes {
            if self.keys.get(self.matched) != Some(&byte) {
                input.extend(self.keys.iter().take(std::mem::take(&mut self.matched)));
                if byte != first {
                    input.push(byte);
                    continue;
                }
            }
            self.matched += 1;
            if self.matched == self.keys.len() {
                return (input, true);
            }
        }
        (input, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_sequence_detaches() {
        let mut keys = DetachKeys::parse("", true).expect("valid");
        assert_eq!(keys.scan(b"a\x10"), (b"a".to_vec(), false));
        assert_eq!(keys.scan(b"b\x10\x10"), (b"\x10b\x10".to_vec(), false));
        assert_eq!(keys.scan(b"\x11c"), (Vec::new(), true));
        let mut piped = DetachKeys::parse("x", false).expect("valid");
        assert_eq!(piped.scan(b"x"), (b"x".to_vec(), false));
        assert!(DetachKeys::parse("ctrl-1", true).is_err());
    }
}
