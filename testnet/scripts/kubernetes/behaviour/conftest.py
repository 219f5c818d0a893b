from dataclasses import replace

import pytest

from ...cluster import Setup
from ...common import apt_install
from ...docker.registry import REGISTRY_PACKAGES
from .. import conftest as suite
from .tools import curl_archive, tools_archive


def install() -> None:
    suite.install()
    apt_install(*REGISTRY_PACKAGES, "apache2-utils", "bind9-dnsutils", "dnsmasq-base")
    curl_archive()
    tools_archive()


@pytest.fixture
def cluster_setup(cluster_setup: Setup) -> Setup:
    return replace(cluster_setup, install=install)
