//! One watch, as the watcher sees it: from the dial to the end of the connection.
//!
//! A process that is dying still takes connections for a moment, and closes them
//! without a word. So whether one lives is told by its answer, and that it is dead
//! by a refusal; whatever lies between is asked again until it is clear.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::watch::Seen;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::{GOODBYE, Hello};

/// How long the watched may take to answer: some round trips of a slow link.
const ANSWER: Duration = Duration::from_secs(3);

/// How long it may stay unclear whether one whose watch was closed is dead.
const CLEAR_BY: Duration = Duration::from_secs(2);

/// Between two questions in that time.
const ASK_AGAIN: Duration = Duration::from_millis(10);

/// A watch to open.
#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) node: NodeId,
    pub(crate) number: u64,
    /// One was open there until now.
    pub(crate) was_open: bool,
    pub(crate) hello: Hello,
    pub(crate) addresses: Vec<SocketAddr>,
}

/// What became of it.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) node: NodeId,
    pub(crate) number: u64,
    pub(crate) seen: Seen,
    /// Where it was seen.
    pub(crate) at: Option<SocketAddr>,
}

/// Opens a watch and reports all that is seen of it, until it is over.
pub(crate) async fn watch(ask: Ask, reports: mpsc::Sender<Report>) {
    let Ask { node, number, .. } = ask;
    let tell = |seen, at| reports.send(Report { node, number, seen, at });
    let (mut stream, at, way) = match open(&ask).await {
        Ok(open) => open,
        Err(seen) => {
            let _gossip_ended = tell(seen, None).await;
            return;
        }
    };
    let mut seen = Seen::Opened(way);
    let mut bytes = [0; 16];
    while tell(seen, Some(at)).await.is_ok() && !matches!(seen, Seen::Left | Seen::Closed) {
        seen = match stream.read(&mut bytes).await {
            Ok(0) | Err(_) => Seen::Closed,
            Ok(read) if bytes[..read].contains(&GOODBYE) => Seen::Left,
            Ok(_) => Seen::Beat,
        };
    }
}

/// A connection, where it leads, and how long the way there and back is.
async fn open(ask: &Ask) -> Result<(TcpStream, SocketAddr, Duration), Seen> {
    let until = Instant::now() + CLEAR_BY;
    loop {
        let mut refused = 0;
        for at in &ask.addresses {
            match timeout(ANSWER, greet(*at, ask.hello)).await {
                Ok(Ok((stream, way))) => return Ok((stream, *at, way)),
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

/// The way is timed by the kernels' handshake: an agent that is busy as it starts answers late,
/// and would count as far away for as long as the watch is open.
async fn greet(at: SocketAddr, hello: Hello) -> io::Result<(TcpStream, Duration)> {
    let began = Instant::now();
    let mut stream = TcpStream::connect(at).await?;
    let way = began.elapsed();
    stream.set_nodelay(true)?;
    stream.write_all(&hello.to_bytes()).await?;
    let mut first = [0; 1];
    stream.read_exact(&mut first).await?;
    Ok((stream, way))
}
