"""The request that carries many small replicas to one bucket, and its answer. Pure.

    POST /BUCKET with `x-amz-ringstead-replica: batch`
    body      MessagePack: [[KEY, HEADERS, DATA], …]. HEADERS are the lines of that object's PUT, each ending in CRLF
    answer    MessagePack: [[STATUS, VERSION ID, ETAG], …], in the same order

The signature must cover the body's SHA-256, because the body has the keys and headers. A target says in its answer to a
probe whether it takes batches. A batch beyond the limits below, or with a key twice, is refused whole.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgpack

from proxy.s3.errors import S3Error

BATCH: Final = "batch"
ENTRIES_MAX: Final = 128
BATCH_BYTES_MAX: Final = 1024**2
"""Of the request's body. It is what nginx lets pass by default."""
_FRAMING_BYTES: Final = 20


class Entry(NamedTuple):
    """One PUT."""

    key: bytes
    headers: bytes
    data: bytes

    @property
    def packed_bytes(self) -> int:
        """The most that it adds to a batch."""
        return len(self.key) + len(self.headers) + len(self.data) + _FRAMING_BYTES


class Result(NamedTuple):
    """What the PUT of an entry was answered."""

    status: int
    version_id: str = ""
    etag: str = ""


def pack(items: Sequence[Entry] | Sequence[Result]) -> bytes:
    """The body of a batch, or of its answer."""
    packed: bytes = msgpack.packb(items)
    return packed


def unpack_entries(body: bytes) -> list[Entry]:
    """Decode the objects of a batch. Raises InvalidRequest."""
    entries = [Entry(*fields) for fields in _unpack(body, [bytes, bytes, bytes])]
    keys = {entry.key for entry in entries if entry.key}
    if not entries or len(keys) != len(entries):
        raise S3Error("InvalidRequest", f"A batch is a list of 1 to {ENTRIES_MAX} objects with different keys.")
    return entries


def unpack_results(body: bytes) -> list[Result]:
    """Empty if this is no answer to a batch."""
    return [Result(*fields) for fields in _unpack(body, [int, str, str])]


def _unpack(body: bytes, types: list[type]) -> list[list[Any]]:
    """The lists of values of these types; none for any other body, which costs no more than its first wrong byte."""
    unpacker = msgpack.Unpacker(max_buffer_size=BATCH_BYTES_MAX, max_array_len=0, max_map_len=0)
    with suppress(ValueError, msgpack.UnpackException):
        unpacker.feed(body)
        count, items = unpacker.read_array_header(), list[list[Any]]()
        while len(items) < count <= ENTRIES_MAX and unpacker.read_array_header() == len(types):
            items.append([unpacker.unpack() for _ in types])
            if list(map(type, items[-1])) != types:
                return []
        return items if len(items) == count and unpacker.tell() == len(body) else []
    return []
