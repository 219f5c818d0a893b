"""Run the same probe under Debian 13's Docker and under Starling, and compare the results."""

import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ..common import (
    Agent,
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    expect,
    run,
    run_main,
    scratch_dir,
)
from ..common.docker import DOCKER_PACKAGES, Docker
from ..docker.client import install_tools
from .cases import CASES, Case
from .engine import HOST_ADDRESS, Engine, Network, image_archives
from .known import KNOWN, NOT_COMPARED, Known
from .ports import PORT_SCENARIOS
from .scenarios import SCENARIOS, Scenario

ALL_CASES: list[Case | Scenario] = [*CASES, *SCENARIOS, *PORT_SCENARIOS]
ABSENT = "(absent)"


@contextmanager
def engines(binary: Path, client: Path, archives: list[Path]) -> Iterator[list[Engine]]:
    """Yield Docker without firewall rules, Docker, a default agent, and one with --trust-jobs."""
    with scratch_dir() as scratch, ExitStack() as cleanup:
        for name, text in {
            "resolv.conf": f"nameserver {HOST_ADDRESS}\nsearch host.test\noptions timeout:1\n",
            "hosts": f"127.0.0.1 localhost\n{HOST_ADDRESS} {socket.gethostname()} from-host\n",
        }.items():
            (scratch / name).write_text(text)
            run("mount", "--bind", scratch / name, f"/etc/{name}")
        shared = scratch / "shared"
        shared.mkdir()
        run("mount", "--bind", "--make-shared", shared, shared)
        (scratch / "disk").write_bytes(bytes(2**20))
        disk = run("losetup", "--find", "--show", scratch / "disk").stdout.strip()
        cleanup.callback(run, "losetup", "--detach", disk)

        networks = [Network(scratch / f"network-{number}") for number in range(4)]
        proxy, docker, default, trusted = (network.prefix for network in networks)
        daemons: list[Agent | Docker] = [
            # In its own mount namespace it keeps its /run when the next dockerd covers that.
            Docker(scratch / "proxy", [*proxy, "unshare", "--mount"], {"iptables": False}, client),
            Docker(scratch / "docker", docker, client=client),
            Agent(binary, scratch / "default", "default", [], default),
            Agent(binary, scratch / "trusted", "trusted", ["--trust-jobs"], trusted),
        ]
        for daemon in daemons:
            cleanup.enter_context(daemon)
            for archive in archives:
                daemon.cli("image", "load", "-i", archive)
            daemon.cli("network", "create", "named")
        pairs = zip(daemons, networks, strict=True)
        yield [Engine(daemon, network, shared / "files", disk) for daemon, network in pairs]


def compare(case: Case | Scenario, docker: Engine, starling: Engine, seen: set[Known]) -> None:
    """Fail on unknown differences, and add the known ones to `seen`."""
    with docker.fixtures():
        reference = case.observe(docker)
    with starling.fixtures():
        facts = case.observe(starling)
    keys = sorted(reference | facts) if reference.get("exit") == facts.get("exit") else ["exit"]
    unknown = []
    for key in keys:
        expected, actual = reference.get(key, ABSENT), facts.get(key, ABSENT)
        if expected == actual:
            continue
        known = {entry for entry in KNOWN if entry.covers(case.name, key, actual)}
        seen |= known
        if not known:
            unknown.append(f"\n       {key}: Docker {expected!r}, Starling {actual!r}")
    if unknown:
        raise Failure("".join(unknown))


def check_coverage(docker: Engine, starling: Engine) -> None:
    def flags(engine: Engine) -> set[str]:
        usage = engine.daemon.cli("run", "--help").stdout
        return set(re.findall(r"^  (?:-\w,|   ) (--[\w-]+)", usage, re.MULTILINE))

    shared = flags(docker) & flags(starling)
    expect("both help texts list --volume", "--volume" in shared, True)
    used = {"--rm", "--pull"} | {word for case in ALL_CASES for word in case.name.split()}
    expect("flags without a case", sorted(shared - used - NOT_COMPARED.keys()), [])


def has_all_capabilities() -> bool:
    count = int(Path("/proc/sys/kernel/cap_last_cap").read_text()) + 1
    return f"CapBnd:\t{2**count - 1:016x}" in Path("/proc/self/status").read_text()


def main() -> int:
    parser = argument_parser("compare", __doc__)
    parser.add_argument("words", nargs="*", metavar="WORD", help="run cases with this in the name")
    args = parser.parse_args()
    for word in args.words:
        if not any(word in case.name for case in ALL_CASES):
            parser.error(f"no case has {word!r} in its name; try a flag without dashes, like tmpfs")
    apt_install(*DOCKER_PACKAGES, "curl", "iproute2")
    # The client of Docker 26.1.5 drops --device-read-bps and the other I/O limits.
    client = install_tools().docker
    archives = image_archives()
    enter_private_namespaces()

    report = Report()
    seen: set[Known] = set()
    with engines(args.starling, client, archives) as (proxy, docker, default, trusted):
        with report.test("every shared flag has a case"):
            check_coverage(docker, default)
        for case in ALL_CASES:
            if args.words and not any(word in case.name for word in args.words):
                continue
            if "--privileged" in case.flags and not has_all_capabilities():
                report.skip(case.name, "Docker needs every capability, and this host lacks some")
            else:
                reference = proxy if isinstance(case, Scenario) and case.many_ports else docker
                with report.test(case.name):
                    compare(case, reference, trusted if case.trusted else default, seen)
    for entry in KNOWN:
        if entry in seen:
            print(f"known difference: {entry.reason}")
        elif not args.words:
            print(f"known difference, not seen on this host: {entry.reason}")
    return report.finish()


if __name__ == "__main__":
    run_main(main)
