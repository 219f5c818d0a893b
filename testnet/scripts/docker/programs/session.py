"""Uses Testcontainers with its defaults, prints what it saw, and exits without cleaning up."""

# Testcontainers is installed only when the Docker tests run.
# mypy: disable-error-code="import-not-found"

import io
import json
import os
import sys
import urllib.request

from testcontainers.core.container import DockerContainer
from testcontainers.core.labels import create_labels
from testcontainers.core.network import Network
from testcontainers.core.wait_strategies import LogMessageWaitStrategy

SERVER = "echo hello >/tmp/index.html; httpd -h /tmp; echo ready; sleep 1d"


def main(image: str) -> None:
    network = Network().create()
    web = DockerContainer(image, command=["sh", "-ec", SERVER]).with_exposed_ports(80)
    web.with_network(network).with_network_aliases("web")
    web.waiting_for(LogMessageWaitStrategy("ready")).start()
    url = f"http://{web.get_container_host_ip()}:{web.get_exposed_port(80)}/"
    with urllib.request.urlopen(url, timeout=10) as response:
        published = response.read().decode()
    with DockerContainer(image, command="sleep 1d").with_network(network) as peer:
        by_alias = peer.exec("wget -qO- http://web/").output.decode()

    engine, labels = web.get_docker_client().client, create_labels(image, None)
    engine.volumes.create("abandoned", labels=labels)
    engine.images.build(fileobj=io.BytesIO(b"FROM scratch\n"), tag="abandoned", labels=labels)
    print(json.dumps({"published": published, "by_alias": by_alias}), flush=True)
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1])
