//! Passes the router's sockets to the daemon of another build.
//!
//! Invariant: no socket closes meanwhile, so connections and queries wait in its queue.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketType, sockopt,
};
use tokio::net::{TcpListener, TcpSocket, UdpSocket};

use crate::container::Protocol;

const BACKLOG: u32 = 1024;
const MESSAGE_BYTES: usize = rustix::cmsg_space!(ScmRights(64));

type Key = (Protocol, SocketAddr);

#[derive(Default)]
pub(super) struct Sockets {
    inherited: BTreeMap<Key, OwnedFd>,
    open: BTreeMap<Key, OwnedFd>,
}

impl Sockets {
    pub(super) fn tcp(&mut self, at: SocketAddr) -> io::Result<TcpListener> {
        let bind = || {
            let socket = if at.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }?;
            socket.set_reuseaddr(true)?;
            socket.bind(at)?;
            Ok(socket.listen(BACKLOG)?.into_std()?.into())
        };
        TcpListener::from_std(self.open((Protocol::Tcp, at), bind)?.into())
    }

    pub(super) fn udp(&mut self, at: SocketAddr) -> io::Result<UdpSocket> {
        let bind = || {
            let socket = std::net::UdpSocket::bind(at)?;
            socket.set_nonblocking(true).map(|()| socket.into())
        };
        UdpSocket::from_std(self.open((Protocol::Udp, at), bind)?.into())
    }

    fn open(
        &mut self,
        key: Key,
        bind: impl FnOnce() -> io::Result<OwnedFd>,
    ) -> io::Result<OwnedFd> {
        let socket = self.inherited.remove(&key).map_or_else(bind, Ok)?;
        self.open.insert(key, socket.try_clone()?);
        Ok(socket)
    }

    /// Releases a port that was bound on all addresses.
    pub(super) fn close(&mut self, port: u16) {
        self.open.retain(|(_, at), _| !(at.ip().is_unspecified() && at.port() == port));
    }

    pub(super) fn close_unused(&mut self) {
        self.inherited.clear();
    }

    pub(super) fn send(self, successor: impl AsFd) -> io::Result<()> {
        let all = Vec::from_iter(self.open.values().map(AsFd::as_fd));
        let mut space = [MaybeUninit::uninit(); MESSAGE_BYTES];
        let mut message = SendAncillaryBuffer::new(&mut space);
        message.push(SendAncillaryMessage::ScmRights(&all));
        rustix::net::sendmsg(successor, &[IoSlice::new(b"\n")], &mut message, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    pub(super) fn receive(predecessor: impl AsFd) -> io::Result<Self> {
        let (mut space, mut sockets) = ([MaybeUninit::uninit(); MESSAGE_BYTES], Self::default());
        let mut messages = RecvAncillaryBuffer::new(&mut space);
        rustix::net::recvmsg(
            predecessor,
            &mut [IoSliceMut::new(&mut [0])],
            &mut messages,
            RecvFlags::CMSG_CLOEXEC,
        )?;
        let Some(RecvAncillaryMessage::ScmRights(all)) = messages.drain().next() else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        for socket in all {
            let protocol = if sockopt::socket_type(&socket)? == SocketType::STREAM {
                Protocol::Tcp
            } else {
                Protocol::Udp
            };
            sockets
                .inherited
                .insert((protocol, rustix::net::getsockname(&socket)?.try_into()?), socket);
        }
        Ok(sockets)
    }
}
