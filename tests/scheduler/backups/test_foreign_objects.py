"""Blocks and manifests from another site's bucket can be anything, with a right checksum."""

from __future__ import annotations

import hashlib
import tracemalloc
from dataclasses import asdict, replace

import msgpack
import pytest

from scheduler.backups.manifest import Damaged, Manifest, decode, encode
from scheduler.backups.replica import survey
from scheduler.backups.repository import unpack_block
from scheduler.backups.vhd import BLOCK_BYTES, ZEROS
from scheduler.drivers.hypervisor import Refused
from scheduler.formats.zstd import zstd
from scheduler.records.volume.backups import BackupRecord, BackupState, SourceKind

DISK = {"disk_id": "d", "name": "root", "size_bytes": 1 << 40, "uuid": "u"}
RECORD = BackupRecord("good", "night", "demo", SourceKind.VOLUME, "s", "data", BackupState.AVAILABLE, 1.0, "", (DISK,))
FIELDS = {**asdict(RECORD), "source_kind": "volume", "state": "available", "id": "bad"}
EMPTY_LISTS = [[[]] * 1000] * 1000


def forged(**parts: object) -> bytes:
    body = msgpack.packb({"record": FIELDS, "blocks": [{}], "server": {}, **parts})
    return b"ringstead backup 1\n" + hashlib.sha256(body).digest() + body


def peak_bytes_of_refusal(read, *arguments) -> int:
    tracemalloc.start()
    try:
        with pytest.raises(Damaged):
            read(*arguments)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


class Bucket:
    """Objects in memory. One whose content is None can't be read."""

    def __init__(self, objects):
        self.objects = objects

    async def names(self, prefix):
        return {name for name in self.objects if name.startswith(prefix)}

    async def arrivals(self, name, bytes_max):
        if self.objects[name] is None:
            raise Refused("access denied")
        yield self.objects[name]


def test_a_block_expands_to_one_block_at_most():
    """Frames behind the first are not expanded, and they make the block damaged."""
    frame, digest = zstd.compress(ZEROS), hashlib.sha256(ZEROS).digest()
    assert unpack_block(frame, digest) == ZEROS
    for packed in (frame * 48, frame[:-1], zstd.compress(ZEROS * 8), b""):
        assert peak_bytes_of_refusal(unpack_block, packed, digest) < 3 * BLOCK_BYTES


def test_a_manifest_is_read_in_parts():
    """Block maps that end inside a part, at its end, or are empty come back as they were."""
    blocks = tuple({3 * index: index.to_bytes(32) for index in range(count)} for count in (10_001, 0, 10_000, 1))
    manifest = Manifest(RECORD, blocks, {"tags": ["a"], "user_data": b"\xff"})
    assert decode(encode(manifest), "good") == manifest


@pytest.mark.medium
@pytest.mark.parametrize(
    "parts",
    [{"server": {"a": EMPTY_LISTS}}, {"blocks": [{1: EMPTY_LISTS}]}, {"more": EMPTY_LISTS}],
    ids=["server", "blocks", "unknown"],
)
def test_a_manifest_expands_little(parts):
    """A megabyte of empty lists would take 64."""
    assert peak_bytes_of_refusal(decode, forged(**parts), "bad") < 10 << 20


@pytest.mark.parametrize(
    "bad",
    [
        forged(record=FIELDS | {"created_s": "yesterday"}),
        forged(record=FIELDS | {"created_s": 1e300}),
        forged(record=FIELDS | {"name": ["a"]}),
        forged(record=FIELDS | {"contents": [DISK | {"size_bytes": None}]}),
        forged(record=[1]),
        forged(blocks=[[1]]),
        forged(blocks=[{1: "text"}]),
        forged(blocks=[{-1: bytes(32)}]),
        None,
    ],
    ids=lambda _: "",
)
async def test_one_bad_manifest_hides_no_other(bad):
    """It is listed as damaged, after the good ones."""
    objects = {f"manifests/s/{name}": encode(Manifest(replace(RECORD, id=name), ({},), {})) for name in ("a", "z")}
    found = await survey(Bucket(objects | {"manifests/s/bad": bad}), lambda _: None)
    assert [(each.id, each.state) for each in found] == [("a", "complete"), ("z", "complete"), ("bad", "damaged")]
