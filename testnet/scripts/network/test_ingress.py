"""Traffic from outside: ingress ports, routes, certificates and `port-forward`."""

import json
import socket
from functools import partial
from pathlib import Path

from ..access.front_ends import ingress
from ..cluster import Cluster
from ..common import Agent, expect, run, wait_until
from ..common.hosts import GATEWAY
from ..kubernetes.kubectl import as_list, manifest
from ..volumes.steps import RUN, TIMEOUT, eventually, expect_error
from .lab import background, certificate, pebble
from .steps import (
    ACME_HOSTS,
    ANNOTATED_HOSTS,
    CHECKED,
    CURL,
    SAMPLES,
    WEB_HOST,
    WEB_PORT,
    client_on,
    exchange,
    fetch,
    nodes,
    on,
    port_forward,
    ready_tasks,
    sampling,
    start_service,
    status,
    tasks_of,
)
from .toolbox import LARGE_BYTES, TOOLBOX, UDP_PORT

# Flags after the image would go to the container.
SUBMIT = [*RUN, "--json", "-d", "--replicas", "1"]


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
    expect("node", json.loads(run(*CURL, f"{n1.address}:8081").stdout)["node"], n3.name)
    n1.cli("rm", "hidden")
    refused = ["curl", "-sm", "5", f"{n1.address}:8081"]
    eventually("the port to close", lambda: run(*refused, check=False).returncode, 7)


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
