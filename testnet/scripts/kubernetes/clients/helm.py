"""Runs Helm with the server, token and namespace of a kubectl."""

import json
from dataclasses import dataclass
from pathlib import Path

from ...common import Arg, run
from ..install import install_helm
from ..kubectl import Kubectl

CHARTS = Path(__file__).with_name("charts")
# The image of the chart that `helm create` writes.
DEFAULT_IMAGE = "nginx:1.16.0"
TIMEOUT = 120


@dataclass(frozen=True)
class Helm:
    major: int
    kubectl: Kubectl
    driver: str = "secret"

    def __call__(self, *args: Arg) -> str:
        home = str(self.kubectl.config.with_name("helm"))
        env = {f"HELM_{kind}_HOME": home for kind in ("CACHE", "CONFIG", "DATA")}
        env |= {"HELM_DRIVER": self.driver, "KUBECACHEDIR": home}
        options = [f"--kubeconfig={self.kubectl.config}", f"--namespace={self.kubectl.namespace}"]
        return run(install_helm(self.major), *options, *args, env=env, timeout=TIMEOUT + 10).stdout

    def wait(self, *args: Arg) -> None:
        self(*args, "--wait", f"--timeout={TIMEOUT}s")

    def releases(self) -> list[tuple[str, int, str]]:
        """Return each release's name, revision and status."""
        listed = json.loads(self("list", "-o", "json"))
        return [(item["name"], int(item["revision"]), item["status"]) for item in listed]
