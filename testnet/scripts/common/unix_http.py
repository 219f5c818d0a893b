"""HTTP on a Unix socket."""

import http.client
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from .checks import Failure

TIMEOUT = 40


@contextmanager
def unix_connection(path: Path, what: str) -> Iterator[http.client.HTTPConnection]:
    """An error of the connection or a malformed reply becomes a `Failure` about `what`."""
    with closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(TIMEOUT)
        try:
            connection.sock.connect(str(path))
            yield connection
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise Failure(f"{what}: {error!r}") from error
