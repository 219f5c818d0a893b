"""Compose projects, under `starling compose` and under Docker Compose."""

import json
from abc import abstractmethod
from typing import Any

from ...common import Failure
from ..model import Violation, Volume
from ..store import ANONYMOUS, NAMED, RECORDS, SECRET, SHIPPED, Replica
from ..workload import State, Workload

SEEDED = "/seeded"


class Project(Workload):
    """The service `db`, and the service `tool` in a disabled profile with the volume `dumps`."""

    def define(self) -> None:
        self.file = self.directory / f"{self.name}.yaml"
        self.dumps = Volume("/dumps", f"{self.name}_dumps", unused=True)
        self.other_volumes.append(self.dumps)
        self.mounts.append(Volume(NAMED, f"{self.name}_data"))
        if "anonymous" in self.features:
            self.mounts.append(Volume(ANONYMOUS, shared=False))

    @abstractmethod
    def compose(self, *args: str) -> str: ...

    def document(self) -> dict[str, Any]:
        image = {"image": self.load_image(), "pull_policy": "never"}
        db = {
            **image,
            "restart": "unless-stopped",
            "environment": {"INSTANCE": self.instance},
            "volumes": [f"data:{NAMED}"],
            "deploy": {"replicas": self.replicas, "update_config": {"monitor": "100ms"}},
        }
        tool = {**image, "profiles": ["tools"], "volumes": [f"dumps:{self.dumps.path}"]}
        volumes: dict[str, Any] = {"data": {}, "dumps": {}}
        return {"name": self.name, "services": {"db": db, "tool": tool}, "volumes": volumes}

    def record_deletion(self) -> None:
        """`down -v` covers neither a disabled profile nor a stand-in for a host directory."""
        for volume in self.volumes:
            volume.unused = True
            if volume.path in (NAMED, ANONYMOUS):
                volume.delete()

    def run_tool(self, record: str) -> set[str]:
        """Append a record to `dumps`, and return all records there."""
        command = ["append", self.dumps.path, record]
        return set(self.compose("run", "--rm", "-T", "tool", *command).split())

    def create(self) -> None:
        self.file.write_text(json.dumps(self.document()))
        self.up()

    def up(self) -> None:
        self.compose("up", "-d")

    def stop(self) -> None:
        self.compose("stop")

    def update(self) -> None:
        self.create()

    def scale(self) -> None:
        self.create()

    def recreate(self) -> None:
        self.compose("up", "-d", "--force-recreate")

    def remove(self) -> None:
        self.compose("down")

    def delete(self) -> None:
        self.compose("down", "-v")


