"""What must hold for each kind of damage to a pack."""

import os
from collections.abc import Callable
from pathlib import Path

from ..cluster import Cluster
from ..common import expect
from ..volumes.steps import expect_file
from ..volumes.tree import MIB
from .repositories import Repository
from .steps import back_up, new_volume


def expect_damage_to_stop_restores(
    cluster: Cluster, repository: Repository, damage: Callable[[Path], object]
) -> None:
    """`backup verify` finds it, and no restore changes or creates a volume."""
    host = cluster.first
    files = new_volume(cluster, host)
    (files / "large").write_bytes(os.urandom(12 * MIB))
    back_up(host)
    (files / "rows").write_text("new")
    damage(repository.packs()[-1])

    restore = "backup restore --volume=ledger"
    for command in ("backup verify", f"{restore} --replace", f"{restore} --as=other"):
        expect(f"`{command}` fails", host.cli(*command.split(), check=False).returncode != 0, True)
    expect("damaged", [backup.get("damaged") for backup in host.items("backup", "ls")], [True])
    expect("volumes", list(cluster.volumes()), ["ledger"])
    expect_file(cluster, "rows", {host.name: "new"})
