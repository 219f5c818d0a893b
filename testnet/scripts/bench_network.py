"""Compare the cluster network with wireguard-go, nebula, Caddy and keepalived. Use a release build.

Starling's tunnel runs in userspace and is measured between two containers. wireguard-go and nebula
are measured between the same two hosts, so their packets cross fewer interfaces. The candidates
take turns, and each figure is the median of its rounds.
"""

import json
import os
import re
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from . import bench_failover, bench_idle
from .cluster import Cluster
from .common import (
    Arg,
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    run,
    run_main,
    scratch_dir,
    wait_until,
)
from .common.hosts import HOST_PACKAGES, Host, host_cluster
from .network.lab import background, own_resolv_conf
from .network.steps import (
    CHECKED,
    CURL,
    IDLE,
    daemon_pid,
    expect_direct,
    on,
    only_task,
    ready_tasks,
    service_view,
    start_service,
)
from .network.toolbox import TOOLBOX, toolbox_archive

PACKAGES = [
    *("caddy", "curl", "iperf3", "iputils-ping", "nebula", "procps", "wireguard-go"),
    *("wireguard-tools", "wrk"),
]
PARTS = ["throughput", "failover", "idle"]
ROUNDS = 3
MTU = 1420
SETTLE_SECONDS = 3
CONNECTIONS = 64
CADDY_PORT = 8000

MIN_THROUGHPUT_RATIO = 1.5
MIN_VIRTUAL_RATIO = 0.9
MAX_IDLE_MIB = 10

# A command prefix that runs a program at the client's end, and the server's address.
Link = tuple[Sequence[Arg], str]


def main() -> int:
    parser = argument_parser("bench network", __doc__)
    parser.add_argument("--seconds", type=int, default=3, help="length of a round (default: 3)")
    parser.add_argument("--only", choices=PARTS, help="run one part")
    args = parser.parse_args()
    apt_install(*HOST_PACKAGES, *PACKAGES)
    os.environ["STARLING_USERSPACE_WIREGUARD"] = "1"
    report = Report()
    if args.only in (None, "failover"):
        bench_failover.measure(args.starling, report)
    if args.only in (None, "idle"):
        bench_idle.measure(args.starling, report)
    if args.only in (None, "throughput"):
        throughput(args.starling, args.seconds, report)
    return report.finish()


def throughput(binary: Path, seconds: int, report: Report) -> None:
    archive = toolbox_archive()
    enter_private_namespaces()
    with (
        scratch_dir() as scratch,
        own_resolv_conf(scratch),
        host_cluster(binary, 2, scratch) as hosts,
        ExitStack() as servers,
    ):
        cluster = Cluster(hosts, scratch)
        for host in hosts:
            host.cli("image", "load", "-i", archive, timeout=600)
        idle = idle_memory(cluster)
        links = starling(cluster)
        servers.enter_context(background(*hosts[1].prefix, "iperf3", "-s", log=scratch / "iperf"))
        links["wireguard-go"] = wireguard_go(hosts, servers)
        links["nebula"] = nebula(hosts, scratch, servers)
        for name, (prefix, address) in links.items():
            wait_until(name, partial(run, *prefix, "ping", "-c", "1", "-W", "1", address))
        speeds = medians("Mbit/s", {n: partial(iperf, it, seconds) for n, it in links.items()})
        delays = medians("µs round trip", {name: partial(ping, it) for name, it in links.items()})
        urls = proxies(cluster, servers)
        rates = medians("requests/s", {n: partial(wrk, it, seconds) for n, it in urls.items()})

    rival = max(("wireguard-go", "nebula"), key=lambda name: speeds[name])
    for what, ratio, least in (
        (f"throughput against {rival}", speeds["starling"] / speeds[rival], MIN_THROUGHPUT_RATIO),
        (f"round trip of {rival} against Starling's", delays[rival] / delays["starling"], 1),
        (
            "virtual against direct",
            speeds["virtual address"] / speeds["starling"],
            MIN_VIRTUAL_RATIO,
        ),
        ("requests against Caddy", rates["starling"] / rates["caddy"], 1),
    ):
        with report.test(f"{what}: {ratio:.2f}"):
            if ratio < least:
                raise Failure(f"the target is at least {least:g}")
    with report.test(f"an idle node needs {idle:.1f} MiB more"):
        if idle > MAX_IDLE_MIB:
            raise Failure(f"the target is at most {MAX_IDLE_MIB} MiB")


