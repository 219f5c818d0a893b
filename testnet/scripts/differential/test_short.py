"""A short seeded run in each mode."""

from pathlib import Path

from .rounds import Options, run_rounds


def test_starling_agrees_with_docker(starling: Path, pytestconfig) -> None:
    assert run_rounds(starling, Options(seed=pytestconfig.getoption("seed"), steps=12)) == 0
