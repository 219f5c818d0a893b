"""A folder of manifests, changed so that applying them pulls no image."""

import json
from dataclasses import replace
from pathlib import Path

from ...common import Failure
from ...frameworks.wire import Json
from ..kubectl import Kubectl


class Corpus:
    def __init__(self, kubectl: Kubectl, folder: Path) -> None:
        # The caller must load an image under each of these names.
        self.images: set[str] = set()
        self._kubectl = replace(kubectl, namespace="")
        self._manifests = {file.stem: self._read(file) for file in sorted(folder.glob("*.yaml"))}
        if not self._manifests:
            raise Failure(f"{folder} has no .yaml file; name a folder of manifests")

    def _read(self, file: Path) -> str:
        # An empty patch converts YAML to JSON.
        flags = ["--local", "--type=merge", "--patch={}", r'--output=jsonpath={@}{"\n"}']
        lines = self._kubectl("patch", *flags, "-f", file).splitlines()
        return "\n".join(json.dumps(json.loads(line, object_hook=self._localize)) for line in lines)

    def _localize(self, value: Json) -> Json:
        for container in (value.get("containers") or []) + (value.get("initContainers") or []):
            image = container["image"].partition("@")[0]
            container.update(image=image, imagePullPolicy="IfNotPresent")
            self.images.add(image)
        return value

    def apply(self, kubectl: Kubectl) -> int:
        """Apply NAME.yaml in the namespace NAME. Return the number of accepted objects."""
        # Unlike a flag, a context lets an object name another namespace.
        kubectl, accepted = replace(kubectl, namespace=""), 0
        for name, text in self._manifests.items():
            kubectl("create", "namespace", name, "--save-config")
            kubectl("config", "set-context", "--current", f"--namespace={name}")
            # Applications may ask for the same port.
            result = kubectl.run("apply", "-f-", "-o=name", stdin=text, check=False)
            accepted += len(result.stdout.split())
        return accepted
