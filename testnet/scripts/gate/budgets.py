"""`budgets REPORT...` prints each suite's time beside its budget, from JUnit reports.

Times depend on the machine, so a suite over its budget is flagged and fails nothing.
"""

import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

BUDGETS = Path(__file__).parents[3] / ".ci/budgets.toml"


@dataclass
class Cost:
    tests: int = 0
    seconds: float = 0
    client_starts: int = 0


def read_budgets() -> dict[str, int]:
    kinds = tomllib.loads(BUDGETS.read_text())
    return {f"{kind}/{name}": seconds for kind in kinds for name, seconds in kinds[kind].items()}


def _suite(classname: str) -> str:
    if classname.startswith("scripts."):
        return f"end-to-end/{classname.split('.')[1]}"
    return f"rust/{classname.partition('::')[0]}"


def read_costs(reports: Iterable[Path]) -> dict[str, Cost]:
    costs: dict[str, Cost] = defaultdict(Cost)
    for report in reports:
        for case in ElementTree.parse(report).iterfind(".//testcase[@classname]"):
            cost = costs[_suite(case.attrib["classname"])]
            cost.tests += 1
            cost.seconds += float(case.get("time", 0))
            cost.client_starts += case.findtext("system-out", "").count("CLIENT START")
            for starts in case.iterfind(".//property[@name='client_starts']"):
                cost.client_starts += int(starts.attrib["value"])
    return costs


def rows(costs: Mapping[str, Cost], budgets: Mapping[str, int]) -> Iterable[str]:
    for suite, cost in sorted(costs.items()):
        budget = budgets.get(suite, 0)
        flag = "  OVER BUDGET" if cost.seconds > budget else ""
        yield f"{cost.seconds:6.0f} {budget:6} {cost.tests:6} {cost.client_starts:7}  {suite}{flag}"


def main() -> None:
    if costs := read_costs(path for path in map(Path, sys.argv[1:]) if path.exists()):
        header = "\ntest s budget  tests clients  suite (the sum of its tests, which overlap)"
        print(header, *rows(costs, read_budgets()), sep="\n")


if __name__ == "__main__":
    main()
