"""Checks which listeners a kubeconfig trusts, in kubectl and in clients that use OpenSSL."""

import ssl
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from ..cluster import Cluster
from ..common import expect, run, wait_until
from ..common.hosts import Host, wait_for_members
from ..frameworks.wire import bearer, request
from ..kubernetes.kubectl import PORT, Kubectl, write_kubeconfig
from .steps import CURL

PATH = "/api/v1/namespaces/default"


def setting(kubectl: Kubectl, path: str) -> str:
    return kubectl("config", "view", "--flatten", "-o", f"jsonpath={{{path}}}")


def expect_access(kubectl: Kubectl, *addresses: str, strict: bool = True) -> None:
    """Python verifies strictly by default since version 3.13."""
    authority = kubectl.config.with_suffix(".pem")
    authority.write_bytes(b64decode(setting(kubectl, "..certificate-authority-data")))
    token = setting(kubectl, "..token")
    tls = ssl.create_default_context(cafile=authority)
    tls.verify_flags = ssl.VERIFY_X509_STRICT if strict else ssl.VERIFY_DEFAULT

    def get(server: str) -> object:
        return request(server, "GET", PATH, None, bearer(token), tls).json()

    for server in (f"{address}:{PORT}" for address in addresses):
        wait_until(f"the token and the authority to reach {server}", partial(get, server))
        kubectl("get", "--raw", PATH, f"--server=https://{server}")
        run(*CURL, "--cacert", authority, "--oauth2-bearer", token, f"https://{server}{PATH}")


def trusting_only(cluster: Cluster, host: Host) -> Kubectl:
    """Return a kubectl that trusts the node's http-cert.pem, as a released kubeconfig does."""
    config = write_kubeconfig(host, cluster.scratch / "node.kubeconfig")
    kubectl = replace(cluster.kubectl(), config=config)
    authority = f"--certificate-authority={host.path(host.data / 'http-cert.pem')}"
    name = setting(kubectl, ".clusters[0].name")
    kubectl("config", "set-cluster", name, authority, "--embed-certs")
    return kubectl


@contextmanager
def released_certificate(cluster: Cluster, host: Host) -> Iterator[None]:
    """Released versions generated a self-signed certificate whose only extension has its names."""
    chain, key = (host.path(host.data / f"http-{name}.pem") for name in ("cert", "key"))
    saved = {file: file.read_bytes() for file in (chain, key)}
    host.cli("down")
    run(
        *(
            "openssl",
            "req",
            "-x509",
            "-config",
            "/dev/null",
            "-subj",
            "/CN=Starling 0123456789abcdef",
        ),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"),
        *("-addext", f"subjectAltName=DNS:{host.name},DNS:localhost,IP:{host.address}"),
        *("-addext", "subjectKeyIdentifier=none", "-addext", "authorityKeyIdentifier=none"),
        *("-out", chain, "-keyout", key),
    )
    released = chain.read_bytes()
    host.up()
    wait_for_members(cluster.hosts)
    yield
    expect("the certificate", chain.read_bytes(), released)
    host.cli("down")
    for file, content in saved.items():
        file.write_bytes(content)
    host.up()
