//! Requests to an agent's socket, without starting a client.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use serde_json::Value;

use super::PATIENCE;

/// Sends a request such as `GET /v1/jobs`. Returns the status and the body.
pub(crate) fn request(data: &Path, route: &str, body: &str) -> io::Result<(u16, Value)> {
    let mut stream = UnixStream::connect(data.join("api.sock"))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let headers = "host: x\r\nconnection: close\r\ncontent-type: application/json";
    let head = format!("{route} HTTP/1.1\r\n{headers}\r\ncontent-length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let (head, body) = text.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok((status.ok_or(io::ErrorKind::InvalidData)?, serde_json::from_str(body)?))
}

pub(crate) fn get(data: &Path, route: &str) -> io::Result<Value> {
    match request(data, &format!("GET /v1/{route}"), "")? {
        (200, body) => Ok(body),
        (status, body) => Err(io::Error::other(format!("{status} {body}"))),
    }
}
