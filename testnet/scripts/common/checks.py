"""Assertions, waits, result reporting and the entry point of a script."""

import argparse
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn, TypeVar

T = TypeVar("T")

PAUSE_MIN, PAUSE_MAX = 0.05, 1.0


class Failure(Exception):
    """A check or a setup step failed."""


def expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Failure(f"{what}: expected {expected!r}, got {actual!r}")


def wait_until(
    what: str, condition: Callable[[], T | None], timeout: float = 60, interval: float | None = None
) -> T:
    """Return the first truthy result of `condition`. A `Failure` from it means "not yet".

    The pauses grow with the wait and with the cost of `condition`. To measure a time or to see a
    brief state, set a fixed `interval`.
    """
    started = time.monotonic()
    deadline = started + timeout
    while True:
        cause, tried = "", time.monotonic()
        try:
            if value := condition():
                return value
        except Failure as failure:
            cause = f": {failure}"
        if (now := time.monotonic()) >= deadline:
            raise Failure(f"timed out after {timeout:g} s waiting for {what}{cause}")
        backoff = min(max(PAUSE_MIN, (now - started) / 5, 2 * (now - tried)), PAUSE_MAX)
        time.sleep(min(backoff if interval is None else interval, deadline - now))


class Report:
    """Prints one line per test, and the totals."""

    def __init__(self) -> None:
        self.passed = 0
        self.failed = 0
        self.skipped = 0

    def skip(self, name: str, reason: str) -> None:
        self.skipped += 1
        print(f"skip {name}: {reason}", flush=True)

    @contextmanager
    def test(self, name: str) -> Iterator[None]:
        """Count the block as one test. A `Failure` ends only the block."""
        started = time.monotonic()
        try:
            yield
        except Failure as failure:
            self.failed += 1
            print(f"FAIL {name}: {failure}", flush=True)
        else:
            self.passed += 1
            print(f"ok   {name} ({time.monotonic() - started:.1f} s)", flush=True)

    def finish(self) -> int:
        """Print the totals and return the exit code."""
        skipped = f", {self.skipped} skipped" if self.skipped else ""
        print(f"{self.passed} passed, {self.failed} failed{skipped}")
        return 1 if self.failed else 0


def argument_parser(name: str, description: str | None) -> argparse.ArgumentParser:
    """Return a parser that has the `--starling` option."""
    parser = argparse.ArgumentParser(prog=f"cargo testnet {name}", description=description)
    parser.add_argument(
        "--starling", required=True, type=executable, metavar="BINARY", help="the binary to test"
    )
    return parser


def executable(text: str) -> Path:
    path = Path(text).resolve()
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file; build it first")
    return path


def run_main(main: Callable[[], int]) -> NoReturn:
    """Exit with the result of `main`. SIGTERM unwinds like Ctrl-C, so cleanup code runs."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.umask(0o022)
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"error: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)


def require_root() -> None:
    if os.geteuid() != 0:
        raise Failure("this test installs packages and creates namespaces; run it as root")
