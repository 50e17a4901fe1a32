"""A body: its id, and which of its bytes lie in which fragment.

The bytes are cut into *stripes* of K *units*. Fragment i holds unit i of every stripe, and parity fragments hold units of
the same length. A unit is as long as a device's chunk, so reading one verifies no more than is needed. The last stripe has
shorter units, padded with fewer than K zero bytes in all.

    id: placement group 2 | K 1 | random 12

Invariant: pure.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ring.layouts import DEVICE_CLASSES, GROUP_BITS, WIDTH_MAX, Layout, class_of, width_of
from storage_node.fragments import BODY_ID_BYTES, REFERENCE, REFERENCE_MARK

UNIT_BYTES: Final = 256 * 1024
"""Part of the format."""


def new_body_id(layout: Layout, random: bytes) -> bytes:
    """An id made of BODY_ID_BYTES random bytes."""
    group = layout.groups[int.from_bytes(random[:2], "big") % len(layout.groups)]
    return group.to_bytes(2, "big") + bytes((layout.data_count,)) + random[3:BODY_ID_BYTES]


@dataclass(frozen=True, slots=True)
class Body:
    """The stored bytes of one object or part: ciphertext, if it is encrypted."""

    id: bytes
    size_bytes: int

    @property
    def group(self) -> int:
        """The body's placement group."""
        return self.id[0] << 8 | self.id[1]

    @property
    def is_valid(self) -> bool:
        """Whether its id describes a layout."""
        return self.group >> GROUP_BITS < len(DEVICE_CLASSES) * WIDTH_MAX and 1 <= self.id[2] <= width_of(self.group)

    @property
    def layout(self) -> Layout:
        """What it was written with."""
        return Layout(self.id[2], width_of(self.group) - self.id[2], class_of(self.group))

    @property
    def fragment_bytes(self) -> int:
        """The length of each fragment."""
        return -(-self.size_bytes // self.id[2])

    def fragment_hash(self, index: int) -> bytes:
        """What devices keep a fragment under."""
        return self.id + bytes((index,))

    def locate(self, position: int) -> tuple[int, int, int, int]:
        """A byte's fragment index, where its unit starts and stops in that fragment, and its offset in the unit."""
        stripe, within = divmod(position, self.id[2] * UNIT_BYTES)
        start = stripe * UNIT_BYTES
        stop = min(start + UNIT_BYTES, self.fragment_bytes)
        index, offset = divmod(within, stop - start)
        return index, start, stop, offset

    def pack(self) -> bytes:
        """What its record's metadata begin with. It is also all the metadata of each fragment."""
        return REFERENCE.pack(REFERENCE_MARK, self.id, self.size_bytes)


def unpack_body(meta: bytes) -> Body | None:
    """The body that these metadata, without an object lock, begin with."""
    if meta[:2] != REFERENCE_MARK or len(meta) < REFERENCE.size:
        return None
    return Body(*REFERENCE.unpack_from(meta)[1:])
