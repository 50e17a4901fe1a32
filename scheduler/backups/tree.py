"""The tree that says where each slice of a disk is stored, and the form of its pages. Pure.

See docs/decisions/backups-are-trees-of-patches.md. A page is msgpack. One that is sealed with the public key can be
anything, so decoding checks every value.

Invariants:
- A page has only entries of its own place. So no object can be reached at two places.
- A slice of zeros has no digest and is in no patch. A block of zeros has no entry, and an empty page is not stored.
- No object has a higher number than the page that names it, and one name always has one number.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias

import msgpack

from scheduler.backups.sealing import TAG_BYTES

SLICES: Final = 8
"""Of a block."""
SLICE_BYTES: Final = 256 << 10
LEAF_BLOCKS: Final = 32
BRANCH_LEAVES: Final = 256
PAGE_BYTES_MAX: Final = 128 << 10
"""Three times what the largest page takes."""
ALL_SLICES: Final = (1 << SLICES) - 1
_ZEROS: Final = bytes(SLICE_BYTES)
_DIGEST_BYTES: Final = 32
_NUMBER_MAX: Final = 1 << 62
_ID: Final = re.compile(r"[\w-]{1,64}", re.ASCII)

Slices: TypeAlias = Mapping[int, bytes]
"""The data of some slices of a block, by their position in it."""


@dataclass(frozen=True, slots=True)
class Ref:
    """Names a patch or a page.

    writer   the id of the backup that has stored it
    number   that backup's: one more than the number of its base
    """

    writer: str
    number: int
    tag: bytes
    stored_bytes: int

    def name(self, source_id: str) -> str:
        """Return the object's name in the store."""
        return f"{data_prefix(source_id)}{self.writer}/{self.tag.hex()}"


@dataclass(frozen=True, slots=True)
class Patch:
    """An object with slices of one block. `held` has a bit for each slice in it, and `used` for those still needed."""

    ref: Ref
    held: int
    used: int


@dataclass(frozen=True, slots=True)
class Block:
    """The SHA-256 of each slice, empty for zeros, and the patches that have the others."""

    digests: tuple[bytes, ...] = (b"",) * SLICES
    patches: tuple[Patch, ...] = ()

    def differences(self, digests: Mapping[int, bytes]) -> int:
        """Return a bit for each of these slices that has another digest here."""
        return sum(1 << position for position, digest in digests.items() if digest != self.digests[position])

    def changed(self, digests: Mapping[int, bytes], replaced: int, patch: Patch | None) -> Block:
        """Return the block in which the `replaced` slices have these digests. `patch` has those that are not zeros."""
        kept = tuple(replace(each, used=each.used & ~replaced) for each in self.patches if each.used & ~replaced)
        after = list(self.digests)
        for position in positions(replaced):
            after[position] = digests[position]
        return Block(tuple(after), kept if patch is None else (*kept, patch))


Leaf: TypeAlias = Mapping[int, Block]
"""By the block's index in the disk."""
Branch: TypeAlias = Mapping[int, Ref]
"""By the leaf's index in the disk."""


@dataclass(frozen=True, slots=True)
class Tree:
    """One disk of a backup: its branches by their index, and how many of its blocks have data."""

    branches: Mapping[int, Ref] = field(default_factory=dict)
    block_count: int = 0


def data_prefix(source_id: str) -> str:
    """Return how the names of a source's patches and pages begin."""
    return f"data/{source_id}/"


def leaf_of(block_index: int) -> int:
    return block_index // LEAF_BLOCKS


def branch_of(leaf_index: int) -> int:
    return leaf_index // BRANCH_LEAVES


def first_block_of(leaf_index: int) -> int:
    return leaf_index * LEAF_BLOCKS


def first_leaf_of(branch_index: int) -> int:
    return branch_index * BRANCH_LEAVES


def block_bytes() -> int:
    return SLICES * SLICE_BYTES


def positions(bits: int) -> Iterator[int]:
    """Yield the positions of the slices that have a bit, ascending."""
    return (position for position in range(SLICES) if bits >> position & 1)