def medians(unit: str, candidates: Mapping[str, Callable[[], float]]) -> dict[str, float]:
    rounds = [{name: measure() for name, measure in candidates.items()} for _ in range(ROUNDS)]
    result = {name: statistics.median(it[name] for it in rounds) for name in candidates}
    for name, median in result.items():
        each = ", ".join(f"{it[name]:.0f}" for it in rounds)
        print(f"{name:16}{median:8.0f} {unit} ({each})", flush=True)
    return result


def anonymous_mib(host: Host, pid: str) -> float:
    """The program's own pages are not counted, because the agent and the daemon share them."""
    status = host.path(Path("/proc", pid, "status")).read_text()
    return int(re.findall(r"RssAnon:\s+(\d+)", status)[0]) / 1024


def idle_memory(cluster: Cluster) -> float:
    """Return the daemon's memory plus the agent's growth, with a peer and a route."""
    n1, n2 = cluster.hosts
    agent = str(n1.json("status")["pid"])
    n1.cli(
        "run",
        "--rm",
        "--constraint",
        f"node.hostname=={n1.name}",
        "--network",
        "none",
        TOOLBOX,
        "true",
    )
    time.sleep(SETTLE_SECONDS)
    before = anonymous_mib(n1, agent)
    start_service(cluster, "web", *on(n1), *CHECKED, "--route", "*:80")
    ready_tasks(cluster, "web")
    expect_direct(cluster)
    run(*CURL, n1.address, n2.address)
    time.sleep(SETTLE_SECONDS)
    daemon, growth = anonymous_mib(n1, daemon_pid(n1)), anonymous_mib(n1, agent) - before
    print(f"idle memory: daemon {daemon:.1f} MiB, agent {growth:+.1f} MiB", flush=True)
    return daemon + max(growth, 0)


def starling(cluster: Cluster) -> dict[str, Link]:
    n1, n2 = cluster.hosts
    start_service(cluster, "server", *on(n2), command=["iperf3", "-s"])
    start_service(cluster, "client", *on(n1), "--cap-add", "NET_RAW", command=IDLE)
    server, client = only_task(cluster, "server"), only_task(cluster, "client")
    env = [f"{name}={value}" for name, value in n1.env.items()]
    prefix: list[Arg] = [*n1.prefix, "env", *env, n1.binary, "exec", client.name]
    virtual = service_view(cluster, "server")["address"]
    return {"starling": (prefix, server.address), "virtual address": (prefix, virtual)}


def wireguard_go(hosts: Sequence[Host], servers: ExitStack) -> Link:
    keys = [run("wg", "genkey").stdout for _ in hosts]
    for host, key, peer, peer_key in zip(hosts, keys, hosts[::-1], keys[::-1], strict=True):
        force = ["env", "WG_I_PREFER_BUGGY_USERSPACE_TO_POLISHED_KMOD=1"]
        command = [*host.prefix, *force, "wireguard-go", "-f", "wg0"]
        servers.enter_context(background(*command, log=host.directory / "wireguard.log"))
        config = host.directory / "wg0.conf"
        config.write_text(
            f"[Interface]\nPrivateKey={key}ListenPort=51820\n"
            f"[Peer]\nPublicKey={run('wg', 'pubkey', stdin=peer_key).stdout}"
            f"Endpoint={peer.address}:51820\nAllowedIPs=198.51.100.{peer.number}/32\n"
        )
        wait_until("wireguard-go", partial(run, *host.prefix, "wg", "setconf", "wg0", config))
        setup = f"address add 198.51.100.{host.number}/24 dev wg0\nlink set wg0 mtu {MTU} up\n"
        run(*host.prefix, "ip", "-batch", "-", stdin=setup)
    return hosts[0].prefix, "198.51.100.2"