class StarlingCompose(Project):
    # A `seeded` project comes from a remote operator and has a writable relative path.
    # With `copies`, its first `up` has `--copies 2`.
    VARIANTS = (
        "named",
        "named anonymous",
        "named replicated",
        "named seeded",
        "named anonymous copies",
        "named seeded copies",
    )

    def define(self) -> None:
        super().define()
        self.files += [SECRET, SHIPPED]
        self.needs_upload = False
        if "seeded" in self.features:
            (self.directory / "seed").mkdir()
            (self.directory / "seed/file").write_text(self.name)
            self.mounts.append(Volume(SEEDED))
        self.copies = 1
        # Passed until an `up` succeeds. The project must then remember them.
        self.up_flags: list[str] = []
        self.edits = 0
        # The last delivered edit, unless a prune or a lost disk may have deleted it.
        self.delivered: str | None = None
        if "copies" in self.features:
            self.set_copies(2)

    def set_copies(self, copies: int) -> None:
        self.copies = copies
        self.up_flags = [f"--copies={copies}"]
        self.delivered = None
        # Out of the project's volume, an anonymous one has a name that replicas would share.
        self.scalable = "anonymous" not in self.features or copies > 1
        for volume in self._converted():
            volume.mirrored = True

    def _converted(self) -> list[Volume]:
        return self.mounts if self.dumps.name else self.volumes

    def run_tool(self, record: str) -> set[str]:
        """`dumps` moves into the project's volume, or out of it, only when its service runs."""
        found = super().run_tool(record)
        self.dumps.mirrored = self.copies > 1
        if self.dumps.mirrored:
            self.dumps.name = self.dumps.backup = None
        return found

    def edit(self) -> str:
        """Add a word to a file below the writable path, and return the word."""
        self.edits += 1
        word = f"edit-{self.edits}"
        with (self.directory / "seed/file").open("a") as file:
            file.write(f" {word}")
        return word

    def check(self, replica: Replica) -> None:
        super().check(replica)
        found = replica.read(f"{SEEDED}/file") if self.delivered else None
        if found is not None and self.delivered not in found:
            raise Violation(f"{replica} lacks {self.delivered}; it has {sorted(found)}")

    def up(self) -> None:
        self.compose("up", "-d", *self.up_flags)
        self.up_flags = []

    def reassert(self) -> None:
        """Deploy the checkout over whatever another source has released."""
        self.compose("up", "-d", "--force", *self.up_flags)
        self.up_flags = []

    def try_bad_update(self) -> None:
        """A guarded release deletes the records and crashes. It is not a replica for the checks."""
        document = self.document()
        script = f"rm {NAMED}/{RECORDS}; sync -f {NAMED}; exit 1"
        document["services"]["db"] |= {"command": ["sh", "-c", script], "restart": "no"}
        self.file.write_text(json.dumps(document))
        try:
            self.compose("up", "-d", "--guard")
        except Failure:
            self.up_flags = ["--no-guard", "--force"]
            self.create()
        else:
            raise Violation(f"the bad release of {self.name} has passed its trial")

    def roll_back_with_data(self) -> None:
        self.compose("rollback", "--with-data", "--yes")

    def restart(self) -> None:
        self.compose("restart")

    def compose(self, *args: str) -> str:
        client = self.clients.operator if "seeded" in self.features else self.clients.starling
        return client("compose", "-f", self.file, *args)

    def document(self) -> dict[str, Any]:
        for name in ("key", "shipped.conf"):
            (self.directory / name).write_text(self.file_content)
        document = super().document()
        document["secrets"] = {"key": {"file": "./key"}}
        db = document["services"]["db"]
        db["secrets"] = ["key"]
        db["volumes"].append(f"./shipped.conf:{SHIPPED}:ro")
        if "seeded" in self.features:
            db["volumes"].append(f"./seed:{SEEDED}")
        return document

    def record_use(self) -> None:
        """Starling reads the whole file, so it knows of the disabled profile."""
        super().record_use()
        self.dumps.unused = False
        for volume in self._converted():
            volume.mirrored = self.copies > 1

    def record_removal(self) -> None:
        """After `down`, anonymous volumes stay in use unless they are in the project's volume."""
        if "anonymous" not in self.features:
            super().record_removal()
        for volume in self.volumes:
            volume.unused |= volume.path != ANONYMOUS or self.copies > 1

    def upload_again(self) -> None:
        super().upload_again()
        self.needs_upload = True
        if self.state is State.RUNNING:
            self.start()

    def start(self) -> None:
        if self.needs_upload:
            self.create()
            self.needs_upload = False
        else:
            # `up` would upload the files again, which hides that they were collected.
            self.clients.starling("start", f"{self.name}-db")


class DockerCompose(Project):
    VARIANTS = ("named", "named anonymous", "named replicated")

    def define(self) -> None:
        super().define()
        # Each container is a job of its own, so the replica index cannot tell them apart.
        self.scalable = "anonymous" not in self.features

    def compose(self, *args: str) -> str:
        return self.clients.docker_compose("-f", self.file, *args)

    def start(self) -> None:
        self.compose("start")

    def delete(self) -> None:
        """A remote client deletes volumes only through the project's home node."""
        self.clients.local_docker_compose("-f", self.file, "down", "-v")
