"""The short seeded run."""

from .machine import run_rounds
from .options import Options


def test_no_operation_loses_data(starling):
    assert run_rounds(starling, Options()) == []
