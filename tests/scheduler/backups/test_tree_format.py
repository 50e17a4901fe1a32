"""The stored form of backups of format 2: a sample that every later release must read, and objects that are wrong."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.backups import tree
from scheduler.backups.errors import Damaged
from scheduler.backups.locks import Locked
from scheduler.backups.repository import Repository
from scheduler.backups.sealing import PLAIN
from scheduler.backups.tree import Block, Patch, Ref
from scheduler.errors import SchedulerError
from tests.support.small_backups import KEYS, MemoryStore, restored

MIB = 1 << 20
REF = Ref("backup-1", 1, bytes(16), 100)
BLOCK = Block((b"d" * 32, *[b""] * 7), (Patch(REF, 3, 1),))


def sample() -> MemoryStore:
    """The second backup of a volume of 20 GiB, with what it shares with the first."""
    store = MemoryStore()
    stored = json.loads(Path(__file__).with_name("format_2.json").read_text())
    store.objects = {name: bytes.fromhex(data) for name, data in stored.items()}
    return store


async def test_the_sample_restores() -> None:
    """One of its blocks comes from two patches, and the other from a branch of the first backup."""
    store = sample()
    manifest = await Repository(store, "volume-1").read_manifest("backup-2")
    assert (manifest.record.name, manifest.locks, manifest.verified_to) == ("night", (Locked(1, 1.8e9, 3600),), 0.25)
    assert await restored(store, "volume-1", "backup-2") == {
        0: b"a" * MIB + b"b" * (MIB // 4) + b"a" * (3 * MIB // 4),
        9000: b"far".ljust(2 * MIB, b"\0"),
    }


@pytest.mark.parametrize("change", ["altered", "truncated", "extended", "swapped", "resealed", "missing"])
async def test_each_wrong_object_is_refused_by_name(change: str) -> None:
    """That holds for every object that a restore reads. Sealing it anew with the public key does not help a forger."""
    needed: list[str] = []
    store = sample()
    store.before = lambda method, name: needed.append(name)
    await restored(store, "volume-1", "backup-2")
    assert len(set(needed)) == 8
    for name, other in zip(needed, needed[-1:] + needed, strict=False):
        store = sample()
        data = store.objects.pop(name)
        if change != "missing":
            plain = b"" if name.startswith("manifests/") else KEYS[0].unseal(name, data, 2 * MIB)
            store.objects[name] = {
                "altered": data[:-20] + bytes([data[-20] ^ 1]) + data[-19:],
                "truncated": data[:-1],
                "extended": data + b"\0",
                "swapped": sample().objects[other],
                "resealed": PLAIN.seal(name, plain),
            }[change]
        with pytest.raises(Damaged, match=name.rpartition("/")[2]):
            await restored(store, "volume-1", "backup-2")


async def test_a_manifest_opens_under_no_other_name() -> None:
    """A target can't pass an old backup off as a newer one, or as another source's."""
    store = sample()
    for source_id, backup_id in (("volume-1", "backup-3"), ("volume-2", "backup-2")):
        store.objects[f"manifests/{source_id}/{backup_id}"] = store.objects["manifests/volume-1/backup-2"]
        with pytest.raises(SchedulerError, match="altered or swapped"):
            await Repository(store, source_id).read_manifest(backup_id)


def test_nothing_is_expanded_beyond_the_limit() -> None:
    """Whoever has the public key can seal a bomb."""
    sealed = PLAIN.seal("name", bytes(16 * MIB))
    assert len(sealed) < 1000
    with pytest.raises(Damaged):
        PLAIN.unseal("name", sealed, 2 * MIB)


@pytest.mark.parametrize(
    "leaf",
    [
        {tree.LEAF_BLOCKS: BLOCK},
        {0: replace(BLOCK, patches=())},
        {0: replace(BLOCK, patches=BLOCK.patches * 2)},
        {0: replace(BLOCK, patches=(Patch(REF, 2, 1),))},
        {0: replace(BLOCK, patches=(Patch(REF, 1 << 40 | 1, 1),))},
        {0: replace(BLOCK, patches=(Patch(replace(REF, writer="../other"), 1, 1),))},
        {0: replace(BLOCK, digests=BLOCK.digests[:-1])},
    ],
    ids=["another place", "no patch", "two patches", "not held", "too large", "another folder", "too few digests"],
)
def test_a_leaf_that_contradicts_itself_is_refused(leaf: tree.Leaf) -> None:
    """It could make a restore write zeros, or read outside its source."""
    assert tree.decode_leaf(tree.encode_leaf({0: BLOCK}), 0) == {0: BLOCK}
    with pytest.raises(ValueError):  # noqa: PT011
        tree.decode_leaf(tree.encode_leaf(leaf), 0)


def test_the_largest_pages_fit_their_limit() -> None:
    """Each slice comes from another backup, with the longest id."""
    ref = Ref("x" * 64, 1 << 40, bytes(16), 1 << 21)
    block = Block((b"d" * 32,) * 8, tuple(Patch(ref, 255, 1 << position) for position in range(8)))
    assert len(tree.encode_leaf(dict.fromkeys(range(1 << 22, (1 << 22) + 32), block))) < tree.PAGE_BYTES_MAX / 3
    assert len(tree.encode_branch(dict.fromkeys(range(1 << 17, (1 << 17) + 256), ref))) < tree.PAGE_BYTES_MAX / 3


VALUES = st.recursive(
    st.none() | st.integers(-1, 300) | st.binary(max_size=32) | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=8),
    max_leaves=20,
)


@pytest.mark.medium
@settings(max_examples=150, deadline=None, derandomize=True)
@given(VALUES)
def test_any_value_is_a_page_or_is_refused(value: object) -> None:
    """The reader turns only these errors into a message."""
    for decode in (tree.decode_leaf, tree.decode_branch):
        try:
            page = decode(msgpack.packb(value), 0)
        except (ValueError, TypeError):
            continue
        assert all(index >= 0 for index in page)
