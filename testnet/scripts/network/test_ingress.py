"""Traffic from outside: ingress ports, routes, certificates and `port-forward`."""

import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from ..access.front_ends import ingress
from ..cluster import Cluster
from ..common import Agent, expect, run, wait_until
from ..common.hosts import GATEWAY, Host
from ..kubernetes.kubectl import as_list, manifest
from ..operations.steps import wait_for_no_problem, wait_for_problem
from ..volumes.steps import RUN, TIMEOUT, eventually, expect_error
from .lab import add_name, background, certificate, failed_validations, pebble, port_80_unforwarded
from .steps import (
    ACME_HOSTS,
    ANNOTATED_HOSTS,
    CHECKED,
    CURL,
    SAMPLES,
    WEB_HOST,
    WEB_PORT,
    client_on,
    entry_node,
    exchange,
    fetch,
    nodes,
    on,
    port_forward,
    ready_tasks,
    sampling,
    save_authority,
    service_view,
    start_service,
    status,
    tasks_of,
)
from .toolbox import LARGE_BYTES, TOOLBOX, UDP_PORT

pytestmark = pytest.mark.breadth

# Flags after the image would go to the container.
SUBMIT = [*RUN, "--json", "-d", "--replicas", "1"]
PUBLIC_ADDRESS = "203.0.113.2"


def expect_echo(*wsdump: str) -> None:
    with background("env", "PYTHONUNBUFFERED=1", "timeout", "30", "wsdump", "-r", *wsdump) as it:
        assert it.stdin and it.stdout
        for message in ("first\n", "second\n"):
            it.stdin.write(message)
            it.stdin.flush()
            expect("WebSocket echo", it.stdout.readline(), message)
        it.stdin.close()
        it.terminate()
        it.wait()


def answers(*request: str) -> bool:
    return run("curl", "-fsm1", *request, check=False).returncode == 0


@contextmanager
def public_interface(host: Host) -> Iterator[None]:
    """Connect the test's interface `wan` to a second interface of the host."""
    pid = host.prefix[host.prefix.index("-t") + 1]
    run("ip", "link", "add", "wan", "type", "veth", "peer", "name", "eth1", "netns", pid)
    try:
        run("ip", "-batch", "-", stdin="address add 203.0.113.9/24 dev wan\nlink set wan up\n")
        setup = f"address add {PUBLIC_ADDRESS}/24 dev eth1\nlink set eth1 up\n"
        run(*host.prefix, "ip", "-batch", "-", stdin=setup)
        yield
    finally:
        run("ip", "link", "delete", "wan")


