"""A program of a few kilobytes that packages like Starling, for the tests that run no agent."""

from pathlib import Path

from ..common import cached, run
from .binary import ELF_MACHINES

SOURCE = r"""
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* It compresses well, so a disk can have space for the download and none for the program. */
char padding[2 << 20] = {1};

int main(int count, char **words) {
    if (count < 2 || getenv("STUB_FAILS")) return 1;
    if (!strcmp(words[1], "generate-docs"))
        return mkdir(words[3], 0755) || chdir(words[3]) || !fopen("starling.1", "w");
    if (!strcmp(words[1], "version"))
        puts("{\"version\":\"" VERSION "\",\"commit\":\"" COMMIT "\"}");
    else puts("starling " VERSION " (" COMMIT ")");
}
"""


def stubs(version: str, commit: str = "0123abcd") -> dict[str, Path]:
    """Return a program for each architecture. They differ only in the ELF header."""

    def build(directory: Path) -> None:
        directory.mkdir()
        native = directory.parent / "native"
        defines = [f'-DVERSION="{version}"', f'-DCOMMIT="{commit}"']
        run("cc", "-s", *defines, "-o", native, "-xc", "-", stdin=SOURCE)
        program = bytearray(native.read_bytes())
        for machine, architecture in ELF_MACHINES.items():
            program[18] = machine
            (directory / architecture).write_bytes(program)
            (directory / architecture).chmod(0o755)

    directory = cached("release-stubs", (SOURCE, version, commit), build)
    return {architecture: directory / architecture for architecture in ELF_MACHINES.values()}
