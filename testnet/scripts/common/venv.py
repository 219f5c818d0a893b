"""The cached virtual environment with pytest and the linters. As a script, prints its Python."""

import importlib.util
import sys
from pathlib import Path

from .cache import cached
from .checks import run_main
from .command import run
from .debian import INSTALL_TIMEOUT, apt_install

REQUIREMENTS = Path(__file__).parents[1] / "requirements.txt"


def venv_python() -> Path:
    """Return the interpreter. Run tools with `-m`, because the cache moves the environment."""

    def build(path: Path) -> None:
        if not importlib.util.find_spec("ensurepip"):
            apt_install("python3-venv")
        run(sys.executable, "-m", "venv", path)
        pip = ["-m", "pip", "install", "--requirement"]
        run(path / "bin/python", *pip, REQUIREMENTS, timeout=INSTALL_TIMEOUT)

    inputs = (REQUIREMENTS.read_text(), sys.version, sys.base_prefix)
    return cached("venv", inputs, build) / "bin/python"


def main() -> int:
    print(venv_python())
    return 0


if __name__ == "__main__":
    run_main(main)
