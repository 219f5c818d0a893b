"""Divides the tests marked `breadth` by file, so that a shard starts few additional clusters."""

import zlib

import pytest

SHARDS = (1, 2, 3, 4, 5, 6)
# The hash would put these long files into the longest shards.
MOVED = {
    "scripts/compose/test_example.py": 5,
    "scripts/kubernetes/clients/test_helm.py": 5,
    "scripts/operations/test_evidence.py": 5,
    "scripts/operations/test_manual.py": 4,
}


def shard_of(item: pytest.Item) -> int | None:
    """Return None for a test that always runs. A new file moves no other file to another shard."""
    if not item.get_closest_marker("breadth"):
        return None
    file = item.path.relative_to(item.config.rootpath)
    return MOVED.get(str(file)) or SHARDS[zlib.crc32(bytes(file)) % len(SHARDS)]
