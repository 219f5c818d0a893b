"""Reads whether a process is frozen, under both versions of cgroups."""

from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")


def is_frozen(process: Path, *, or_freezing: bool = False) -> bool:
    """`process` is its directory in /proc. One that waits for I/O freezes only afterwards."""
    lines = (process / "cgroup").read_text().splitlines()
    groups = {kind: path[1:] for _, kind, path in (line.split(":", 2) for line in lines)}
    unified = "cgroup.freeze" if or_freezing else "cgroup.events"
    files = [CGROUPS / "freezer" / groups.get("freezer", "") / "freezer.state"]
    files += [CGROUPS / mount / groups.get("", "") / unified for mount in ("", "unified")]
    states = {line for file in files if file.exists() for line in file.read_text().splitlines()}
    return bool(states & ({"FROZEN", "FREEZING", "1"} if or_freezing else {"FROZEN", "frozen 1"}))