def cut(data: bytes, bits: int = ALL_SLICES) -> dict[int, bytes]:
    """Cut data into the slices that have a bit. What is missing at its end counts as zeros."""
    return {
        position: data[count * SLICE_BYTES : (count + 1) * SLICE_BYTES].ljust(SLICE_BYTES, b"\0")
        for count, position in enumerate(positions(bits))
    }


def joined(slices: Slices) -> bytes:
    """Return the block that has these slices, and zeros elsewhere."""
    return b"".join(slices.get(position, _ZEROS) for position in range(SLICES))


def digests_of(slices: Slices) -> dict[int, bytes]:
    """Return the digest of each slice, as a `Block` has it."""
    return {position: b"" if data == _ZEROS else hashlib.sha256(data).digest() for position, data in slices.items()}


# ---------------------------------------------------------------------------------------------------------------- pages


def encode_leaf(leaf: Leaf) -> bytes:
    rows = [
        (index, block.digests, [(_ref_row(each.ref), each.held, each.used) for each in block.patches])
        for index, block in sorted(leaf.items())
    ]
    return bytes(msgpack.packb(rows))


def decode_leaf(data: bytes, leaf_index: int) -> Leaf:
    """Read what `encode_leaf` wrote. Raises ValueError, TypeError."""
    leaf: dict[int, Block] = {}
    for index, digests, patches in msgpack.unpackb(data, use_list=False):
        if leaf_of(_number(index)) != leaf_index:
            raise ValueError("a block of another leaf")
        leaf[index] = _checked(Block(digests, tuple(Patch(_ref(ref), held, used) for ref, held, used in patches)))
    return leaf


def encode_branch(branch: Branch) -> bytes:
    return bytes(msgpack.packb(_rows(branch)))


def decode_branch(data: bytes, branch_index: int) -> Branch:
    """Read what `encode_branch` wrote. Raises ValueError, TypeError."""
    branch = _refs(msgpack.unpackb(data))
    if any(branch_of(index) != branch_index for index in branch):
        raise ValueError("a leaf of another branch")
    return branch


def tree_row(tree: Tree) -> tuple[object, ...]:
    """Return a tree as plain values, for a manifest."""
    return _rows(tree.branches), tree.block_count


def tree_of(row: Any) -> Tree:
    """Read what `tree_row` returned. Raises ValueError, TypeError."""
    branches, block_count = row
    return Tree(_refs(branches), _number(block_count))


def _rows(refs: Mapping[int, Ref]) -> list[tuple[int, object]]:
    return [(index, _ref_row(ref)) for index, ref in sorted(refs.items())]


def _refs(rows: Any) -> dict[int, Ref]:
    return {_number(index): _ref(ref) for index, ref in rows}


def _ref_row(ref: Ref) -> tuple[str, int, bytes, int]:
    return ref.writer, ref.number, ref.tag, ref.stored_bytes


def _ref(row: Any) -> Ref:
    writer, number, tag, stored_bytes = row
    if not _ID.fullmatch(writer) or type(tag) is not bytes or len(tag) != TAG_BYTES:
        raise ValueError("no name of an object")
    return Ref(writer, _number(number), tag, _number(stored_bytes))


def _number(value: object) -> int:
    if type(value) is not int or not 0 <= value <= _NUMBER_MAX:
        raise ValueError("no number")
    return value


def _checked(block: Block) -> Block:
    """Return the block if each slice with a digest comes from exactly one patch. Raises ValueError."""
    if type(block.digests) is not tuple or len(block.digests) != SLICES:
        raise ValueError("no digests")
    if any(type(digest) is not bytes or len(digest) not in (0, _DIGEST_BYTES) for digest in block.digests):
        raise ValueError("no digest")
    covered = 0
    for patch in block.patches:
        is_held = 0 < _number(patch.used) <= _number(patch.held) <= ALL_SLICES and not patch.used & ~patch.held
        if not is_held or patch.used & covered:
            raise ValueError("a patch lacks its slices, or repeats another's")
        covered |= patch.used
    if not covered or covered != sum(1 << position for position, digest in enumerate(block.digests) if digest):
        raise ValueError("the patches don't cover the block")
    return block
