"""Starling passes most of the docker-py tests that dockerd passes."""

import pytest

from ..common import scratch_dir
from ..common.namespaces import private_namespaces
from .sdk import TARGET, compare, install_suite
from .steps import isolate_buildah


@pytest.mark.on_request("sdk")
def test_docker_py(starling, capsys):
    suite = install_suite()
    with private_namespaces(), scratch_dir() as scratch, capsys.disabled():
        isolate_buildah(scratch)
        assert compare(suite, starling, scratch) >= TARGET
