"""What a step can do. To add an operation, write a function with `@operation` in one of these."""

from . import cleanup, cluster_backups, disasters, faults, lifecycle, mistakes, projects, volumes
from .registry import BACKUPS, CHECKPOINTS, MISTAKES, OPERATIONS, Choices, NotApplicable

__all__ = [
    "BACKUPS",
    "CHECKPOINTS",
    "MISTAKES",
    "OPERATIONS",
    "Choices",
    "NotApplicable",
    "cleanup",
    "cluster_backups",
    "disasters",
    "faults",
    "lifecycle",
    "mistakes",
    "projects",
    "volumes",
]