def nebula(hosts: Sequence[Host], scratch: Path, servers: ExitStack) -> Link:
    run("nebula-cert", "ca", "-name", "bench", cwd=scratch)
    anything = [{"port": "any", "proto": "any", "host": "any"}]
    for host, peer in zip(hosts, hosts[::-1], strict=True):
        address = f"203.0.113.{host.number}/24"
        run("nebula-cert", "sign", "-name", host.name, "-ip", address, cwd=scratch)
        files = {"ca": "ca.crt", "cert": f"{host.name}.crt", "key": f"{host.name}.key"}
        settings = {
            "pki": {name: str(scratch / file) for name, file in files.items()},
            "static_host_map": {f"203.0.113.{peer.number}": [f"{peer.address}:4242"]},
            # The same buffers as Starling's.
            "listen": {"port": 4242, "read_buffer": 4 << 20, "write_buffer": 4 << 20},
            "tun": {"mtu": MTU},
            "firewall": {"inbound": anything, "outbound": anything},
        }
        config = host.directory / "nebula.yml"
        config.write_text(json.dumps(settings))
        log = host.directory / "nebula.log"
        servers.enter_context(background(*host.prefix, "nebula", "-config", config, log=log))
    return hosts[0].prefix, "203.0.113.2"


def proxies(cluster: Cluster, servers: ExitStack) -> dict[str, str]:
    """Return the URLs of two proxies on the first host for the same nginx."""
    host = cluster.first
    handler = {
        "handler": "reverse_proxy",
        "upstreams": [{"dial": f"{only_task(cluster, 'web').address}:80"}],
        "transport": {"protocol": "http", "keep_alive": {"max_idle_conns_per_host": 256}},
    }
    server = {
        "listen": [f":{CADDY_PORT}"],
        "automatic_https": {"disable": True},
        "routes": [{"handle": [handler]}],
    }
    config = host.directory / "caddy.json"
    apps = {"http": {"servers": {"proxy": server}}}
    config.write_text(json.dumps({"admin": {"disabled": True}, "apps": apps}))
    homes = [f"{name}={host.directory}" for name in ("HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME")]
    command = [*host.prefix, "env", *homes, "caddy", "run", "--config", config]
    servers.enter_context(background(*command, log=host.directory / "caddy.log"))
    urls = {"starling": f"http://{host.address}/", "caddy": f"http://{host.address}:{CADDY_PORT}/"}
    for name, url in urls.items():
        wait_until(name, partial(run, *CURL, url))
    return urls


def iperf(link: Link, seconds: int) -> float:
    prefix, address = link
    command = [*prefix, "iperf3", "--json", "--time", str(seconds), "-c", address]

    def measure() -> float:
        # The server refuses a client until it has finished with the previous one.
        result = json.loads(run(*command).stdout)
        if "error" in result:
            raise Failure(result["error"])
        return float(result["end"]["sum_received"]["bits_per_second"]) / 1e6

    return wait_until(f"iperf3 to {address}", measure)


def ping(link: Link) -> float:
    prefix, address = link
    output = run(*prefix, "ping", "-n", "-c", "200", "-i", "0.002", address).stdout
    return statistics.median(float(it) * 1000 for it in re.findall(r"time=([\d.]+) ms", output))


def wrk(url: str, seconds: int) -> float:
    output = run("wrk", "-t", "1", "-c", str(CONNECTIONS), "-d", f"{seconds}s", url).stdout
    if "Non-2xx" in output or "Socket errors" in output:
        raise Failure(f"requests to {url} failed\n{output}")
    return float(re.findall(r"Requests/sec:\s+([\d.]+)", output)[0])


if __name__ == "__main__":
    run_main(main)
