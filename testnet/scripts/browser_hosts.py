"""Runs three hosts that can lose power, for the dashboard's browser tests.

It prints one JSON line that describes them, and then answers each JSON line with one. It uses the
caller's network namespace, so that the caller's browser reaches the hosts.
"""

import json
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from .backups.repositories import Repository as Store
from .backups.repositories import install_sshd, sftp_repository
from .common import (
    Failure,
    apt_install,
    argument_parser,
    image_archive,
    run,
    run_main,
    scratch_dir,
)
from .common.hosts import HOST_PACKAGES, Host, host_cluster, partitioned, wait_for_members
from .pair.hosts import Rebootable
from .updates.repository import Repository, git_server

HOSTS = 3
HTTPS_PORT = 7829


@contextmanager
def rebooting(hosts: Sequence[Rebootable]) -> Iterator[None]:
    """Power-cycle each host whose agent asks for a reboot."""
    done = threading.Event()

    def watch() -> None:
        while not done.wait(0.2):
            for host in (host for host in hosts if host.wants_reboot):
                host.go_down()
                host.boot()

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def ssh_login(url: str, key: Path, known_hosts: Path) -> dict[str, str]:
    return {"url": url, "key": key.read_text(), "knownHosts": known_hosts.read_text()}


def describe(hosts: Sequence[Host], git: Repository, store: Store) -> dict[str, object]:
    keys = store.password_file.parent
    return {
        "origins": {host.name: f"https://{host.address}:{HTTPS_PORT}" for host in hosts},
        "git": ssh_login(git.url, git.directory / "key", git.directory / "hosts"),
        "store": ssh_login(store.url, keys / "client", keys / "known_hosts"),
        "backupFlags": [store.url, *map(str, store.access)],
    }


def perform(
    command: dict[str, Any], hosts: Sequence[Rebootable], git: Repository, partitions: ExitStack
) -> str:
    if "push" in command:
        return git.push(command["push"])
    (host,) = (host for host in hosts if host.name == command["host"])
    match command["action"]:
        case "cli":
            return host.cli(*command["args"]).stdout.strip()
        case "power-off":
            host.power_off()
        case "boot":
            host.boot()
            wait_for_members(hosts)
        case "isolate":
            partitions.enter_context(partitioned(host))
        case "reconnect":
            partitions.close()
            wait_for_members(hosts)
        case "allow-reboot":
            host.allow_reboot()
        case other:
            raise ValueError(f"no action {other}")
    return ""


def serve(binary: Path, archive: Path) -> None:
    with ExitStack() as stack:
        scratch = stack.enter_context(scratch_dir())
        stack.callback(run, "ip", "link", "delete", "lan", check=False)
        flags = [f"--http-listen=0.0.0.0:{HTTPS_PORT}"]
        cluster = host_cluster(binary, HOSTS, scratch, flags=flags, kinds=[Rebootable] * HOSTS)
        hosts = [host for host in stack.enter_context(cluster) if isinstance(host, Rebootable)]
        hosts[0].cli("image", "load", "-i", archive)
        git = stack.enter_context(git_server(scratch / "git"))
        store = stack.enter_context(sftp_repository(scratch))
        stack.enter_context(rebooting(hosts))
        partitions = stack.enter_context(ExitStack())
        print(json.dumps({"output": describe(hosts, git, store)}), flush=True)
        for line in sys.stdin:
            try:
                reply = {"output": perform(json.loads(line), hosts, git, partitions)}
            except Failure as error:
                reply = {"error": str(error)}
            print(json.dumps(reply), flush=True)


def main() -> int:
    parser = argument_parser("browser hosts", __doc__)
    parser.add_argument("--install", action="store_true", help="only install what the hosts need")
    args = parser.parse_args()
    apt_install("git", "openssh-client", "openssh-server", "restic", *HOST_PACKAGES)
    install_sshd()
    archive = image_archive("busybox")
    if not args.install:
        serve(args.starling, archive)
    return 0


if __name__ == "__main__":
    run_main(main)
