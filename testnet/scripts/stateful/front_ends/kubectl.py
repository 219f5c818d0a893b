"""Deployments with a claim and a Secret."""

import json

from ..model import Volume
from ..store import NAMED, SECRET
from ..workload import Workload


class Deployment(Workload):
    VARIANTS = ("claim", "claim replicated")

    def define(self) -> None:
        self.claim = f"{self.name}-data"
        self.resource = f"deployment/{self.name}"
        self.manifest = self.directory / f"{self.name}.json"
        self.mounts.append(Volume(NAMED, self.claim))
        self.files.append(SECRET)

    def record_removal(self) -> None:
        """The claim remains, so its volume is still in use."""

    def create(self) -> None:
        container = {
            "name": "store",
            "image": self.load_image(),
            "imagePullPolicy": "Never",
            "env": [{"name": "INSTANCE", "value": self.instance}],
            "volumeMounts": [
                {"name": "data", "mountPath": NAMED},
                {"name": "key", "mountPath": SECRET, "subPath": "key"},
            ],
        }
        volumes = [
            {"name": "data", "persistentVolumeClaim": {"claimName": self.claim}},
            {"name": "key", "secret": {"secretName": self.name}},
        ]
        labels = {"app": self.name}
        pod = {"containers": [container], "volumes": volumes}
        deployment = {
            "replicas": self.replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        }
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
        objects = [
            _object("v1", "PersistentVolumeClaim", self.claim, spec=claim),
            _object("v1", "Secret", self.name, stringData={"key": self.file_content}),
            _object("apps/v1", "Deployment", self.name, spec=deployment),
        ]
        self.manifest.write_text("\n".join(objects))
        self.clients.kubectl("apply", "--validate=false", "-f", self.manifest)

    def stop(self) -> None:
        self.clients.kubectl("scale", self.resource, "--replicas=0")

    def start(self) -> None:
        self.scale()

    def update(self) -> None:
        self.create()

    def scale(self) -> None:
        self.clients.kubectl("scale", self.resource, f"--replicas={self.replicas}")

    def recreate(self) -> None:
        self.clients.kubectl("rollout", "restart", self.resource)

    def remove(self) -> None:
        self.clients.kubectl("delete", "--ignore-not-found", self.resource)

    def delete(self) -> None:
        others = [f"pvc/{self.claim}", f"secret/{self.name}"]
        self.clients.kubectl("delete", "--ignore-not-found", self.resource, *others)


def _object(version: str, kind: str, name: str, **fields: object) -> str:
    return json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields})
