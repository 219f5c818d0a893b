"""Run kubectl against Starling's Kubernetes API, and against Kubernetes itself on Starling.

The suite `subset` tests the listener. The suite `real` tests `starling kube-node`. Both include
the same kubectl script. Tests run a few at a time, each in its own namespace.
"""

import subprocess
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from ..common import (
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    image_archive,
    image_name,
    run_main,
    scratch_dir,
)
from ..common.hosts import HOST_PACKAGES, host_cluster
from ..network.lab import own_resolv_conf
from . import portable, real, subset
from .install import install_control_plane, install_kubectl
from .kubectl import IMAGE, LISTEN, Kubectl, eventually, write_kubeconfig
from .target import Target

Test = Callable[[Target], None]

SUITES: dict[str, Sequence[Test]] = {
    "subset": [*subset.TESTS, *portable.TESTS, subset.healing],
    "real": [*portable.TESTS, *real.TESTS],
}
# These disturb other tests, so they run alone and last.
DISRUPTIVE = [subset.healing]
CONCURRENT_TESTS = 4
WORKLOADS = "cronjobs,jobs,daemonsets,deployments,pods"


def name_of(test: Test) -> str:
    return test.__name__.replace("_", "-")


def run_test(suite: str, test: Test, shared: Target, report: Report) -> None:
    """Run a test in a new namespace, then check that deleting its workloads stops all tasks."""
    namespace = f"{suite}-{name_of(test)}"
    kubectl = replace(shared.kubectl, namespace=namespace)
    target = replace(shared, kubectl=kubectl, scratch=shared.scratch / namespace)
    target.scratch.mkdir()
    with report.test(f"{suite}.{name_of(test)}"):
        try:
            kubectl("create", "namespace", namespace)
            if target.real:
                kubectl.wait("create", "serviceaccount/default")
            test(target)
            kubectl("delete", WORKLOADS, "--all", "--wait=false")
            eventually("all tasks to stop", target.nodes, [])
        except (Failure, LookupError, ValueError, subprocess.TimeoutExpired) as error:
            frames = traceback.extract_tb(error.__traceback__)
            line = next((it.lineno for it in frames if it.name == test.__name__), None)
            pods = kubectl.run("get", "pods", "-o", "wide", check=False).stdout
            tasks = target.hosts[0].cli("ps", "-a", check=False).stdout.splitlines()
            state = pods + "\n".join(it for it in tasks if f"{namespace}/" in it)
            raise Failure(f"line {line}: {type(error).__name__}: {error}\n{state}") from error


def run_suite(suite: str, tests: Sequence[Test], shared: Target, report: Report) -> None:
    pool = ThreadPoolExecutor(CONCURRENT_TESTS)
    try:
        concurrent = [test for test in tests if test not in DISRUPTIVE]
        list(pool.map(lambda test: run_test(suite, test, shared, report), concurrent))
    finally:
        pool.shutdown(cancel_futures=True)
    for test in tests:
        if test in DISRUPTIVE:
            run_test(suite, test, shared, report)


def main() -> int:
    parser = argument_parser("kubernetes", __doc__)
    parser.add_argument(
        "names", nargs="*", metavar="SUITE[.TEST]", help="subset, real (default: subset)"
    )
    args = parser.parse_args()
    names = set(args.names or ["subset"])
    known = [f"{suite}.{name_of(test)}" for suite, tests in SUITES.items() for test in tests]
    for name in names - {*SUITES, *known}:
        parser.error(f"no suite or test {name!r}; choose from {', '.join([*SUITES, *known])}")
    chosen = {
        suite: [test for test in tests if names & {suite, f"{suite}.{name_of(test)}"}]
        for suite, tests in SUITES.items()
    }

    apt_install("curl", "openssl", *HOST_PACKAGES)
    binary: Path = install_kubectl()
    busybox = image_archive("busybox")
    if chosen["real"]:
        programs = install_control_plane()
        real.debian_archive()
    enter_private_namespaces()

    report = Report()
    with (
        scratch_dir() as scratch,
        own_resolv_conf(scratch),
        host_cluster(args.starling, 3, scratch, flags=[LISTEN]) as hosts,
    ):
        hosts[0].cli("image", "load", "-i", busybox)
        hosts[0].cli("image", "tag", image_name("busybox"), IMAGE)
        if chosen["real"]:
            with real.control_plane(hosts, binary, programs, scratch) as kubectl:
                run_suite("real", chosen["real"], Target(hosts, kubectl, scratch, True), report)
        if chosen["subset"]:
            config = write_kubeconfig(hosts[0], scratch / "kubeconfig", "--role", "deployer")
            target = Target(hosts, Kubectl(binary, config), scratch, False)
            run_suite("subset", chosen["subset"], target, report)
    return report.finish()


if __name__ == "__main__":
    run_main(main)
