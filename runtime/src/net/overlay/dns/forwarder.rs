//! Passes a query to the upstream name servers in their order, as a stub resolver does.
//!
//! A server that fails or stays silent is skipped (RFC 1034, 5.3.3). One that was silent recently
//! is still asked first, but the next one follows almost at once.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::{UDP_BYTES, read_message, write_message};
use crate::container::Protocol;

/// Three servers fit into the 5 s that clients wait.
const TIMEOUT: Duration = Duration::from_secs(2);
const SERVERS_MAX: usize = 3;
const SILENT_TIMEOUT: Duration = Duration::from_millis(150);
const SILENT_FOR: Duration = Duration::from_secs(60);

/// Since when each server has been silent.
#[derive(Clone, Default)]
pub(super) struct Forwarder(Arc<Mutex<BTreeMap<SocketAddr, Instant>>>);

impl Forwarder {
    fn silent(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Instant>> {
        let mut silent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        silent.retain(|_, since| since.elapsed() < SILENT_FOR);
        silent
    }

    /// The first final answer, or else the last failure that a server sent.
    pub(super) async fn forward(
        &self,
        servers: &[SocketAddr],
        query: &[u8],
        protocol: Protocol,
    ) -> Option<Vec<u8>> {
        let servers = &servers[..servers.len().min(SERVERS_MAX)];
        let (mut asked, mut failure) = (JoinSet::new(), None);
        for (at, &server) in servers.iter().enumerate() {
            let (query, is_last) = (query.to_vec(), at + 1 == servers.len());
            asked.spawn(async move { (server, ask(server, &query, protocol).await) });
            let hurries = !is_last && self.silent().contains_key(&server);
            let until = Instant::now() + if hurries { SILENT_TIMEOUT } else { TIMEOUT };
            loop {
                let Ok(next) = timeout_at(until, asked.join_next()).await else {
                    self.silent().entry(server).or_insert_with(Instant::now);
                    break;
                };
                let Some(Ok((from, answer))) = next else { break };
                if let Ok(answer) = answer {
                    self.silent().remove(&from);
                    if is_final(&answer) {
                        return Some(answer);
                    }
                    failure = Some(answer);
                }
                if from == server && !is_last {
                    break;
                }
            }
        }
        failure
    }
}

fn is_final(answer: &[u8]) -> bool {
    answer.get(3).is_some_and(|flags| {
        let code = ResponseCode::from_low(flags & 0x0f);
        !matches!(code, ResponseCode::ServFail | ResponseCode::NotImp | ResponseCode::Refused)
    })
}

async fn ask(server: SocketAddr, query: &[u8], protocol: Protocol) -> io::Result<Vec<u8>> {
    if protocol == Protocol::Tcp {
        let mut stream = TcpStream::connect(server).await?;
        write_message(&mut stream, query).await?;
        return read_message(&mut stream).await;
    }
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    loop {
        let mut answer = Vec::with_capacity(UDP_BYTES);
        socket.recv_buf(&mut answer).await?;
        if answer.get(..2) == query.get(..2) {
            return Ok(answer);
        }
    }
}
