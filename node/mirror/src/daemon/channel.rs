//! A TCP connection between two members, authenticated and encrypted with Noise and their node keys.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use gossip_core::id::NodeId;
use gossip_core::sign::x25519_public_key;
use mirror_core::Millis;
use rustix::io::Errno;
use rustix::net::RecvFlags;
use snow::{Builder, HandshakeState, StatelessTransportState};

use super::executor::{self, Watched};
use super::system::sleep;
use crate::Config;
use crate::frames::invalid;
use crate::host::{self, Socket as _};

const PATTERN: &str = "Noise_IK_25519_ChaChaPoly_SHA256";
const PROTOCOL: &[u8] = b"starling mirror 1\0";
const MESSAGE_BYTES: usize = u16::MAX as usize;
const TAG_BYTES: usize = 16;
const PAYLOAD_BYTES: usize = MESSAGE_BYTES - TAG_BYTES;
/// Also how long a read waits, until the user of the channel sets another limit.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(3);
/// A peer that accepts no bytes for this long has a stalled disk.
const WRITE_WITHIN: Duration = Duration::from_secs(15);

pub(crate) struct Channel {
    pub(crate) socket: Socket,
    pub(crate) input: Input,
    pub(crate) output: Output,
}

#[derive(Clone, Debug)]
pub(crate) struct Socket(pub(crate) Arc<TcpStream>);

impl host::Socket for Socket {
    fn close(&self) {
        let _already_closed = self.0.shutdown(Shutdown::Both);
    }

    fn set_read_timeout(&self, time: Millis) -> io::Result<()> {
        self.0.set_read_timeout(Some(Duration::from_millis(time)))
    }

    fn set_delivery_timeout(&self, time: Millis) -> io::Result<()> {
        Ok(rustix::net::sockopt::set_tcp_user_timeout(&*self.0, time.try_into().map_err(invalid)?)?)
    }
}

impl From<Channel> for host::Channel {
    fn from(Channel { socket, input, output }: Channel) -> Self {
        Self { socket: Arc::new(socket), input: Box::new(input), output: Box::new(output) }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self.0).read(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
            _ => error,
        })
    }
}

impl Channel {
    pub(crate) fn connect(stream: TcpStream, config: &Config, peer: &NodeId) -> io::Result<Self> {
        let key = x25519_public_key(peer).ok_or_else(|| invalid("invalid node key"))?;
        let mut state = handshake(config, Some(&key)).map_err(invalid)?;
        let socket = prepare(stream)?;
        send_handshake(&socket, &mut state)?;
        receive_handshake(&socket, &mut state)?;
        Self::new(socket, state)
    }

    /// `identify` finds the member that has a public key.
    pub(crate) fn accept(
        stream: TcpStream,
        config: &Config,
        identify: impl FnOnce(&[u8]) -> Option<NodeId>,
    ) -> io::Result<(NodeId, Self)> {
        let (socket, mut state) = (prepare(stream)?, handshake(config, None).map_err(invalid)?);
        receive_handshake(&socket, &mut state)?;
        let peer =
            state.get_remote_static().and_then(identify).ok_or(io::ErrorKind::PermissionDenied)?;
        send_handshake(&socket, &mut state)?;
        Ok((peer, Self::new(socket, state)?))
    }

    fn new(socket: Socket, state: HandshakeState) -> io::Result<Self> {
        let keys = Arc::new(state.into_stateless_transport_mode().map_err(invalid)?);
        let buffer = || vec![0; MESSAGE_BYTES + 2];
        Ok(Self {
            input: Input {
                socket: Watched::new(Arc::clone(&socket.0))?,
                keys: Arc::clone(&keys),
                nonce: 0,
                messages: vec![0; 2 * (MESSAGE_BYTES + 2)],
                received: 0..0,
                plain: buffer(),
                unread: 0..0,
            },
            output: Output {
                socket: socket.clone(),
                keys,
                nonce: 0,
                message: buffer(),
                plain: Vec::new(),
            },
            socket,
        })
    }
}

fn prepare(stream: TcpStream) -> io::Result<Socket> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(HANDSHAKE_WITHIN))?;
    stream.set_write_timeout(Some(WRITE_WITHIN))?;
    Ok(Socket(stream.into()))
}

fn handshake(config: &Config, peer: Option<&[u8; 32]>) -> Result<HandshakeState, snow::Error> {
    let prologue = [PROTOCOL, config.cluster.as_bytes()].concat();
    let builder = Builder::new(PATTERN.parse()?)
        .prologue(&prologue)?
        .local_private_key(&config.private_key)?;
    match peer {
        Some(key) => builder.remote_public_key(key)?.build_initiator(),
        None => builder.build_responder(),
    }
}

fn send_handshake(socket: &Socket, state: &mut HandshakeState) -> io::Result<()> {
    send(socket, &mut [0; 128], |message| state.write_message(&[], message))
}

fn receive_handshake(socket: &Socket, state: &mut HandshakeState) -> io::Result<()> {
    state
        .read_message(receive(&mut socket.clone(), &mut [0; 128])?, &mut [0; 128])
        .map(drop)
        .map_err(invalid)
}

fn send(
    socket: &Socket,
    buffer: &mut [u8],
    fill: impl FnOnce(&mut [u8]) -> Result<usize, snow::Error>,
) -> io::Result<()> {
    executor::share_work();
    let length = fill(&mut buffer[2..]).map_err(invalid)?;
    buffer[..2].copy_from_slice(&u16::try_from(length).map_err(invalid)?.to_be_bytes());
    (&*socket.0).write_all(&buffer[..length + 2])
}

