"""Which listeners a kubeconfig trusts, in kubectl and in clients that use OpenSSL."""

import ssl
from base64 import b64decode
from contextlib import contextmanager
from dataclasses import replace

from ..common import run, wait_until
from ..common.hosts import wait_for_members
from ..frameworks.wire import bearer, request
from ..kubernetes.kubectl import PORT, write_kubeconfig
from ..volumes.steps import eventually
from .floating import ADDRESS, holders, only_holder
from .steps import CURL

PATH = "/api/v1/namespaces/default"


def setting(kubectl, path):
    return kubectl("config", "view", "--flatten", "-o", f"jsonpath={{{path}}}")


def expect_access(kubectl, *addresses, strict=True):
    """Python verifies strictly by default since version 3.13."""
    authority = kubectl.config.with_suffix(".pem")
    authority.write_bytes(b64decode(setting(kubectl, "..certificate-authority-data")))
    token = setting(kubectl, "..token")
    tls = ssl.create_default_context(cafile=authority)
    tls.verify_flags = ssl.VERIFY_X509_STRICT if strict else ssl.VERIFY_DEFAULT
    for server in (f"{address}:{PORT}" for address in addresses):
        wait_until(
            f"the token and the authority to reach {server}",
            lambda server=server: request(server, "GET", PATH, None, bearer(token), tls).json(),
        )
        kubectl("get", "--raw", PATH, f"--server=https://{server}")
        run(*CURL, "--cacert", authority, "--oauth2-bearer", token, f"https://{server}{PATH}")


def trusting_only(cluster, host):
    """Return a kubectl that trusts the node's http-cert.pem, as a released kubeconfig does."""
    config = write_kubeconfig(host, cluster.scratch / "node.kubeconfig")
    kubectl = replace(cluster.kubectl(), config=config)
    authority = f"--certificate-authority={host.path(host.data / 'http-cert.pem')}"
    name = setting(kubectl, ".clusters[0].name")
    kubectl("config", "set-cluster", name, authority, "--embed-certs")
    return kubectl


@contextmanager
def released_certificate(cluster, host):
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
    assert chain.read_bytes() == released
    host.cli("down")
    for file, content in saved.items():
        file.write_bytes(content)
    host.up()


def test_new_and_released_certificates(cluster):
    kubectl = cluster.kubectl()
    addresses = [ADDRESS, *(host.address for host in cluster.hosts[:2])]
    cluster.first.cli("network", "address", "add", ADDRESS)
    holder = only_holder(cluster.hosts)
    [other] = [host for host in cluster.hosts[:2] if host is not holder]
    expect_access(kubectl, *addresses)
    expect_access(trusting_only(cluster, other), other.address)

    with released_certificate(cluster, holder):
        expect_access(trusting_only(cluster, holder), holder.address, strict=False)
        later = replace(kubectl, config=cluster.scratch / "later.kubeconfig")
        later.config.write_text(other.cli("kubeconfig").stdout)
        assert setting(later, "..server") == f"https://{ADDRESS}:{PORT}"
        expect_access(later, *addresses, strict=False)
    cluster.first.cli("network", "address", "rm", ADDRESS)
    eventually("holders after the removal", lambda: holders(cluster.hosts), [])
