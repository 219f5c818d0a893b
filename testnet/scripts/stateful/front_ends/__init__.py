"""The front ends. To add one, subclass `Workload` and list it here."""

from ..workload import Workload
from .compose import DockerCompose, StarlingCompose
from .docker import Container
from .kubectl import Deployment
from .native import Service

FRONT_ENDS: dict[str, type[Workload]] = {
    "native": Service,
    "compose": StarlingCompose,
    "docker-compose": DockerCompose,
    "docker": Container,
    "kubectl": Deployment,
}
