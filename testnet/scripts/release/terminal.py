"""Runs a command of the laptop on a terminal, where it may ask for a password."""

import os
import select
import subprocess
import termios
import time
from collections.abc import Sequence
from dataclasses import dataclass

from ..common import Failure
from .sshd import Laptop

TIMEOUT = 600
POLL_INTERVAL = 0.05


@dataclass(frozen=True)
class Transcript:
    exit_code: int
    output: str
    prompts: int


def on_terminal(laptop: Laptop, *args: str, passwords: Sequence[str] = ()) -> Transcript:
    """Type the next password at each prompt, once the terminal has stopped echoing."""
    keyboard, device = os.openpty()
    argv = ["setsid", "--ctty", "--wait", "starling", *args]
    process = subprocess.Popen(argv, stdin=device, stdout=device, stderr=device, env=laptop.env)
    output, typed, deadline = "", 0, time.monotonic() + TIMEOUT
    try:
        while time.monotonic() < deadline:
            exit_code = process.poll()
            if select.select([keyboard], [], [], POLL_INTERVAL)[0]:
                output += os.read(keyboard, 1 << 16).decode(errors="replace")
            elif exit_code is not None:
                return Transcript(exit_code, output, typed)
            elif output.count("password for") > typed and not _echoes(device):
                if typed == len(passwords):
                    raise Failure(f"one more password prompt than expected:\n{output}")
                os.write(keyboard, f"{passwords[typed]}\n".encode())
                typed += 1
        raise Failure(f"timed out after {TIMEOUT} s:\n{output}")
    finally:
        process.kill()
        process.wait()
        os.close(keyboard)
        os.close(device)


def _echoes(device: int) -> bool:
    _, _, _, local_modes, *_ = termios.tcgetattr(device)
    return bool(local_modes & termios.ECHO)
