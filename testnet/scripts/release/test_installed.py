"""The real binary runs a job after its installation."""

import pytest

from ..common import Agent, image_archive, run
from .build import debug_release
from .sandbox import LOCAL, PACKAGED, sandbox

pytestmark = pytest.mark.breadth


@pytest.mark.parametrize(
    ("options", "program"),
    [([], PACKAGED), (["--prefix", "/usr/local"], LOCAL)],
    ids=["package", "archive"],
)
def test_runs_a_job(starling, options, program):
    release = debug_release(starling)
    image = image_archive("busybox")
    with sandbox() as host:
        run("sh", release / "install.sh", release, *options, timeout=600)
        assert (program.parents[1] / "share/man/man1/starling-run.1.gz").is_file()
        with Agent(program, host.scratch / "agent") as agent:
            agent.cli("image", "load", "-i", image)
            assert agent.cli("run", "busybox", "echo", "hello").stdout == "hello\n"
