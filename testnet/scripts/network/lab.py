"""What surrounds the cluster: a resolver, a certificate authority, NAT and packet filters."""

import json
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from ..common import Arg, Failure, run, wait_until
from ..common.hosts import GATEWAY, Host

OUTSIDE_NAME = "outside.test"
OUTSIDE_ADDRESS = "192.0.2.200"
ACME_DIRECTORY = f"https://{GATEWAY}:14000/dir"
ACME_ROOT = f"https://{GATEWAY}:15000/roots/0"

NAT = """table ip nat {
    chain postrouting { type nat hook postrouting priority 100; oifname eth0 masquerade; }
    chain input { type filter hook input priority 0; iifname eth0 drop; }
    chain forward { type filter hook forward priority 0; iifname eth0 ct state new drop; }
}
"""

Process = subprocess.Popen[str]


@contextmanager
def background(*argv: Arg, log: Path | None = None) -> Iterator[Process]:
    """Run a command during the block. Its output goes to `log`, or else to a pipe."""
    with (log or Path("/dev/null")).open("w") as file:
        output = file if log else subprocess.PIPE
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", *argv],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.STDOUT,
            text=True,
        )
    with process:
        try:
            yield process
        finally:
            process.kill()


class NatHost(Host):
    """A host with a private address, behind a router that has the host's place on the bridge."""

    router: Process

    def power_on(self) -> None:
        super().power_on()
        # The router ends when its input closes, so it cannot outlive the script.
        self.router = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo; exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.router.stdout
        self.router.stdout.readline()
        pid = str(self.router.pid)
        # Only the network namespace is entered, so that the router's pid is visible.
        host = [*self.prefix[:4], "ip", "-batch", "-"]
        outside = f"link set eth0 netns {pid}\nlink add eth0 type veth peer name inside netns {pid}"
        inside = "link set eth0 up\naddress add 172.16.0.2/24 dev eth0"
        run(*host, stdin=f"{outside}\n{inside}\nroute add default via 172.16.0.1\n")
        script = f"""
            ip address add {self.address}/24 dev eth0; ip link set eth0 up
            ip address add 172.16.0.1/24 dev inside; ip link set inside up
            echo 1 >/proc/sys/net/ipv4/ip_forward; nft -f -
        """
        run("nsenter", "-t", pid, "-n", "sh", "-ec", script, stdin=NAT)

    def power_off(self) -> None:
        if self.powered:
            super().power_off()
            self.router.communicate(timeout=60)


@contextmanager
def dropping(*matches: str) -> Iterator[None]:
    """Drop the packets between hosts that match one of these nftables expressions."""
    rules = "".join(f"{match} drop; " for match in matches)
    chain = f"chain forward {{ type filter hook forward priority 0; {rules}}}"
    run("nft", "-f", "-", stdin=f"table bridge faults {{\n{chain}\n}}\n")
    try:
        yield
    finally:
        run("nft", "delete table bridge faults")


@contextmanager
def own_resolv_conf(scratch: Path) -> Iterator[None]:
    """Point this mount namespace, and hosts created later, to the test's resolver alone."""
    upper, work = scratch / "etc", scratch / "etc-work"
    upper.mkdir()
    work.mkdir()
    (upper / "resolv.conf").write_text(f"nameserver {GATEWAY}\n")
    # In a container this file is a mount, which the overlay would hide.
    (upper / "hosts").write_text(Path("/etc/hosts").read_text())
    # A bind mount would follow a link into /run, which each host covers.
    options = f"lowerdir=/etc,upperdir={upper},workdir={work}"
    run("mount", "-t", "overlay", "-o", options, "overlay", "/etc")
    try:
        yield
    finally:
        run("umount", "--lazy", "/etc")


@contextmanager
def resolver(scratch: Path, records: Mapping[str, str]) -> Iterator[None]:
    """Serve these names with dnsmasq. All other names do not exist."""
    options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]
    options += ["--bind-interfaces", f"--listen-address={GATEWAY}"]
    (scratch / "names").mkdir(exist_ok=True)
    options += [f"--hostsdir={scratch / 'names'}"]
    options += [f"--host-record={name},{address}" for name, address in records.items()]
    with background("dnsmasq", *options, log=scratch / "dnsmasq.log"):
        query = ["dig", "+short", "+time=1", "+tries=1", f"@{GATEWAY}", next(iter(records))]
        wait_until("dnsmasq", lambda: run(*query).stdout)
        yield


def add_name(scratch: Path, name: str, address: str) -> None:
    """Add a name to the running resolver."""
    (scratch / "names" / name).write_text(f"{address} {name}\n")


def certificate(directory: Path, name: str, subjects: Sequence[str]) -> tuple[Path, Path]:
    """Create a self-signed certificate and its key. A subject is `DNS:NAME` or `IP:ADDRESS`."""
    chain, key = directory / f"{name}.pem", directory / f"{name}.key"
    run(
        *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
        *("-nodes", "-days", "2", "-subj", f"/CN={name}", "-out", chain, "-keyout", key),
        *("-addext", f"subjectAltName={','.join(subjects)}"),
        *("-addext", "basicConstraints=critical,CA:FALSE"),
    )
    return chain, key


def failed_validations(scratch: Path) -> int:
    """Count those of the running ACME server."""
    return len(re.findall(r"authz \S+ set INVALID", (scratch / "pebble.log").read_text()))


@contextmanager
def port_80_unforwarded() -> Iterator[None]:
    """Keep the ACME server from port 80 of the hosts, which still reach each other's."""
    rule = "tcp dport 80 reject with tcp reset"
    chain = f"chain output {{ type filter hook output priority 0; {rule}; }}"
    run("nft", "-f", "-", stdin=f"table ip unforwarded {{\n{chain}\n}}\n")
    try:
        yield
    finally:
        run("nft", "delete table ip unforwarded")


@contextmanager
def pebble(scratch: Path, *, keeps_key: bool = False) -> Iterator[tuple[Path, Path]]:
    """Run an ACME server. Yields the certificate of its API and the root of what it issues."""
    chain, key = scratch / "pebble.pem", scratch / "pebble.key"
    if not keeps_key:
        certificate(scratch, "pebble", [f"IP:{GATEWAY}"])
    settings = {
        "listenAddress": f"{GATEWAY}:14000",
        "managementListenAddress": f"{GATEWAY}:15000",
        "certificate": str(chain),
        "privateKey": str(key),
        "httpPort": 80,
        "tlsPort": 443,
    }
    config, root, log = (scratch / f"pebble{it}" for it in (".json", "-root.pem", ".log"))
    config.write_text(json.dumps({"pebble": settings}))
    # Without these settings it delays and rejects requests at random.
    exact = ["env", "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0"]
    with background(*exact, "pebble", "-config", config, "-dnsserver", f"{GATEWAY}:53", log=log):
        wait_until("pebble", lambda: run("curl", "-fsS", "--cacert", chain, "-o", root, ACME_ROOT))
        try:
            yield chain, root
        except Failure as failure:
            raise Failure(f"{failure}\npebble:\n{log.read_text()[-2000:]}") from failure
