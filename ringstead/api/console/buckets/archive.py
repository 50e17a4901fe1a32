"""A folder as a ZIP file that is made while it is sent. Entries are not compressed, so it costs little processor time."""

from __future__ import annotations

import io
import re
import time
import zipfile
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Any, Final

from proxy.s3.errors import S3Error
from ringstead.api.console.buckets.client import BucketClient
from ringstead.api.console.buckets.listing import ListingEntry, walk

ENTRIES_MAX: Final = 10_000
_EARLIEST_S: Final = 315_532_800
"""ZIP's dates begin with 1980."""


async def entries_of(bucket: BucketClient, prefix: str) -> list[ListingEntry]:
    """The objects below a prefix. S3Error for too many."""
    found: list[ListingEntry] = []
    async with aclosing(walk(bucket, prefix)) as pages:
        async for page in pages:
            found += [entry for entry in page if entry.size_bytes or not entry.key.endswith("/")]
            if len(found) > ENTRIES_MAX:
                raise S3Error(
                    "InvalidRequest", f"A ZIP file takes {ENTRIES_MAX:,} objects; use `aws s3 sync` for more."
                )
    return found


def member_name(name: str) -> str:
    """A path that stays inside the folder where the archive is unpacked."""
    return "/".join(f"_{part}" if part in ("", ".", "..") else part for part in re.split(r"[/\\]", name))


async def zipped(bucket: BucketClient, prefix: str, entries: Sequence[ListingEntry]) -> AsyncGenerator[bytes, None]:
    """An unreadable object aborts the download, so that no file is silently missing."""
    sink = _Sink()
    with zipfile.ZipFile(sink, "w") as archive:
        for entry in entries:
            modified = time.gmtime(max(entry.modified_s, _EARLIEST_S))[:6]
            info = zipfile.ZipInfo(member_name(entry.key.removeprefix(prefix)), modified)
            info.file_size = entry.size_bytes
            # What is listed as empty may be a symbolic link to an object of any size.
            with archive.open(info, "w", force_zip64=not entry.size_bytes) as member:
                async with aclosing(bucket.read(entry.key, {})) as pieces:
                    async for piece in pieces:
                        member.write(piece)
                        yield sink.take()
    yield sink.take()


class _Sink(io.RawIOBase):
    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def write(self, data: Any) -> int:
        self._pieces.append(bytes(data))
        return len(data)

    def take(self) -> bytes:
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)
