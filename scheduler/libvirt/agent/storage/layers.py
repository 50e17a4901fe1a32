"""The qcow2 files of a directory storage as a tree of layers, and what may be deleted or merged in it. Pure.

A disk's record names its top layer, and each layer's header names the one below. A snapshot is a record that names a layer
which is no longer written to. A layer whose record was deleted is hidden: it exists for the layers above it.
"""

from __future__ import annotations

import hashlib
import os
import re
import struct
import uuid
from collections import Counter
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from scheduler.libvirt.agent.files import Unreadable
from scheduler.libvirt.model import Disk
from scheduler.libvirt.tracking import Tracking

CHAIN_MAX: Final = 64
"""Layers under one disk. Each costs an open file and a cache in QEMU, and libvirt stops at 200."""
HEADER_BYTES: Final = 4096
NAME: Final = re.compile(r"(image-)?[0-9a-f]{32}\.qcow2")
_HEADER: Final = struct.Struct(">4s4xQI4xQ56xQ")
_HAS_BITMAPS: Final = 1
"""Among the header's autoclear features."""


@dataclass(frozen=True, slots=True)
class Pull:
    """A running domain was told to copy layers into its top, and then to skip them."""

    into: str
    backing: str
    """What `into` lay on before. It is kept until the copies are known to be durable."""


@dataclass(frozen=True, slots=True)
class DiskEntry:
    """The file that describes a disk or a snapshot."""

    disk: Disk
    top: str
    stamp: str = ""
    """Differs after each write."""
    merging: str = ""
    """A layer below the top, which a running domain was told to merge into the one below that."""
    tracking: Tracking | None = None
    """None until a backup asks for the disk's changes, and again after its content was replaced."""
    pull: Pull | None = None

    @property
    def is_merging(self) -> bool:
        """Whether a domain was told to change the chain, and nobody has looked at the result."""
        return bool(self.merging or self.pull)

    @property
    def family(self) -> str:
        """The id that a disk and its snapshots have in common."""
        return self.disk.snapshot_of or self.disk.disk_id


@dataclass(frozen=True, slots=True)
class Layer:
    name: str
    backing: str
    size_bytes: int
    has_bitmaps: bool = field(default=False, compare=False)


Layers: TypeAlias = Mapping[str, Layer]
"""By name."""


def new_name() -> str:
    return f"{uuid.uuid4().hex}.qcow2"


def image_name(owner: str, image_id: str) -> str:
    """The name for a cached image. It is the same on every storage, so an overlay can be copied as it is."""
    return f"image-{hashlib.sha256(f'{owner}/{image_id}'.encode()).hexdigest()[:32]}.qcow2"


def linked_name(real_path: str | os.PathLike[str]) -> str:
    """The name for the link to an adopted file: see `scheduler.libvirt.agent.storage.links`."""
    return f"{hashlib.sha256(os.fsencode(real_path)).hexdigest()[:32]}.qcow2"


def is_image(name: str) -> bool:
    """Whether a layer is a cached image, which never changes."""
    return name.startswith("image-")


def parse_header(name: str, header: bytes, where: object) -> Layer:
    """Parse a qcow2 layer's header from the file's first HEADER_BYTES. Raises Unreadable, naming `where`."""
    magic, backing_at, backing_bytes, size_bytes, autoclear = _HEADER.unpack_from(header.ljust(_HEADER.size))
    backing = header[backing_at : backing_at + backing_bytes].decode(errors="replace").rpartition("/")[2]
    if magic != b"QFI\xfb" or (backing_at and not NAME.fullmatch(backing)):
        raise Unreadable(f"{where} is damaged; restore it from a backup, or delete its disk")
    return Layer(name, backing if backing_at else "", size_bytes, bool(autoclear & _HAS_BITMAPS))


def chain(layers: Layers, top: str) -> list[str]:
    """Return the names of `top` and the layers that back it, from the top down, as far as the layers are there."""
    names: list[str] = []
    while top in layers and top not in names:
        names.append(top)
        top = layers[top].backing
    return names


def broken(layers: Layers, tops: AbstractSet[str]) -> set[str]:
    """The layers at which the chains from these tops break off: missing ones, and damaged ones, which have no size."""
    named = tops | {layers[name].backing for top in tops for name in chain(layers, top)}
    return {name for name in named if name and (name not in layers or not layers[name].size_bytes)}


def unused(layers: Layers, hidden: AbstractSet[str]) -> list[str]:
    """The hidden layers that no other layer reads through."""
    return sorted(hidden - {name for top in layers.keys() - hidden for name in chain(layers, top)})


def mergeable(layers: Layers, hidden: AbstractSet[str]) -> dict[str, Layer]:
    """Return, by name, the layers that can be merged into the one below.

    The lower one must be hidden and have no other layer on it. Then everybody reads it through the upper one, and cannot
    see a change in what that covers.
    """
    above = Counter(layer.backing for layer in layers.values())
    lowers = {name for name in hidden if above[name] == 1 and name in layers and not is_image(name)}
    return {name: upper for name, upper in layers.items() if upper.backing in lowers}
