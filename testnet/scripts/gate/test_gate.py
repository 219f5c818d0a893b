"""No test falls between the shards, and the report counts what ran."""

import json
import sys
from collections import Counter

import pytest

from ..common import run
from ..common.suite import SCRIPTS
from .budgets import Cost, read_budgets, read_costs, rows
from .shards import SHARDS

EVERYTHING, BREADTH = "-m=not on_request", "-m=breadth"
# They test data loss, fencing, failover or restore.
ALWAYS_WHOLE = {"backups", "data", "replication", "stateful", "survive", "volumes"}


@pytest.fixture(scope="module")
def collected():
    options = [EVERYTHING, BREADTH, *(f"--shard={shard}" for shard in SHARDS)]
    argv = [sys.executable, "-B", "-m", "scripts.gate.collect", *options]
    output = run(*argv, cwd=SCRIPTS.parent, timeout=120 * len(options)).stdout
    return {option: set(tests) for option, tests in json.loads(output).items()}


def suites(tests):
    return {test.split("/")[1] for test in tests}


def test_shards_together_hold_every_test(collected):
    everything, breadth = collected[EVERYTHING], collected[BREADTH]
    runs = Counter(test for shard in SHARDS for test in collected[f"--shard={shard}"])
    assert breadth and breadth < everything
    assert runs == {test: 1 if test in breadth else len(SHARDS) for test in everything}


def test_data_safety_always_runs(collected):
    assert suites(collected[BREADTH]).isdisjoint(ALWAYS_WHOLE)


def test_every_suite_has_a_budget():
    found = {f"end-to-end/{path.parent.name}" for path in SCRIPTS.glob("*/test_*.py")}
    assert found == {suite for suite in read_budgets() if suite.startswith("end-to-end/")}


def test_report_sums_both_runners(tmp_path):
    report = tmp_path / "junit.xml"
    report.write_text("""<testsuites><testsuite>
        <testcase classname="starling::integration" time="2">
            <system-out>CLIENT START\nCLIENT START\n</system-out>
        </testcase>
        <testcase classname="starling" time="1"/>
        <testcase classname="scripts.docker.test_api" time="9">
            <properties><property name="client_starts" value="7"/></properties>
        </testcase>
    </testsuite></testsuites>""")
    costs = read_costs([report])
    assert costs == {"rust/starling": Cost(2, 3, 2), "end-to-end/docker": Cost(1, 9, 7)}
    assert ["OVER" in row for row in rows(costs, dict.fromkeys(costs, 5))] == [True, False]
