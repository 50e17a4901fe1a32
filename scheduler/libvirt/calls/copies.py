"""What one agent asks another to copy a disk with its snapshots. These calls take no locks: the move holds the server's."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.model import Disk
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class LayerFile:
    """A qcow2 file of a directory storage. `size_bytes` is the disk's."""

    name: str
    backing: str
    size_bytes: int
    file_bytes: int
    modified_ns: int
    image_id: str = ""
    """Set while it is in the image cache."""


@dataclass(frozen=True)
class Original:
    """A disk and its snapshots, as far as they exist and are finished."""

    disks: tuple[Disk, ...]
    is_written: bool
    """A domain has the disk open for writing."""
    chains: tuple[tuple[LayerFile, ...], ...] = ()
    """The layers for each of `disks`, from the top down. Empty unless the storage is a directory."""


@dataclass(frozen=True)
class DescribeOriginal(Call[Original]):
    changes = False

    sr: str
    disk_id: str


@dataclass(frozen=True)
class ReadLayer(Call[None]):
    """Download a layer's file. Raises TryAgain, at the latest after its last byte, if it is not as described."""

    changes = False

    sr: str
    layer: LayerFile


@dataclass(frozen=True)
class OpenOriginal(Call[None]):
    """See `OpenDisk`."""

    changes = False

    sr: str
    disk_id: str
