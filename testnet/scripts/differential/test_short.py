"""A short seeded run in each mode."""

from pathlib import Path

import pytest

from .rounds import Options, run_rounds

pytestmark = pytest.mark.breadth


def test_starling_agrees_with_docker(starling: Path, seed, size) -> None:
    assert run_rounds(starling, Options(seed=seed, steps=12 * size)) == 0