fn closed() -> io::Error {
    io::Error::other("the connection was closed")
}

fn receive<'a>(from: &mut impl Read, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
    let mut length = [0; 2];
    from.read_exact(&mut length).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => closed(),
        _ => error,
    })?;
    let message = buffer
        .get_mut(..u16::from_be_bytes(length).into())
        .ok_or_else(|| invalid("a message is too large"))?;
    from.read_exact(message).map(|()| &*message)
}

/// It waits without a thread.
pub(crate) struct Input {
    socket: Watched<Arc<TcpStream>>,
    keys: Arc<StatelessTransportState>,
    nonce: u64,
    /// With their lengths. The last may be incomplete.
    messages: Vec<u8>,
    received: Range<usize>,
    plain: Vec<u8>,
    unread: Range<usize>,
}

impl Input {
    /// Receives until this many bytes are at hand.
    async fn fill(&mut self, count: usize) -> io::Result<()> {
        if self.received.is_empty() || self.received.start + count > self.messages.len() {
            self.messages.copy_within(self.received.clone(), 0);
            self.received = 0..self.received.len();
        }
        while self.received.len() < count {
            let free = &mut self.messages[self.received.end..];
            match rustix::net::recv(&self.socket.inner, free, RecvFlags::DONTWAIT) {
                Ok((0, _)) => return Err(closed()),
                Ok((length, _)) => self.received.end += length,
                Err(Errno::AGAIN) => {
                    let limit = self.socket.inner.read_timeout()?.unwrap_or(HANDSHAKE_WITHIN);
                    let (input, end) = (pin!(self.socket.readable()), pin!(sleep(limit)));
                    if let Either::Right(_) = select(input, end).await {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns how much of the buffer it has filled.
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            self.fill(2).await?;
            let length = [0, 1].map(|index| self.messages[self.received.start + index]);
            let length = usize::from(u16::from_be_bytes(length));
            self.fill(2 + length).await?;
            let (message, nonce) =
                (&self.messages[self.received.start + 2..][..length], self.nonce);
            (self.received.start, self.nonce) = (self.received.start + 2 + length, nonce + 1);
            if buffer.len() >= length {
                return self.keys.read_message(nonce, message, buffer).map_err(invalid);
            }
            self.unread =
                0..self.keys.read_message(nonce, message, &mut self.plain).map_err(invalid)?;
        }
        let length = (&self.plain[self.unread.clone()]).read(buffer)?;
        self.unread.start += length;
        Ok(length)
    }
}

impl host::Input for Input {
    fn receive<'a>(&'a mut self, buffer: &'a mut [u8]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let mut filled = 0;
            while filled < buffer.len() {
                filled += self.read(&mut buffer[filled..]).await?;
            }
            Ok(())
        })
    }
}

/// Buffers until a flush. A failure closes the connection, so the peer never sees a gap.
pub(crate) struct Output {
    socket: Socket,
    keys: Arc<StatelessTransportState>,
    nonce: u64,
    message: Vec<u8>,
    plain: Vec<u8>,
}

impl Output {
    fn send_message(&mut self, plain: &[u8]) -> io::Result<()> {
        let sent = send(&self.socket, &mut self.message, |message| {
            self.keys.write_message(self.nonce, plain, message)
        });
        self.nonce += 1;
        sent.inspect_err(|_| self.socket.close())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.plain.len() == PAYLOAD_BYTES {
            self.flush()?;
        }
        match bytes.get(..PAYLOAD_BYTES).filter(|_| self.plain.is_empty()) {
            Some(whole) => self.send_message(whole).map(|()| whole.len()),
            None => self.plain.write(&bytes[..bytes.len().min(PAYLOAD_BYTES - self.plain.len())]),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut plain = std::mem::take(&mut self.plain);
        let sent = if plain.is_empty() { Ok(()) } else { self.send_message(&plain) };
        plain.clear();
        self.plain = plain;
        sent
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::id::ClusterId;
    use gossip_core::sign::Key;

    use super::*;
    use crate::daemon::system::block_on;

    /// What node 1, which knows only node 2, receives from a client that expects `server`.
    fn exchange(client: u8, server: u8, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let (listen, key) = (listener.local_addr()?, |seed| Key::from_seed([seed; 32]));
        let config = |seed| Config {
            node: key(seed).id(),
            cluster: ClusterId::new([0; _]),
            private_key: key(seed).x25519_private_key(),
            listen,
            commit: String::new(),
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut channel = Channel::connect(
                    TcpStream::connect(listen)?,
                    &config(client),
                    &key(server).id(),
                )?;
                channel.output.write_all(bytes).and_then(|()| channel.output.flush())
            });
            let identify =
                |found: &[u8]| (x25519_public_key(&key(2).id())? == found).then(|| key(2).id());
            let mut received = vec![0; bytes.len()];
            let (_, mut channel) = Channel::accept(listener.accept()?.0, &config(1), identify)?;
            block_on(host::Input::receive(&mut channel.input, &mut received)).map(|()| received)
        })
    }

    #[test]
    fn only_members_connect_and_only_to_the_node_that_they_mean() {
        let bytes: Vec<u8> = (0..=250).cycle().take(200_000).collect();
        assert_eq!(exchange(2, 1, &bytes).expect("a connection"), bytes);
        assert!(exchange(3, 1, &bytes).is_err());
        assert!(exchange(2, 3, &bytes).is_err());
    }
}
