"""Runs commands with a time limit."""

import os
import shlex
import subprocess
from collections.abc import Mapping
from pathlib import Path

from .checks import Failure

Arg = str | Path
Result = subprocess.CompletedProcess[str]

ERROR_OUTPUT_CHARS = 3000


def run(
    *argv: Arg,
    check: bool = True,
    timeout: float = 120,
    stdin: str = "",
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
) -> Result:
    """Run a command and capture its output. `env` adds to the current environment."""
    command = shlex.join(map(str, argv))
    try:
        result = subprocess.run(
            argv,
            input=stdin,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=timeout,
            env={**os.environ, **(env or {})},
            cwd=cwd,
        )
    except subprocess.TimeoutExpired as error:
        output = (error.stderr or b"").decode(errors="replace")[-ERROR_OUTPUT_CHARS:]
        raise Failure(f"`{command}` timed out after {timeout:g} s\n{output}") from error
    except OSError as error:
        raise Failure(f"cannot run `{command}`: {error}") from error
    if check and result.returncode != 0:
        output = (result.stdout + result.stderr).strip()[-ERROR_OUTPUT_CHARS:]
        raise Failure(f"`{command}` exited with {result.returncode}\n{output}")
    return result


def succeeds(*argv: Arg, timeout: float = 120) -> bool:
    return run(*argv, check=False, timeout=timeout).returncode == 0
