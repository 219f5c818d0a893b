//! Asks a task at one of its ports, from within its network: it needs no shell and no `curl`.
//!
//! Must never: speak to anything but loopback, follow a redirection, or keep more of an answer than
//! its first line.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr, TcpStream};
use std::time::Duration;

use crate::order::plain;

/// The most that is read of a status line.
const LINE_BYTES: u64 = 128;

/// So much of the rest is read and dropped: servers complain of those who hang up on them.
const REST_BYTES: u64 = 64 << 10;

/// How long that may keep a good answer waiting.
const REST_WITHIN: Duration = Duration::from_millis(50);

/// Why it is not well, if it is not.
pub(super) fn ask(port: u16, path: Option<&str>, patience: Duration) -> Result<(), String> {
    let failed = |error: io::Error| format!("port {port}: {}", plain(&error));
    let stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), patience)
        .or_else(|first| {
            TcpStream::connect_timeout(&(Ipv6Addr::LOCALHOST, port).into(), patience).or(Err(first))
        })
        .map_err(failed)?;
    let Some(path) = path else { return Ok(()) };
    stream.set_read_timeout(Some(patience)).map_err(failed)?;
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: localhost:{port}\r\nConnection: close\r\n\r\n");
    (&stream).write_all(request.as_bytes()).map_err(failed)?;
    let mut line = Vec::new();
    BufReader::new((&stream).take(LINE_BYTES)).read_until(b'\n', &mut line).map_err(failed)?;
    if stream.set_read_timeout(Some(REST_WITHIN)).is_ok() {
        let _ = io::copy(&mut (&stream).take(REST_BYTES), &mut io::sink());
    }
    let line = String::from_utf8_lossy(&line);
    if is_well(&line) { Ok(()) } else { Err(format!("GET {path} answers {:?}", line.trim_end())) }
}

/// As Kubernetes and Marathon have it.
fn is_well(line: &str) -> bool {
    let code = line.split_whitespace().nth(1).and_then(|code| code.parse::<u16>().ok());
    line.starts_with("HTTP/") && matches!(code, Some(200..400))
}

#[cfg(test)]
mod tests {
    use super::is_well;

    #[test]
    fn success_and_redirection_are_well_and_nothing_else() {
        for line in ["HTTP/1.1 200 OK\r\n", "HTTP/1.0 302 Found\r\n", "HTTP/1.1 204\r\n"] {
            assert!(is_well(line), "{line}");
        }
        for line in ["", "HTTP/1.1 400 Bad\r\n", "HTTP/1.1 2000\r\n", "SMTP 220 ready\r\n"] {
            assert!(!is_well(line), "{line}");
        }
    }
}
