"""Describes a share to each front end. Every workload mounts it at /data."""

import json
from dataclasses import asdict, dataclass, replace
from typing import Self

from ..frameworks.wire import Json
from ..kubernetes.kubectl import IMAGE, manifest, pod

PASSWORD = "share-password"


@dataclass(frozen=True)
class Share:
    """The options of Docker's `local` volume driver. Empty ones are left out."""

    type: str
    device: str
    o: str

    @property
    def options(self) -> dict[str, str]:
        return {key: value for key, value in asdict(self).items() if value}

    def with_option(self, option: str) -> Self:
        return replace(self, o=f"{self.o},{option}")

    def create_flags(self) -> list[str]:
        """Return the flags of `docker volume create`."""
        return [f"--opt={key}={value}" for key, value in self.options.items()]

    def mount_flag(self, *fields: str) -> str:
        """Return the flag of `docker run`."""
        options = [f'"volume-opt={key}={value}"' for key, value in self.options.items()]
        return ",".join(["--mount=type=volume,target=/data", *fields, *options])

    def compose_file(self, project: str, script: str, mode: str = "rw", **fields: object) -> str:
        """Return a project with the service `main`."""
        main = {
            "image": IMAGE,
            "command": ["sh", "-ec", script.replace("$", "$$")],
            "volumes": [f"files:/data:{mode}"],
            **fields,
        }
        volumes = {"files": {"driver_opts": self.options}}
        sections = {"name": project, "services": {"main": main}, "volumes": volumes}
        return "".join(f"{key}: {json.dumps(section)}\n" for key, section in sections.items())


def nfs_pod(name: str, script: str, nfs: Json, mount: Json | None = None, **fields: object) -> Json:
    """Return a pod with an `nfs` volume. `fields` go to its container."""
    mounts = [{"name": "files", "mountPath": "/data", **(mount or {})}]
    volumes = [{"name": "files", "nfs": nfs}]
    return pod(name, script, {"volumeMounts": mounts, **fields}, volumes=volumes)


def persistent_volume(name: str, nfs: Json, **fields: object) -> Json:
    spec = {"accessModes": ["ReadWriteMany"], "capacity": {"storage": "1Gi"}, "nfs": nfs}
    return manifest("PersistentVolume", name, spec=spec | fields)


def share_claim(name: str, **fields: object) -> Json:
    """Return a claim that a default `persistent_volume` satisfies."""
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    return manifest("PersistentVolumeClaim", name, spec=spec | {"storageClassName": "", **fields})


def claim_pod(name: str, script: str, claim: str, **spec: object) -> Json:
    mounts = [{"name": "files", "mountPath": "/data"}]
    volumes = [{"name": "files", "persistentVolumeClaim": {"claimName": claim}}]
    return pod(name, script, {"volumeMounts": mounts}, volumes=volumes, **spec)
