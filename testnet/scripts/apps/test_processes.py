"""Programs of the host that run as plain processes."""

import json
from pathlib import Path

import pytest

from ..common import Agent, expect, run

RUN = ["run", "--rm", "--exec"]

PYTHON_PROGRAM = """
import json, multiprocessing, os, pathlib, pwd, sqlite3, tempfile
from shapes import square

if __name__ == "__main__":
    # Each worker imports this file again, by its absolute path.
    with multiprocessing.get_context("spawn").Pool(2) as pool:
        squares = pool.map(square, range(4))
    for directory in (pathlib.Path.cwd(), pathlib.Path.home(), tempfile.gettempdir()):
        with tempfile.TemporaryDirectory(dir=directory) as scratch:
            sqlite3.connect(f"{scratch}/db").execute("create table t (x)")
    with open("/dev/stdout", "w") as out:
        json.dump({"squares": squares, "root": pwd.getpwuid(os.getuid()).pw_name == "root"}, out)
"""

# git needs a writable home, a passwd entry and a repository that belongs to its user.
GIT_SCRIPT = """
git config --global user.email task@example.test
name=$(whoami)
git config --global user.name "$name"
git clone -q -b main source.bundle "$PWD/clone"
cd clone
echo second >>notes
git commit -qam Second
git format-patch -1 --stdout
"""


@pytest.mark.breadth
def test_python(agent: Agent, work: Path) -> None:
    (work / "main.py").write_text(PYTHON_PROGRAM)
    (work / "shapes.py").write_text("def square(x): return x * x\n")
    ship = ["--ship", "main.py", "--ship", "shapes.py"]
    output = agent.cli(*RUN, *ship, "--", "python3", "main.py", cwd=work).stdout
    expect("output", output, json.dumps({"squares": [0, 1, 4, 9], "root": False}))


@pytest.mark.breadth
def test_git(agent: Agent, work: Path) -> None:
    def local(*args: str, stdin: str = "") -> None:
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.test"]
        run("git", *identity, *args, cwd=work, stdin=stdin, env={"GIT_CONFIG_GLOBAL": "/dev/null"})

    (work / "notes").write_text("first\n")
    local("init", "-b", "main")
    local("add", "notes")
    local("commit", "-m", "First")
    local("bundle", "create", "source.bundle", "main")
    patch = agent.cli(*RUN, "--ship", "source.bundle", "--", "sh", "-ec", GIT_SCRIPT, cwd=work)
    local("am", stdin=patch.stdout)
    expect("file after the task's commit", (work / "notes").read_text(), "first\nsecond\n")
