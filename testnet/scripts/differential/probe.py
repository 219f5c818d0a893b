"""Observes the test's containers through /proc, so that no engine reports on itself."""

import ctypes
import os
import re
import select
import socket
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from ..common import Failure, run
from ..common.images import busybox_layer, write_images
from ..common.recipes import BUSYBOX_CONFIG
from .project import IMAGES, PLACES, SERVERS

ABSENT = "(absent)"
CONNECT_SECONDS = 0.1
# `serve TAG SERVICE` counts its starts, and answers each connection with its arguments.
IMAGE_FILES = """
mkdir layer named anonymous
echo from-image >named/file
cat >bin/serve <<'END'
#!/bin/sh
trap 'exit 0' TERM
printf + >>/starts
/bin/nc -ll -p 80 -e /bin/echo "$1" "$2" &
wait
END
chmod +x bin/serve
"""
CALL_NAMES = 'for name; do echo "$name=$(nc -w 1 "$name" 80)" & done; wait'


def image_archive() -> Path:
    configs: list[dict[str, object]] = [
        {**BUSYBOX_CONFIG},
        {**BUSYBOX_CONFIG, "Volumes": {"/anonymous": {}}},
    ]
    images = {
        name: ([busybox_layer(f"{IMAGE_FILES}echo {name} >version")], config)
        for name, config in zip(IMAGES, configs, strict=True)
    }
    return write_images("differential", images)


@dataclass(frozen=True)
class Container:
    tag: str
    service: str
    process: Path

    def facts(self, project: str, peers: Sequence["Container"]) -> dict[str, str]:
        """Raises `OSError` or `Failure` if the container is starting or has exited."""
        root = self.process / "root"
        variables = sorted((self.process / "environ").read_text().split("\0"))
        facts = {
            **self._call_names(project),
            "reaches by address": self._call_addresses(peers),
            "image": (root / "version").read_text().strip(),
            "process": "created" if (root / "starts").read_text() == "+" else "restarted",
            "environment": " ".join(v for v in variables if v.startswith(("VALUE=", "EDITED="))),
        }
        for place in PLACES:
            file = Path(f"{root}{place}/file")
            facts[place] = file.read_text().strip() if file.exists() else ABSENT
            nearest = next(path for path in (file, file.parent, root) if path.exists())
            facts[f"{place} access"] = "ro" if os.statvfs(nearest).f_flag & os.ST_RDONLY else "rw"
        return facts

    def addresses(self) -> set[str]:
        routes = (self.process / "net/fib_trie").read_text()
        return set(re.findall(r"([\d.]+)\n\s+/32 host LOCAL", routes))

    def _call_names(self, project: str) -> dict[str, str]:
        names = [name + end for name in SERVERS for end in ("", "-alias", f".{project}_front")]
        enter = ["nsenter", "--target", self.process.name, "--net", "--root", "--wd"]
        output = run(*enter, "/bin/sh", "-c", CALL_NAMES, "sh", "127.0.0.1", *names).stdout
        answers = dict(line.split("=") for line in output.splitlines())
        if not answers.pop("127.0.0.1"):
            raise Failure(f"{self.service} does not listen")
        return {
            f"calls {name}": answer.removeprefix(f"{self.tag} ") or ABSENT
            for name, answer in answers.items()
        }

    def _call_addresses(self, peers: Sequence["Container"]) -> str:
        own = self.addresses()
        targets = [(peer, address) for peer in peers for address in peer.addresses() - own]
        reached = set()
        # The pool's thread enters the container's network, and ends with the block.
        with ThreadPoolExecutor(1) as thread, ExitStack() as sockets:
            thread.submit(self._enter_network).result()
            pending = {}
            for peer, address in targets:
                connection = sockets.enter_context(thread.submit(socket.socket).result())
                connection.setblocking(False)
                connection.connect_ex((address, 80))
                pending[connection] = peer
            deadline = time.monotonic() + CONNECT_SECONDS
            for connection, peer in pending.items():
                if peer not in reached:
                    select.select([], [connection], [], max(deadline - time.monotonic(), 0))
                    with suppress(OSError):
                        connection.getpeername()
                        reached.add(peer)
        return " ".join(sorted(peer.service for peer in reached))

    def _enter_network(self) -> None:
        with (self.process / "ns/net").open("rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
                raise OSError(ctypes.get_errno(), "setns failed")


def containers(tag: str) -> list[Container]:
    """Return the containers that run `serve` with this tag, on any host."""
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError), open(f"/proc/{pid}/cmdline", errors="replace") as file:
            argv = file.read().split("\0")
            if argv[1:3] == ["/bin/serve", tag]:
                process = Path("/proc", pid)
                if re.search(r"NSpid:.*\t1\n", (process / "status").read_text()):
                    found.append(Container(tag, argv[3], process))
    return found


def call_port(address: str, port: int) -> str:
    with suppress(OSError), socket.create_connection((address, port), timeout=1) as connection:
        return connection.recv(200).decode().strip() or ABSENT
    return ABSENT
