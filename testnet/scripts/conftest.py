"""The options and fixtures of all end-to-end suites. See node/docs/testing.md."""

import os
import re
import signal
from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from .cluster import ALL_CLIENTS, Cluster, Setup, SharedCluster
from .common import Failure
from .common.checks import executable
from .gate.clients import ClientStarts
from .gate.shards import SHARDS, shard_of

# They have the longest files. If one started last, the other workers would be idle for minutes.
FIRST_SUITES = {
    "operations",
    "projects",
    "release",
    "replication",
    "stateful",
    "survive",
    "updates",
}

CLUSTER = pytest.StashKey[Cluster]()
PASSED = pytest.StashKey[bool]()
STARTS = pytest.StashKey[ClientStarts]()
SHARED = pytest.StashKey[SharedCluster]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--starling", type=executable, metavar="BINARY", help="the binary to test")
    parser.addoption("--seed", type=int, default=1, help="seeds the tests that generate input")
    parser.addoption("--size", type=int, default=1, help="multiplies the length of those tests")
    parser.addoption(
        "--shard", type=int, choices=SHARDS, help="leave out the other shards of the breadth tests"
    )
    parser.addoption(
        "--select",
        action="append",
        default=[],
        metavar="WORD",
        help="run the tests whose name, FILE.TEST, contains this word",
    )


def pytest_configure(config: pytest.Config) -> None:
    # These unwind like Ctrl-C, so that fixtures clean up.
    for number in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    os.umask(0o022)
    # Garbage collection takes a third of a short kubectl, Helm or Docker command.
    os.environ.setdefault("GOGC", "400")
    if config.getoption("size") < 1:
        raise pytest.UsageError("--size must be positive")
    config.stash[STARTS] = ClientStarts()
    storage = config.rootpath.parent / "target/hypothesis"
    os.environ.setdefault("HYPOTHESIS_STORAGE_DIRECTORY", str(storage))


def _name(item: pytest.Item) -> str:
    return ".".join(part.removeprefix("test_") for part in (item.path.stem, item.name))


def _selects(word: str, item: pytest.Item) -> bool:
    word = re.sub(r"\btest_", "", word.replace("-", "_").replace("/", "."))
    request = item.get_closest_marker("on_request")
    if request and not word.startswith(request.args[0]):
        return False
    return word in _name(item).replace("-", "_")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    words = config.getoption("select")
    for word in words:
        if not any(_selects(word, item) for item in items):
            names = ", ".join(map(_name, items))
            raise pytest.UsageError(f"no test matches {word!r}; choose from {names}")
    selected = [item for item in items if any(_selects(word, item) for word in words or [""])]
    if shard := config.getoption("shard"):
        selected = [item for item in selected if shard_of(item) in (None, shard)]
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = sorted(selected, key=lambda item: item.path.parent.name not in FIRST_SUITES)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.when == "call":
        item.stash[PASSED] = report.passed
    if report.failed and report.when != "teardown" and CLUSTER in item.stash:
        report.sections.append(("cluster", item.stash[CLUSTER].describe()))
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(
    item: pytest.Item, nextitem: pytest.Item | None
) -> Generator[None, None, None]:
    """End the cluster with its file, and before a test that may need the machine's network.

    A worker gets its files in any order, and a reset leaves projects, images, secrets and settings.
    """
    try:
        yield
    finally:
        same_file = nextitem and nextitem.path == item.path
        reused = same_file and "cluster" in getattr(nextitem, "fixturenames", ())
        if not reused and SHARED in item.config.stash:
            item.config.stash[SHARED].close()
        item.user_properties.append(("client_starts", item.config.stash[STARTS].take()))


@pytest.fixture(scope="session")
def starling(pytestconfig: pytest.Config) -> Path:
    """The binary under test."""
    binary: Path | None = pytestconfig.getoption("starling")
    if binary is None:
        raise pytest.UsageError("name the binary to test with --starling=BINARY")
    return binary


@pytest.fixture(scope="session")
def _shared(pytestconfig: pytest.Config, starling: Path) -> Iterator[SharedCluster]:
    with closing(SharedCluster(starling)) as shared:
        pytestconfig.stash[SHARED] = shared
        yield shared


@pytest.fixture
def seed(pytestconfig: pytest.Config) -> int:
    return int(pytestconfig.getoption("seed"))


@pytest.fixture
def size(pytestconfig: pytest.Config) -> int:
    """A randomised test multiplies its number of steps by this. It is 1 in the gate."""
    return int(pytestconfig.getoption("size"))


@pytest.fixture
def cluster_setup() -> Setup:
    """A suite or a file overrides this fixture to configure `cluster`."""
    return ALL_CLIENTS


@pytest.fixture
def cluster(
    request: pytest.FixtureRequest, cluster_setup: Setup, _shared: SharedCluster
) -> Iterator[Cluster]:
    """A cluster that is reset for the file's next test, or replaced if this test fails."""
    item = request.node
    fresh = item.get_closest_marker("fresh_cluster")
    if fresh:
        _shared.close()
    with ExitStack() as discard:
        discard.callback(_shared.close)
        cluster = item.stash[CLUSTER] = _shared.get(cluster_setup)
        yield cluster
        destroyed = fresh or item.get_closest_marker("destroys_cluster")
        if item.stash.get(PASSED, False) and not destroyed:
            try:
                cluster_setup.reset(cluster)
            except Failure as failure:
                failure.add_note(cluster.describe())
                raise
            discard.pop_all()
