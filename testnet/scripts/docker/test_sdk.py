"""Starling passes the docker-py tests in sdk_lists/required.txt."""

import pytest

from ..common import scratch_dir
from ..common.namespaces import private_namespaces
from .sdk import install_suite, run_both, score
from .steps import isolate_buildah


@pytest.mark.on_request("sdk")
def test_docker_py(starling, capsys):
    suite = install_suite()
    with private_namespaces(), scratch_dir() as scratch, capsys.disabled():
        isolate_buildah(scratch)
        assert score(*run_both(suite, starling, scratch)) == []
