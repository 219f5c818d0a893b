"""What a step can do. To add an operation, write a function with `@operation` in one of these."""

from . import cleanup, faults, lifecycle, volumes
from .registry import OPERATIONS, Choices, NotApplicable

__all__ = ["OPERATIONS", "Choices", "NotApplicable", "cleanup", "faults", "lifecycle", "volumes"]
