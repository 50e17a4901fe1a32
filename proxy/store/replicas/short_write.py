"""A fragment that is short enough for a device's log, held back until its commit and then sent as one request.

Problem: a bulk transfer costs both ends a task and several wake-ups. For the six fragments of a 1 MiB object that is more
than moving their bytes.

Idea: such a fragment travels like a small object, in a batch with other requests. If its device has a backlog, it takes a
bulk connection after all, so that small requests do not queue behind it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from storage_node.wire.bulk import Block
from storage_node.wire.client import DeviceClient, PutBlobHeader
from storage_node.wire.operations import SHORT_FRAGMENT_BYTES_MAX, PutFragment, Written

BACKLOG_BYTES_MAX: Final = 2 * 1024 * 1024
"""The bytes of unanswered requests to one device: 17 ms at 1 Gbit/s."""


class ShortWrite:
    """Stands in for the `BulkWrite` of one fragment. It never has to be waited for before its commit."""

    def __init__(self, client: DeviceClient, commit_timeout_s: float) -> None:
        self._client = client
        self._commit_timeout_s = commit_timeout_s
        self._blocks: list[Block] = []

    def push(self, blocks: Iterable[Block]) -> None:
        """Keep the next bytes, in any thread."""
        self._blocks += blocks

    def try_commit(self, header: PutBlobHeader, on_answer: Callable[[Written], None]) -> bool:
        """Send the fragment as a request. False: it needs `commit`."""
        blocks = self._blocks
        data = blocks[0].data if len(blocks) == 1 else b"".join([block.data for block in blocks])
        if len(data) > SHORT_FRAGMENT_BYTES_MAX or self._client.waiting_bytes > BACKLOG_BYTES_MAX:
            return False
        request = PutFragment(header.hash, header.key, header.timestamp, header.meta, data)
        self._client.submit(request, on_answer, self._commit_timeout_s)
        return True

    async def commit(self, header: PutBlobHeader) -> Written:
        """Store the fragment through a bulk connection. Raises BulkFailed."""
        write = await self._client.open_write()
        write.offer(self._blocks)
        return await write.commit(header)

    async def abort(self) -> None:
        self._blocks = []
