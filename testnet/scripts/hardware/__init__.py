"""Small hosts and failing disks, for any suite. See node/docs/testing.md."""

from .disks import damage_block, disk_filled, revert_disk, snapshot_disk
from .host import Hardware, disk_hung, disk_slow, make_unreadable

__all__ = [
    "Hardware",
    "damage_block",
    "disk_filled",
    "disk_hung",
    "disk_slow",
    "make_unreadable",
    "revert_disk",
    "snapshot_disk",
]
