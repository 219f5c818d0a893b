"""Hosts whose `reboot` program only asks the test for a power cycle.

Invariant: no agent can run this machine's own `reboot`.
"""

import os
import shutil
from pathlib import Path

from ..common import expect, run
from ..compose.steps import Workstation


class Rebootable(Workstation):
    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        super().__init__(binary, scratch, number, disk_bytes)
        self._signal = self.directory / "reboot-requested"
        self._script = self.directory / "bin/reboot"
        self._script.parent.mkdir()
        self._script.write_text(f"#!/bin/sh\n: >{self._signal}\n")
        self._script.chmod(0o755)
        self.env["PATH"] = f"{self._script.parent}:{os.environ['PATH']}"

    def power_on(self) -> None:
        """The script also covers the real program, in case the agent ignores its PATH."""
        super().power_on()
        layers = f"-olowerdir={self._script.parent}:/usr/sbin"
        run(*self.prefix, "mount", "-t", "overlay", layers, "sbin", "/usr/sbin")

    def up(self) -> None:
        super().up()
        self._expect_script()

    def allow_reboot(self) -> None:
        self._expect_script()
        self.cli("up", "--allow-reboot")
        self._expect_script()

    @property
    def wants_reboot(self) -> bool:
        return self._signal.exists()

    def go_down(self) -> None:
        """Do what the agent has asked for, up to the next boot."""
        self._signal.unlink()
        run("sync", "--file-system", self.mounted_disk())
        self.power_off()

    def _expect_script(self) -> None:
        environ = self.path(Path(f"/proc/{self.read('status')['pid']}/environ")).read_text()
        (path,) = (entry[5:] for entry in environ.split("\0") if entry.startswith("PATH="))
        expect(f"`reboot` on {self.name}", shutil.which("reboot", path=path), str(self._script))
