"""Serves a release over HTTPS and HTTP inside a sandbox."""

import os
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from threading import Thread

from ..common import run

HTTPS, HTTP = "https://127.0.0.1", "http://127.0.0.1"
REDIRECTS = {"/moved": f"{HTTPS}/relative", "/relative": "", "/plain": HTTP}


class _Handler(SimpleHTTPRequestHandler):
    def do_GET(self) -> None:
        directory, _, name = self.path.rpartition("/")
        if directory in REDIRECTS:
            self.send_response(302)
            self.send_header("Location", f"{REDIRECTS[directory]}/{name}")
            self.send_header("Content-Length", "0")
            self.end_headers()
        else:
            super().do_GET()


@contextmanager
def serve(directory: Path) -> Iterator[Path]:
    """Yield the server's self-signed certificate."""
    key, certificate = directory.parent / "tls.key", directory.parent / "tls.crt"
    request = "req -x509 -nodes -newkey ed25519 -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    run("openssl", *request.split(), "-keyout", key, "-out", certificate)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    handler = partial(_Handler, directory=str(directory))
    with ExitStack() as stack:
        for port in (80, 443):
            server = stack.enter_context(HTTPServer(("127.0.0.1", port), handler))
            if port == 443:
                server.socket = context.wrap_socket(server.socket, server_side=True)
            Thread(target=server.serve_forever, args=(0.05,)).start()
            stack.callback(server.shutdown)
        yield certificate


def trust(certificate: Path) -> None:
    """Make curl and wget accept the certificate until the sandbox ends."""
    wgetrc = certificate.with_name("wgetrc")
    wgetrc.write_text(f"ca_certificate = {certificate}\n")
    os.environ |= {"CURL_CA_BUNDLE": str(certificate), "WGETRC": str(wgetrc)}
