"""The short seeded run."""

from .machine import run_rounds
from .options import Options


def test_no_operation_loses_data(starling, seed, size):
    options = Options(seed=Options.seed + seed - 1, steps=Options.steps * size)
    assert run_rounds(starling, options) == []
