"""`collect OPTION...` prints, as JSON, the tests that pytest selects with each option.

One process serves all options, because importing the suites costs more than collecting them.
"""

import json
import sys
from contextlib import redirect_stdout

import pytest

from ..common import expect
from ..common.suite import SCRIPTS


class Selection:
    def __init__(self) -> None:
        self.tests: list[str] = []

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self.tests = [item.nodeid for item in session.items]


def collect(option: str) -> list[str]:
    selection = Selection()
    flags = ["--collect-only", "--assert=plain", "-qqq", "-p", "no:cacheprovider"]
    with redirect_stdout(sys.stderr):
        code = pytest.main([str(SCRIPTS), *flags, option], [selection])
    expect(f"the exit code with {option}", code, pytest.ExitCode.OK)
    return selection.tests


if __name__ == "__main__":
    print(json.dumps({option: collect(option) for option in sys.argv[1:]}))
