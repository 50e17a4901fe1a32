"""What the parts of a bucket's unfinished uploads hold, counted again after a change.

Problem: all parts of a bucket are in one listing, whose digest says that something has changed, but not in which upload.
One read for each upload is too much where thousands lie untouched.

Idea: the digest is the XOR of its rows' digests. So if counting the most recently used uploads again explains its whole
change, no other row has changed. Otherwise the listing is read in pages, which jump over the parts of completed objects.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from functools import reduce
from heapq import nlargest
from operator import xor
from typing import Final, NamedTuple

from proxy.store.listings.catalogs import Catalogs
from proxy.store.model import ListQuery
from proxy.store.names import CONTAINER
from storage_node.device.files.digest import row_digest

RECENT_COUNT: Final = 8
"""Uploads that are counted one by one before the whole listing is."""
_PAGE_MIN, _PAGE_MAX = 32, 1_000


class PartTotals(NamedTuple):
    """The rows of one upload's parts."""

    size_bytes: int = 0
    newest_timestamp: int = 0
    digest: int = 0


class CountedParts(NamedTuple):
    by_upload: dict[bytes, PartTotals]
    """By the name of the upload's marker."""
    digest: int
    """The listing's, from before the count."""

    @property
    def digest_of_others(self) -> int:
        """The digest of the rows that belong to none of these uploads."""
        return reduce(xor, (totals.digest for totals in self.by_upload.values()), self.digest)


class PartCounter(NamedTuple):
    """Counts in the container of parts with this `key`. `take` is awaited before each read. Methods raise Unavailable."""

    catalogs: Catalogs
    key: bytes
    take: Callable[[], Awaitable[None]]

    async def totals(self, uploads: Collection[bytes], digest: int, last: CountedParts | None) -> CountedParts:
        """The parts of the uploads with these markers. `digest` is the listing's, and was read before this call."""
        if last is not None and last.by_upload.keys() == set(uploads):
            if digest == last.digest:
                return last
            now, others = CountedParts(dict(last.by_upload), digest), last.digest_of_others
            for upload in nlargest(RECENT_COUNT, uploads, key=lambda name: last.by_upload[name].newest_timestamp):
                now.by_upload.update(await self._read((upload,)))
                if now.digest_of_others == others:
                    return now
        return CountedParts(await self._read(uploads), digest)

    async def _read(self, uploads: Collection[bytes]) -> dict[bytes, PartTotals]:
        found = dict.fromkeys(uploads, PartTotals())
        marker, limit, end = b"", _PAGE_MAX, max(uploads, default=b"") + b"\x01"
        for upload in sorted(uploads):
            while marker < upload + b"\x01":  # which sorts right behind the names of its parts
                await self.take()
                query = ListQuery(marker=max(marker, upload), end_marker=end, limit=limit)
                rows = await self.catalogs.list_rows(CONTAINER, self.key, query)
                wanted_count = 0
                for row in rows:
                    name = row.name.rsplit(b"\x00", 2)[0]
                    if (totals := found.get(name)) is not None:
                        wanted_count += 1
                        found[name] = PartTotals(
                            totals.size_bytes + row.size_bytes,
                            max(totals.newest_timestamp, row.timestamp, row.sub_timestamp),
                            totals.digest ^ row_digest(row.name, row.timestamp, row.sub_timestamp, False),
                        )
                if not rows:
                    return found
                marker, limit = rows[-1].name, min(max(4 * wanted_count, _PAGE_MIN), _PAGE_MAX)
        return found
