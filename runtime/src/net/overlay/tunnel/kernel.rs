//! The kernel's WireGuard, configured over generic netlink.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;

use libc::NETLINK_GENERIC;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NetlinkDeserializable as _, NetlinkHeader};
use netlink_packet_generic::GenlMessage;
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute,
    WireguardCmd, WireguardDeviceFlags, WireguardMessage, WireguardPeer,
    WireguardPeerAttribute as Attribute, WireguardPeerFlags,
};

use super::TunnelPeer;
use crate::net::Subnet;
use crate::net::overlay::mtu::MTU;
use crate::net::overlay::router::TUNNEL;
use crate::net::wire::{Wire, WireError};

pub(in crate::net::overlay) struct Kernel {
    wire: Wire,
    family: u16,
    /// Each peer's allowed addresses, and how often it was dialed.
    peers: BTreeMap<[u8; 32], (Vec<Subnet>, usize)>,
}

impl Kernel {
    /// Creates the interface in the calling thread's namespace. WireGuard puts its socket into the
    /// namespace that the request came from.
    pub(super) fn create(host: &mut Wire) -> Result<(), WireError> {
        let own = File::open("/proc/thread-self/ns/net").map_err(WireError::Socket)?;
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(TUNNEL.to_owned()),
            LinkAttribute::Mtu(MTU.into()),
            LinkAttribute::NetNsFd(own.as_raw_fd()),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)]),
        ];
        host.ask(NLM_F_CREATE | NLM_F_EXCL, RouteNetlinkMessage::NewLink(message))
    }

    pub(super) fn open(secret_key: [u8; 32], port: u16) -> Result<Self, WireError> {
        let mut wire = Wire::open(NETLINK_GENERIC)?;
        let nlas = vec![GenlCtrlAttrs::FamilyName("wireguard".to_owned())];
        let mut question =
            GenlMessage::from_payload(GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas });
        question.finalize();
        let answer = wire.get(question)?;
        let answer = GenlMessage::<GenlCtrl>::deserialize(&NetlinkHeader::default(), &answer.body);
        let family = answer.into_iter().flat_map(|it| it.payload.nlas).find_map(|it| match it {
            GenlCtrlAttrs::FamilyId(id) => Some(id),
            _ => None,
        });
        let mut kernel =
            Self { wire, family: family.ok_or(WireError::Garbled)?, peers: BTreeMap::new() };
        kernel.set(vec![
            WireguardAttribute::PrivateKey(secret_key),
            WireguardAttribute::ListenPort(port),
            WireguardAttribute::Flags(WireguardDeviceFlags::ReplacePeers),
        ])?;
        Ok(kernel)
    }

    fn set(&mut self, mut attributes: Vec<WireguardAttribute>) -> Result<(), WireError> {
        attributes.insert(0, WireguardAttribute::IfName(TUNNEL.to_owned()));
        let mut message = GenlMessage::from_payload(WireguardMessage {
            cmd: WireguardCmd::SetDevice,
            attributes,
        });
        message.set_resolved_family_id(self.family);
        message.finalize();
        self.wire.ask(0, message)
    }

    fn remove(&mut self, key: [u8; 32]) -> Result<(), WireError> {
        let peer = vec![Attribute::PublicKey(key), Attribute::Flags(WireguardPeerFlags::RemoveMe)];
        self.set(vec![WireguardAttribute::Peers(vec![WireguardPeer(peer)])])
    }

    fn put(
        &mut self,
        key: [u8; 32],
        allowed: &[Subnet],
        endpoint: Option<SocketAddr>,
    ) -> Result<(), WireError> {
        let range = |it: &Subnet| {
            WireguardAllowedIp(vec![
                WireguardAllowedIpAttr::Family(WireguardAddressFamily::Ipv4),
                WireguardAllowedIpAttr::IpAddr(it.base().into()),
                WireguardAllowedIpAttr::Cidr(it.prefix()),
            ])
        };
        let mut peer = vec![
            Attribute::PublicKey(key),
            Attribute::Flags(WireguardPeerFlags::ReplaceAllowedIps),
            Attribute::AllowedIps(allowed.iter().map(range).collect()),
        ];
        peer.extend(endpoint.map(Attribute::Endpoint));
        self.set(vec![WireguardAttribute::Peers(vec![WireguardPeer(peer)])])
    }

    pub(super) fn set_peers(&mut self, peers: Vec<TunnelPeer>) -> Result<(), WireError> {
        let gone = self.peers.keys().filter(|key| peers.iter().all(|it| it.key != **key));
        for key in gone.copied().collect::<Vec<_>>() {
            self.remove(key)?;
            self.peers.remove(&key);
        }
        for TunnelPeer { key, allowed } in peers {
            if self.peers.get(&key).is_none_or(|(before, _)| *before != allowed) {
                self.put(key, &allowed, None)?;
                self.peers.entry(key).or_default().0 = allowed;
            }
        }
        Ok(())
    }

    /// A peer has one endpoint, so the candidates take turns. Adding the peer again drops its stale
    /// session, and the next probe then starts a handshake.
    pub(super) fn dial(&mut self, key: &[u8; 32], endpoints: &[SocketAddr]) {
        let Some((allowed, dials)) = self.peers.get_mut(key) else { return };
        let (allowed, endpoint) = (allowed.clone(), endpoints.iter().cycle().nth(*dials).copied());
        *dials = (*dials + 1) % endpoints.len().max(1);
        if self.remove(*key).and_then(|()| self.put(*key, &allowed, endpoint)).is_err() {
            // The next change of the peers adds it again.
            self.peers.remove(key);
        }
    }
}
