"""What another machine on the hosts' LAN sees. This process is that machine, and the gateway."""

import ctypes
import json
import select
import socket
import struct
import threading
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import groupby

from ..common import run
from ..common.hosts import GATEWAY

BRIDGE = "lan"
SUBNET = "192.0.2.0/24"
ETH_P_ALL, ETH_P_ARP = 0x0003, 0x0806
SO_ATTACH_FILTER = 26
ARP_REQUEST, ARP_REPLY = 1, 2
# Destination, source and type; formats and operation; sender's and target's MAC and address.
ARP_FRAME = struct.Struct("!6s6sH 6sH 6s4s6s4s")
ETHERNET_AND_IPV4 = bytes.fromhex("0001 0800 06 04")
# Classic BPF: load the frame's type, and accept only ARP.
ARP_FILTER = [(0x28, 0, 0, 12), (0x15, 0, 1, ETH_P_ARP), (0x06, 0, 0, 64), (0x06, 0, 0, 0)]
REQUEST_INTERVAL = 0.02


def dig(server: str, *query: str, port: int = 53) -> str:
    """Send one query over UDP, and return the answer."""
    options = ["+short", "+time=1", "+tries=1", "-p", str(port)]
    return run("dig", *options, f"@{server}", *query).stdout.strip().strip('"')


def cached_mac(address: str) -> str:
    [neighbour] = json.loads(run("ip", "-json", "neighbour", "show", address).stdout)
    return str(neighbour["lladdr"])


class ArpWatch:
    """Asks for an address continuously, and records the switch port of each reply.

    The MAC address moves with a container, so only the port identifies the host.
    """

    def __init__(self, address: str, ports: Collection[str]) -> None:
        self._address = socket.inet_aton(address)
        self._ports = ports
        self._replies: list[str] = []
        # The hosts that sent a gratuitous ARP.
        self.announcers: set[str] = set()

    @property
    def holders(self) -> list[str]:
        """The hosts that replied, in order. Two that have the address at once alternate."""
        return [host for host, _ in groupby(list(self._replies))]

    @contextmanager
    def running(self) -> Iterator[None]:
        stop = threading.Event()
        with _arp_socket() as link, ThreadPoolExecutor(1) as pool:
            watcher = pool.submit(self._watch, link, stop)
            try:
                yield
            finally:
                stop.set()
                watcher.result()

    def _watch(self, link: socket.socket, stop: threading.Event) -> None:
        [bridge] = json.loads(run("ip", "-json", "link", "show", BRIDGE).stdout)
        mac = bytes.fromhex(bridge["address"].replace(":", ""))
        header = (b"\xff" * 6, mac, ETH_P_ARP, ETHERNET_AND_IPV4, ARP_REQUEST)
        request = ARP_FRAME.pack(*header, mac, socket.inet_aton(GATEWAY), bytes(6), self._address)
        while not stop.wait(REQUEST_INTERVAL):
            link.sendto(request, (BRIDGE, ETH_P_ARP))
            while select.select([link], [], [], 0)[0]:
                frame, (port, _, direction, *_) = link.recvfrom(ARP_FRAME.size)
                if port in self._ports and direction != socket.PACKET_OUTGOING:
                    self._record(port, frame)

    def _record(self, port: str, frame: bytes) -> None:
        *_, operation, _, sender, _, target = ARP_FRAME.unpack(frame)
        if sender == target == self._address:
            self.announcers.add(port)
        elif sender == self._address and operation == ARP_REPLY:
            self._replies.append(port)


def _arp_socket() -> socket.socket:
    """Only a socket for all protocols sees a frame before the bridge takes it from its port."""
    link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *op) for op in ARP_FILTER))
    program = struct.pack("HP", len(ARP_FILTER), ctypes.addressof(code))
    link.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)
    # Frames of any type may have arrived before the filter.
    while select.select([link], [], [], 0)[0]:
        link.recv(1)
    return link
