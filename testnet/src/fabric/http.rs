//! JSON over one HTTP connection that stays open, to an agent's socket or Docker's.
//!
//! It blocks and has no thread or runtime: what is timed through it is the other side.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

/// A warm connection.
#[derive(Debug)]
pub struct Http(BufReader<UnixStream>);

impl Http {
    pub fn connect(socket: &Path) -> io::Result<Self> {
        Ok(Self(BufReader::new(UnixStream::connect(socket)?)))
    }

    /// One that fails where the other side says nothing for so long.
    pub fn with_patience(socket: &Path, patience: Duration) -> io::Result<Self> {
        let http = Self::connect(socket)?;
        http.0.get_ref().set_read_timeout(Some(patience))?;
        Ok(http)
    }

    pub fn get(&mut self, path: &str) -> io::Result<Value> {
        self.ask("GET", path, "")
    }

    /// The answer; one that is no success is the error.
    pub fn ask(&mut self, method: &str, path: &str, body: &str) -> io::Result<Value> {
        Ok(serde_json::from_slice(&self.bytes(method, path, body)?).unwrap_or_default())
    }

    /// The same, as it came.
    pub fn bytes(&mut self, method: &str, path: &str, body: &str) -> io::Result<Vec<u8>> {
        self.send(method, path, body)?;
        let status = self.line()?;
        let body = self.body()?;
        if !status.starts_with("HTTP/1.1 2") {
            let body = String::from_utf8_lossy(&body);
            return Err(io::Error::other(format!("{method} {path}: {status} {body}")));
        }
        Ok(body)
    }

    /// Asks, and leaves the answer unread.
    pub fn send(&mut self, method: &str, path: &str, body: &str) -> io::Result<()> {
        let head = format!("{method} {path} HTTP/1.1\r\nhost: x\r\ncontent-type: application/json");
        let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        self.0.get_mut().write_all(request.as_bytes())
    }

    fn body(&mut self) -> io::Result<Vec<u8>> {
        let (mut length, mut is_chunked, mut body) = (0, false, Vec::new());
        while let Some((name, value)) = self.line()?.to_lowercase().split_once(": ") {
            is_chunked |= name == "transfer-encoding";
            if name == "content-length" {
                length = value.parse().map_err(io::Error::other)?;
            }
        }
        (&mut self.0).take(length).read_to_end(&mut body)?;
        while is_chunked {
            let length = u64::from_str_radix(&self.line()?, 16).map_err(io::Error::other)?;
            (&mut self.0).take(length).read_to_end(&mut body)?;
            self.line()?;
            is_chunked = length > 0;
        }
        Ok(body)
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }
}
