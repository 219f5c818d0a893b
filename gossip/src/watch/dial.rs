//! How a watcher opens a watch.
//!
//! A process that is dying still takes connections for a moment, and closes them
//! without a word. So whether one lives is told by its answer, and that it is dead
//! by a refusal; whatever lies between is asked again until it is clear.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use gossip_core::watch::Seen;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::Hello;

/// How long the watched may take to answer: some round trips of a slow link.
const ANSWER: Duration = Duration::from_secs(3);

/// How long it may stay unclear whether one whose watch was closed is dead.
const CLEAR_BY: Duration = Duration::from_secs(2);

/// Between two questions in that time.
const ASK_AGAIN: Duration = Duration::from_millis(10);

/// A watch to open.
#[derive(Debug)]
pub(crate) struct Ask {
    /// One was open there until now.
    pub(crate) was_open: bool,
    pub(crate) hello: Hello,
    pub(crate) addresses: Vec<SocketAddr>,
}

/// A watch that was answered.
#[derive(Debug)]
pub(crate) struct Opened {
    /// It does not block.
    pub(crate) stream: std::net::TcpStream,
    /// Where it leads.
    pub(crate) at: SocketAddr,
    /// There and back.
    pub(crate) way: Duration,
}

/// Opens a watch, or says why there is none.
pub(crate) async fn open(ask: Ask) -> Result<Opened, Seen> {
    let until = Instant::now() + CLEAR_BY;
    loop {
        let mut refused = 0;
        for at in &ask.addresses {
            match timeout(ANSWER, greet(*at, ask.hello)).await {
                Ok(Ok(opened)) => return Ok(opened),
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => refused += 1,
                Ok(Err(_)) | Err(_) => {}
            }
        }
        if refused > 0 && refused == ask.addresses.len() {
            return Err(Seen::Refused);
        }
        if !ask.was_open || Instant::now() >= until {
            return Err(Seen::Failed);
        }
        sleep(ASK_AGAIN).await;
    }
}

/// The way is timed by the kernels' handshake: an agent that is busy as it starts answers late.
async fn greet(at: SocketAddr, hello: Hello) -> io::Result<Opened> {
    let began = Instant::now();
    let mut stream = TcpStream::connect(at).await?;
    let way = began.elapsed();
    stream.set_nodelay(true)?;
    stream.write_all(&hello.to_bytes()).await?;
    let mut first = [0; 1];
    stream.read_exact(&mut first).await?;
    Ok(Opened { stream: stream.into_std()?, at, way })
}
