//! WireGuard in this process: boringtun between a TUN device and a UDP socket, one thread for each
//! direction.
//!
//! Both ends use segmentation offloads, so one system call moves up to 64 KiB.
//!
//! Invariant: a packet reaches the TUN device only if its source is allowed for the peer that
//! encrypted it. Memory use does not depend on what arrives.

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::thread;
use std::time::Duration;

use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use rustix::net::sockopt;
use tun_rs::{DeviceBuilder, GROTable, IDEAL_BATCH_SIZE, SyncDevice, VIRTIO_NET_HDR_LEN};

use super::TunnelPeer;
use crate::net::Subnet;
use crate::net::overlay::mtu::MTU;
use crate::net::overlay::router::TUNNEL;

/// Above this many handshakes a second, a sender must first prove its address.
const HANDSHAKES_PER_SECOND: u64 = 200;
/// Larger than any packet, encrypted or not.
const PACKET_BYTES: usize = 2048;
/// The largest offloaded packet, with its header.
const BATCH_BYTES: usize = (64 << 10) + 2 * VIRTIO_NET_HDR_LEN;
/// The largest payload of one UDP send, and the most packets that the kernel joins.
const SEND_BYTES_MAX: usize = 65_000;
const SEGMENTS_MAX: usize = 64;
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// What encryption adds to a packet.
const OVERHEAD: usize = 32;
/// Message types of WireGuard.
const COOKIE_REPLY: u8 = 3;
const DATA: u8 = 4;
const WAKE_TRIES: u32 = 2000;
/// No peer has this address.
const UNROUTED: (Ipv4Addr, u16) = (Ipv4Addr::new(169, 254, 1, 2), 9);
/// Keeps a persistent error from using a whole processor.
const ERROR_PAUSE: Duration = Duration::from_millis(1);

pub(in crate::net::overlay) struct Userspace {
    shared: Arc<Shared>,
    next_index: u32,
}

struct Shared {
    secret: StaticSecret,
    public: PublicKey,
    limiter: Arc<RateLimiter>,
    socket: UdpSocket,
    is_ipv6: bool,
    udp: UdpSocketState,
    tun: SyncDevice,
    peers: RwLock<Peers>,
    is_detached: AtomicBool,
}

#[derive(Default)]
struct Peers {
    /// By the upper 24 bits of their session indices.
    by_index: HashMap<u32, Mutex<Peer>>,
    by_key: HashMap<[u8; 32], u32>,
    /// The longest prefix comes first.
    routes: Vec<(u8, HashMap<Ipv4Addr, u32>)>,
}

struct Peer {
    tunn: Tunn,
    /// Where it was heard last, and at which address of this host.
    endpoint: Option<(SocketAddr, Option<IpAddr>)>,
}

impl Peers {
    fn route(&self, address: Ipv4Addr) -> Option<u32> {
        self.routes
            .iter()
            .find_map(|(prefix, all)| all.get(&Subnet::around(address, *prefix).base()).copied())
    }

