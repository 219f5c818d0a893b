"""Runs cross-compiled Rust tests as root, in a guest that has no agent."""

import re
import shlex
from collections.abc import Sequence

from ..common import Failure, Report, expect, run, scratch_dir
from ..common.hosts import GATEWAY
from ..common.namespaces import private_namespaces
from ..network.lab import background
from .cargo import Artifact
from .guest import ArmGuest

# Seconds for one executable.
TIMEOUT = 3600
EXCLUDED = {"nss::a_static_build_ignores_the_hosts_nss_modules": "the guest has no rustc"}


def run_tests(artifacts: Sequence[Artifact], words: Sequence[str], report: Report) -> None:
    files = {path for artifact in artifacts for path in (artifact.package_dir, artifact.executable)}
    print("booting the guest for the Rust tests", flush=True)
    with private_namespaces(), scratch_dir() as scratch:
        run("ip", "link", "add", "lan", "up", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "lan")
        with ArmGuest(scratch, sorted(files), cpus=1) as guest:
            tests = [artifact for artifact in artifacts if artifact.is_test]
            selected = {test: names for test in tests if (names := _list(guest, test, words))}
            if not selected:
                raise Failure("no Rust test matches --filter")
            for test, names in selected.items():
                for name in EXCLUDED.keys() & names:
                    report.skip(name, EXCLUDED[name])
                with report.test(f"the Rust tests `{test.name}` pass"):
                    _run(guest, test, words, report)


def _list(guest: ArmGuest, test: Artifact, words: Sequence[str]) -> list[str]:
    listing = guest.output(shlex.join([str(test.executable), "--list", *words]))
    return re.findall(r"^(.+): test$", listing, re.MULTILINE)


def _run(guest: ArmGuest, test: Artifact, words: Sequence[str], report: Report) -> None:
    command = [
        # The runtime needs a cgroup that holds no other process.
        *("systemd-run", "--quiet", "--wait", "--pipe", "--collect", "--uid=root"),
        *("-pDelegate=yes", "-pTasksMax=infinity", "-pOOMPolicy=continue"),
        *(f"-pRuntimeMaxSec={TIMEOUT}", f"--working-directory={test.package_dir}"),
        *(str(test.executable), "--nocapture", *words),
        *(f"--skip={name}" for name in EXCLUDED),
    ]
    # Skipped tests pass, and print their reason.
    skips: list[str] = []
    with background("ssh", "-nF", guest.ssh_config, "guest", shlex.join(command)) as ssh:
        assert ssh.stdout
        for line in ssh.stdout:
            print(f"     {line}", end="", flush=True)
            skips += re.findall(r"SKIPPED: (.*)", line)
        for reason in skips:
            report.skip(f"a test of `{test.name}`", reason)
        expect("exit code", ssh.wait(), 0)