def test_ingress_ports(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    for host in (n1, n2):
        served = nodes(run(*sampling(f"http://{host.address}:{WEB_PORT}")).stdout)
        expect(f"nodes that serve the port of {host.name}", served, cluster.names)
    served = nodes(run(*n3.prefix, *sampling(f"http://127.0.0.1:{WEB_PORT}")).stdout)
    expect("nodes that serve the loopback address of n3", served, cluster.names)
    served = client_on(cluster, n1).served_by(f"{n1.address}:{WEB_PORT}")
    expect("nodes that serve a container at its own node's port", served, cluster.names)

    def ask() -> str:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.connect((n2.address, UDP_PORT))
            return exchange(client)

    expect("nodes that serve the UDP port", {ask() for _ in range(SAMPLES)}, cluster.names)

    taken = f"published={WEB_PORT},target=80,mode=ingress"
    expect_error(n1, "port_taken", *SUBMIT, "-p", taken, TOOLBOX)
    start_service(
        cluster, "hidden", *on(n3), *CHECKED, "-p", "published=8081,target=80,mode=ingress"
    )
    ready_tasks(cluster, "hidden")
    url = f"{n1.address}:8081"
    expect("an answer on a subnet that n3 is not in", answers(url), False)
    expect("node for the host", json.loads(run(*n1.prefix, *CURL, url).stdout)["node"], n3.name)
    expect("node for a container", client_on(cluster, n1).get(url)["node"], n3.name)
    with entry_node(n1):
        expect(
            "node",
            json.loads(wait_until("the port", lambda: run(*CURL, url).stdout))["node"],
            n3.name,
        )
        n1.cli("rm", "hidden")
        refused = ["curl", "-sm", "5", url]
        eventually("the port to close", lambda: run(*refused, check=False).returncode, 7)


def test_public_interface(cluster: Cluster) -> None:
    """n2 also has a public interface, and the service runs on n1 at first."""
    n1, n2, _ = cluster.hosts
    tcp = "published=8087,target=80,mode=ingress"
    udp = f"published=8087,target={UDP_PORT},protocol=udp,mode=ingress"

    def answers_datagram(address: str) -> bool:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(1)
            client.sendto(b"\n", (address, 8087))
            try:
                return bool(client.recv(100))
            except TimeoutError:
                return False

    def open_paths() -> set[str]:
        paths = {
            "lan": answers(f"{n2.address}:8087"),
            "lan udp": answers_datagram(n2.address),
            "public": answers(f"{PUBLIC_ADDRESS}:8087"),
            "public udp": answers_datagram(PUBLIC_ADDRESS),
            "lan address on wan": answers("--interface", "wan", f"{n2.address}:8087"),
        }
        return {name for name, is_open in paths.items() if is_open}

    def reported() -> set[str]:
        ports = service_view(cluster, "private", n2)["ports"]
        return {address for port in ports for address in port["open_on"]}

    lan = {"lan", "lan udp"}
    everywhere = lan | {"public", "public udp", "lan address on wan"}
    with public_interface(n2):
        with cluster.cordoned(*cluster.hosts[1:]):
            start_service(cluster, "private", "--replicas", "1", *CHECKED, "-p", tcp, "-p", udp)
            expect("node", set(ready_tasks(cluster, "private")), {n1.name})
        expect("open paths", open_paths(), lan)
        expect("reported addresses", reported(), {"127.0.0.1", n2.address})
        expect("a route", answers("-H", f"Host: {WEB_HOST}", PUBLIC_ADDRESS), True)
        with entry_node(n2):
            eventually("the paths of an entry node", open_paths, everywhere)
            expect("reported addresses", reported(), {"0.0.0.0"})
        eventually("the paths without the label", open_paths, lan)
        n1.cli("update", "private", "--constraint", f"node.hostname=={n2.name}")
        eventually("the paths of the replica's node", open_paths, everywhere)


def test_routes(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    start_service(cluster, "api", *on(n3), *CHECKED, "--route", f"{WEB_HOST}/api:80")
    ready_tasks(cluster, "api")
    url = f"http://{WEB_HOST}"
    for host in (n1, n2):
        expect("nodes", nodes(fetch(host, f"{url}/[1-6]")), cluster.names)
    for path, job in (("/api", "api"), ("/api/x?y=1", "api"), ("/apis", "web")):
        reply = json.loads(fetch(n1, url + path, "-H", "X-Forwarded-For: 203.0.113.9"))
        seen = [reply[key] for key in ("job", "host", "path", "for", "scheme")]
        expect(f"request for {path}", seen, [job, WEB_HOST, path, GATEWAY, "http"])
    escape = json.loads(fetch(n1, f"{url}/api/%2e%2e/x", "--path-as-is"))
    expect("job for a path that leaves its route", escape["job"], "web")
    expect("status for an unknown host", status(n1, "http://unknown.test"), "404")
    measure = ["-o", "/dev/null", "-w", "%{http_version} %{size_download}"]
    http2 = fetch(n2, f"{url}/large", "--http2-prior-knowledge", *measure)
    expect("version and size", http2, f"2 {LARGE_BYTES}")
    expect_echo(f"ws://{WEB_HOST}/socket")
    taken = ["--route", f"{WEB_HOST}/api:80", TOOLBOX]
    expect_error(n1, "port_taken", *SUBMIT, *taken)


def test_certificate_from_secret(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    chain, key = certificate(cluster.scratch, "site", ["DNS:site.test"])
    n1.cli("secret", "create", "site", "-", stdin=chain.read_text() + key.read_text())
    start_service(cluster, "site", *on(n3), *CHECKED, "--route", "site.test:80,tls=secret:site")
    ready_tasks(cluster, "site")
    expect_error(n1, "bad_value", "secret", "update", "site", chain)
    for host in (n1, n2):
        for flag, version in (("--http1.1", "1.1"), ("--http2", "2")):
            flags = ["--cacert", str(chain), flag, "-w", "|%{http_version}"]
            body, used = fetch(host, "https://site.test", *flags).split("|")
            expect("scheme and version", (json.loads(body)["scheme"], used), ("https", version))
    web = ["--http2", "-H", "Content-Type: application/grpc-web+proto", "-d", "x"]
    expect("status of gRPC-Web", status(n1, "https://site.test", "--cacert", chain, *web), "200")
    moved = fetch(n1, "http://site.test/a?b", "-w", "%{http_code} %{redirect_url}")
    expect("answer over HTTP", moved, "308 https://site.test/a?b")
    expect_echo("--nocert", "wss://site.test/socket")


def test_certificate_from_the_clusters_authority(cluster: Cluster) -> None:
    flags = ["--route", "lan.test:80,tls=cluster", "--route", "*.apps.test:80,tls=cluster"]
    start_service(cluster, "lan", *on(cluster.first), *CHECKED, *flags)
    authority, chain = save_authority(cluster), cluster.scratch / "served.pem"
    assert "PRIVATE KEY" not in authority.read_text()
    ready_tasks(cluster, "lan")
    for host in cluster.hosts:
        for name in ("lan.test", "shop.apps.test"):
            # The clients run on the host, because nothing outside reaches n3.
            curl = [*host.prefix, *CURL, "--connect-to", "::127.0.0.1:", "--cacert", authority]
            request = partial(run, *curl, f"https://{name}")
            reply = wait_until(f"the certificate of {name} on {host.name}", request, TIMEOUT)
            expect("job", json.loads(reply.stdout)["job"], "lan")
            connect = ["-connect", "127.0.0.1:443", "-servername", name, "-showcerts"]
            chain.write_text(run(*host.prefix, "openssl", "s_client", *connect).stdout)
            run(
                *("openssl", "verify", "-x509_strict", "-purpose", "sslserver"),
                *("-verify_hostname", name, "-trusted", authority, "-untrusted", chain, chain),
            )


def check_annotated_ingresses(cluster: Cluster, root: Path) -> None:
    """An Ingress for cert-manager gets its certificate by ACME, until its Secret exists."""

    def expect_served(name: str, authority: Path) -> None:
        request = partial(fetch, cluster.hosts[1], f"https://{name}", "--cacert", authority)
        body = wait_until(f"the certificate of {name}", request, TIMEOUT)
        expect("job", json.loads(body)["job"], "chart")

    kubectl = cluster.kubectl()
    main = {"name": "main", "image": TOOLBOX, "env": [{"name": "JOB", "value": "chart"}]}
    objects = [
        manifest("Pod", "chart", spec={"containers": [main]}),
        manifest("Service", "chart", spec={"selector": {"app": "chart"}, "ports": [{"port": 80}]}),
    ]
    for name, annotations in ANNOTATED_HOSTS.items():
        tls = [{"hosts": [name], "secretName": name}]
        objects.append(ingress(name, {name: "chart"}, annotations, tls=tls))
    kubectl.apply(*objects)
    for name in ANNOTATED_HOSTS:
        expect_served(name, root)
    expect("Secrets", kubectl.names("secrets"), [])

    name = next(iter(ANNOTATED_HOSTS))
    chain, key = certificate(cluster.scratch, name, [f"DNS:{name}"])
    kubectl("create", "secret", "tls", name, f"--cert={chain}", f"--key={key}")
    expect_served(name, chain)
    kubectl("delete", "-f-", stdin=as_list(*objects, manifest("Secret", name)))


def test_certificate_by_acme(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    with pebble(cluster.scratch) as (api, root):
        n1.cli("network", "configure", "--acme-ca", api, "--acme-email", "admin@example.test")
        flags = [it for name in ACME_HOSTS for it in ("--route", f"{name}:80,tls=acme")]
        start_service(cluster, "issued", *on(n3), *CHECKED, *flags)
        ready_tasks(cluster, "issued")
        for name in ACME_HOSTS:
            for host in (n1, n2):
                request = partial(fetch, host, f"https://{name}", "--cacert", root)
                body = wait_until(f"the certificate of {name} on {host.name}", request, TIMEOUT)
                expect("job", json.loads(body)["job"], "issued")
        check_annotated_ingresses(cluster, root)

    # A new server has no accounts.
    with pebble(cluster.scratch, keeps_key=True) as (_, root):
        start_service(cluster, "later", *on(n3), *CHECKED, "--route", "site.test:80,tls=acme")
        request = partial(fetch, n1, "https://site.test", "--cacert", root)
        expect("job", json.loads(wait_until("a certificate", request, TIMEOUT))["job"], "later")


def test_acme_waits_for_a_name_to_be_repaired(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    name = "repaired.test"
    with pebble(cluster.scratch) as (api, root):
        n1.cli("network", "configure", "--acme-ca", api)
        start_service(cluster, "early", *on(n1), *CHECKED, "--route", f"{name}:80,tls=acme")
        for host in cluster.hosts:
            cause = wait_for_problem(host, "certificate_missing", name)["cause"]
            # These are pebble's words.
            assert "could not resolve URL" in cause

        add_name(cluster.scratch, name, n2.address)
        # The schedule alone would order it again in ten minutes.
        wait_until("the certificate", partial(fetch, n1, f"https://{name}", "--cacert", root))
        expect("failed validations", failed_validations(cluster.scratch), 1)
        for host in cluster.hosts:
            wait_for_no_problem(host, name)


def test_acme_retry_keeps_to_the_limit(cluster: Cluster) -> None:
    """The nodes' own checks pass throughout, so none of them notices the repair."""
    n1, n2, _ = cluster.hosts

    def fail_validations(name: str, count: int) -> None:
        before = failed_validations(cluster.scratch)
        route = f"--route={name}:80,tls=acme"
        with port_80_unforwarded():
            start_service(cluster, name.partition(".")[0], *on(n1), *CHECKED, route)
            wait_for_problem(n1, "certificate_missing", name)
            for _ in range(count - 1):
                expect_error(n1, "certificate_missing", "network", "retry", name)
        expect("failed validations", failed_validations(cluster.scratch) - before, count)

    with pebble(cluster.scratch) as (api, root):
        n1.cli("network", "configure", "--acme-ca", api)
        fail_validations("retried.test", 2)
        expect("issued", n1.json("network", "retry")["hosts"], ["retried.test"])
        request = partial(fetch, n2, "https://retried.test", "--cacert", root)
        wait_until("the certificate", request, TIMEOUT)

        fail_validations("limited.test", 4)
        # An order would now succeed.
        for host in cluster.hosts:
            expect_error(host, "certificate_missing", "network", "retry")
        expect("failed validations", failed_validations(cluster.scratch), 6)


def test_port_forwarding(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    web = tasks_of(cluster, "web")
    for through, target in ((n1, n1), (n2, n3), (n3, n1)):
        with port_forward(through, web[target.name].name, 80) as local:
            expect("nodes", nodes(run(*CURL, f"{local}/[1-3]").stdout), {target.name})

    operator = Agent(n1.binary, cluster.scratch / "operator")
    operator.cli("login", n1.cli("invite", "--operator", "-q").stdout.strip())
    with port_forward(operator, web[n3.name].name, 80, "--peer", n2.address) as local:
        size = run(*CURL, "-o", "/dev/null", "-w", "%{size_download}", f"{local}/large").stdout
        expect("size", size, str(LARGE_BYTES))
    with port_forward(n1, web[n3.name].name, 9) as local:
        expect("a closed port fails", run(*CURL, local, check=False).returncode in (52, 56), True)
