"""A fragment that is short enough for a device's log, held back until its commit and then sent as one request.

Problem: a bulk transfer costs both ends a task and several wake-ups. For the six fragments of a 1 MiB object that is more
than moving their bytes.

Idea: such a fragment travels like a small object, in a batch with other requests. If its device has a backlog, it takes a
bulk connection after all, so that small requests do not queue behind it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from storage_node.wire.bulk import Block
from storage_node.wire.client import BulkFailed, DeviceClient, PutBlobHeader
from storage_node.wire.operations import SHORT_FRAGMENT_BYTES_MAX, PutFragment, Status, Written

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

    async def commit(self, header: PutBlobHeader) -> Written:
        """Store the fragment. Raises BulkFailed."""
        client, blocks = self._client, self._blocks
        size_bytes = sum(len(block.data) for block in blocks)
        if size_bytes > SHORT_FRAGMENT_BYTES_MAX or client.waiting_bytes > BACKLOG_BYTES_MAX:
            write = await client.open_write()
            write.offer(blocks)
            return await write.commit(header)
        data = blocks[0].data if len(blocks) == 1 else b"".join([block.data for block in blocks])
        request = PutFragment(header.hash, header.key, header.timestamp, header.meta, data)
        answer = await client.call(request, self._commit_timeout_s)
        if answer.status == Status.UNREACHABLE:
            raise BulkFailed(answer.status, answer.detail)
        return answer

    async def abort(self) -> None:
        self._blocks = []