    fn lock(&self, index: u32) -> Option<MutexGuard<'_, Peer>> {
        Some(self.by_index.get(&index)?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Userspace {
    pub(super) fn open(secret_key: [u8; 32], socket: UdpSocket) -> io::Result<Self> {
        let tun = DeviceBuilder::new().name(TUNNEL).mtu(MTU).offload(true).build_sync()?;
        let udp = UdpSocketState::new((&socket).into())?;
        socket.set_nonblocking(false)?;
        let _ = sockopt::set_socket_recv_buffer_size_force(&socket, SOCKET_BUFFER_BYTES);
        let _ = sockopt::set_socket_send_buffer_size_force(&socket, SOCKET_BUFFER_BYTES);
        let secret = StaticSecret::from(secret_key);
        let public = PublicKey::from(&secret);
        let limiter = Arc::new(RateLimiter::new(&public, HANDSHAKES_PER_SECOND));
        let (is_ipv6, peers) = (socket.local_addr()?.is_ipv6(), RwLock::default());
        let shared = Arc::new(Shared {
            secret,
            public,
            limiter,
            socket,
            is_ipv6,
            udp,
            tun,
            peers,
            is_detached: false.into(),
        });
        for (name, run) in
            [("encrypt", Shared::encrypt as fn(&Shared)), ("decrypt", Shared::decrypt)]
        {
            let shared = Arc::clone(&shared);
            thread::Builder::new().name(name.to_owned()).spawn(move || run(&shared))?;
        }
        Ok(Self { shared, next_index: 0 })
    }

    /// Ends both threads, and leaves the interface with its routes to another daemon.
    pub(in crate::net::overlay) fn detach(self) {
        let _ = self.shared.tun.persist();
        self.shared.is_detached.store(true, Ordering::Relaxed);
        // Each thread is woken from its read.
        let wake = || {
            self.shared.socket.send_to(&[0], self.shared.socket.local_addr()?).or_else(|_| {
                self.shared
                    .socket
                    .send_to(&[0], (Ipv4Addr::LOCALHOST, self.shared.socket.local_addr()?.port()))
            })?;
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.set_nonblocking(true)?;
            let socket = tokio::net::UdpSocket::from_std(socket)?;
            socket.bind_device(Some(TUNNEL.as_bytes()))?;
            socket.into_std()?.send_to(&[0], UNROUTED)
        };
        for _ in (0..WAKE_TRIES).take_while(|_| Arc::strong_count(&self.shared) > 1) {
            let _tried_again = wake();
            thread::sleep(ERROR_PAUSE);
        }
    }

    pub(super) fn set_peers(&mut self, wanted: &[TunnelPeer]) {
        let shared = &self.shared;
        let mut peers = shared.peers.write().unwrap_or_else(PoisonError::into_inner);
        let mut before = std::mem::take(&mut *peers);
        let mut routes = std::collections::BTreeMap::<u8, HashMap<_, _>>::new();
        for TunnelPeer { key, allowed } in wanted {
            let kept = before.by_key.get(key).and_then(|index| before.by_index.remove_entry(index));
            let (index, peer) = kept.unwrap_or_else(|| {
                self.next_index = (self.next_index + 1) % (1 << 24);
                let tunn = shared.tunn(key, self.next_index);
                (self.next_index, Mutex::new(Peer { tunn, endpoint: None }))
            });
            peers.by_index.insert(index, peer);
            peers.by_key.insert(*key, index);
            for range in allowed {
                routes.entry(range.prefix()).or_default().insert(range.base(), index);
            }
        }
        peers.routes = routes.into_iter().rev().collect();
    }

    /// The new state also reads the wall clock again, which boringtun does only once.
    pub(super) fn reset(&self, key: &[u8; 32]) {
        let peers = self.shared.peers();
        if let Some(&index) = peers.by_key.get(key)
            && let Some(mut peer) = peers.lock(index)
        {
            peer.tunn = self.shared.tunn(key, index);
        }
    }

    /// Sends one handshake to all candidates. The peer answers the first that arrives.
    pub(super) fn dial(&self, key: &[u8; 32], endpoints: &[SocketAddr]) {
        let peers = self.shared.peers();
        let Some(mut peer) = peers.by_key.get(key).and_then(|index| peers.lock(*index)) else {
            return;
        };
        let mut buffer = [0; PACKET_BYTES];
        if let TunnResult::WriteToNetwork(packet) =
            peer.tunn.format_handshake_initiation(&mut buffer, true)
        {
            for to in peer.endpoint.map(|(last, _)| last).iter().chain(endpoints) {
                self.shared.send(Some((*to, None)), packet, None);
            }
        }
    }

    pub(super) fn tick(&self) {
        self.shared.limiter.reset_count();
        let (peers, mut buffer) = (self.shared.peers(), [0; PACKET_BYTES]);
        for mut peer in peers.by_index.keys().filter_map(|index| peers.lock(*index)) {
            if let TunnResult::WriteToNetwork(packet) = peer.tunn.update_timers(&mut buffer) {
                self.shared.send(peer.endpoint, packet, None);
            }
            if peer.tunn.time_since_last_handshake().is_some() {
                self.shared.send_queued(&mut peer);
            }
        }
    }
}

impl Shared {
    fn tunn(&self, key: &[u8; 32], index: u32) -> Tunn {
        let limiter = Some(Arc::clone(&self.limiter));
        Tunn::new(self.secret.clone(), (*key).into(), None, None, index, limiter)
    }

    fn peers(&self) -> RwLockReadGuard<'_, Peers> {
        self.peers.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// A datagram that cannot be sent is lost like any other.
    fn send(
        &self,
        to: Option<(SocketAddr, Option<IpAddr>)>,
        contents: &[u8],
        segment_size: Option<usize>,
    ) {
        let Some((mut destination, src_ip)) = to else { return };
        if let (IpAddr::V4(four), true) = (destination.ip(), self.is_ipv6) {
            destination.set_ip(four.to_ipv6_mapped().into());
        }
        let transmit = Transmit { destination, ecn: None, contents, segment_size, src_ip };
        let _ = self.udp.try_send((&self.socket).into(), &transmit);
    }

    fn encrypt(&self) {
        let (mut whole, mut sizes) = (vec![0; BATCH_BYTES], [0; IDEAL_BATCH_SIZE]);
        let mut packets = vec![[0; PACKET_BYTES - OVERHEAD]; IDEAL_BATCH_SIZE];
        let mut sealed = vec![0; SEND_BYTES_MAX + PACKET_BYTES];
        while !self.is_detached.load(Ordering::Relaxed) {
            // The packets of one read belong to one flow. All but the last have the same size.
            let Ok(count) = self.tun.recv_multiple(&mut whole, &mut packets, &mut sizes, 0) else {
                thread::sleep(ERROR_PAUSE);
                continue;
            };
            let Some(IpAddr::V4(to)) = Tunn::dst_address(&packets[0][..sizes[0]]) else { continue };
            let peers = self.peers();
            let Some(index) = peers.route(to) else { continue };
            let segment = sizes[0] + OVERHEAD;
            let per_send = (SEND_BYTES_MAX / segment).min(self.udp.max_gso_segments()).max(1);
            for (packets, sizes) in packets[..count].chunks(per_send).zip(sizes.chunks(per_send)) {
                let Some(mut peer) = peers.lock(index) else { break };
                let mut length = 0;
                for (packet, size) in packets.iter().zip(sizes) {
                    if let TunnResult::WriteToNetwork(it) =
                        peer.tunn.encapsulate(&packet[..*size], &mut sealed[length..])
                    {
                        length += it.len();
                    }
                }
                let endpoint = peer.endpoint.filter(|_| length > 0);
                drop(peer);
                self.send(
                    endpoint,
                    &sealed[..length],
                    (packets.len() > 1 && length > segment).then_some(segment),
                );
            }
        }
    }

    fn decrypt(&self) {
        let (mut received, mut meta) = (vec![0; BATCH_BYTES], [RecvMeta::default()]);
        let mut packets: Vec<Vec<u8>> =
            (0..SEGMENTS_MAX).map(|_| Vec::with_capacity(BATCH_BYTES)).collect();
        let mut table = GROTable::default();
        while !self.is_detached.load(Ordering::Relaxed) {
            if self
                .udp
                .recv((&self.socket).into(), &mut [IoSliceMut::new(&mut received)], &mut meta)
                .is_err()
            {
                thread::sleep(ERROR_PAUSE);
                continue;
            }
            let [RecvMeta { addr, len, stride, dst_ip, .. }] = meta;
            if stride == 0 || stride > PACKET_BYTES {
                continue;
            }
            for datagrams in received[..len].chunks(stride * SEGMENTS_MAX) {
                let (peers, mut count) = (self.peers(), 0);
                for datagram in datagrams.chunks(stride) {
                    count += usize::from(self.open(
                        &peers,
                        (addr, dst_ip),
                        datagram,
                        &mut packets[count],
                    ));
                }
                drop(peers);
                let _ =
                    self.tun.send_multiple(&mut table, &mut packets[..count], VIRTIO_NET_HDR_LEN);
            }
        }
    }

    /// Handles one datagram. True if `packet` now holds a packet for the TUN device.
    fn open(
        &self,
        peers: &Peers,
        from: (SocketAddr, Option<IpAddr>),
        datagram: &[u8],
        packet: &mut Vec<u8>,
    ) -> bool {
        let Some(index) = self.sender(peers, from, datagram) else { return false };
        let Some(mut peer) = peers.lock(index) else { return false };
        // A handshake is answered from this buffer, and nothing is longer than what it answers.
        packet.resize(VIRTIO_NET_HDR_LEN + datagram.len(), 0);
        match peer.tunn.decapsulate(Some(from.0.ip()), datagram, &mut packet[VIRTIO_NET_HDR_LEN..])
        {
            TunnResult::WriteToTunnelV4(plain, source) => {
                let length = VIRTIO_NET_HDR_LEN + plain.len();
                packet.truncate(length);
                peer.endpoint = Some(from);
                peers.route(source) == Some(index)
            }
            TunnResult::WriteToNetwork(reply) => {
                self.send(Some(from), reply, None);
                if reply[0] != COOKIE_REPLY {
                    peer.endpoint = Some(from);
                }
                // The initiator confirms a handshake with an empty data packet.
                if reply[0] == DATA {
                    self.send_queued(&mut peer);
                }
                false
            }
            TunnResult::Done | TunnResult::Err(_) | TunnResult::WriteToTunnelV6(..) => false,
        }
    }

    /// Sends the packets that waited for a handshake.
    fn send_queued(&self, peer: &mut Peer) {
        let mut buffer = [0; PACKET_BYTES];
        while let TunnResult::WriteToNetwork(packet) = peer.tunn.decapsulate(None, &[], &mut buffer)
        {
            self.send(peer.endpoint, packet, None);
        }
    }

    /// The peer that a datagram claims to come from.
    fn sender(
        &self,
        peers: &Peers,
        from: (SocketAddr, Option<IpAddr>),
        datagram: &[u8],
    ) -> Option<u32> {
        match self.limiter.verify_packet(Some(from.0.ip()), datagram, &mut [0; 64]) {
            Ok(Packet::PacketData(it)) => Some(it.receiver_idx >> 8),
            Ok(Packet::HandshakeResponse(it)) => Some(it.receiver_idx >> 8),
            Ok(Packet::PacketCookieReply(it)) => Some(it.receiver_idx >> 8),
            Ok(Packet::HandshakeInit(it)) => {
                let half = parse_handshake_anon(&self.secret, &self.public, &it).ok()?;
                peers.by_key.get(&half.peer_static_public).copied()
            }
            Err(TunnResult::WriteToNetwork(cookie)) => {
                self.send(Some(from), cookie, None);
                None
            }
            Err(_) => None,
        }
    }
}
