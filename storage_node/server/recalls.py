"""Passes a recall of cached settings on to all clients of one device, and answers once each has confirmed it.

Problem: no list of the proxies is complete, but every process that reads a device's catalogs is connected to it.

Idea: the device asks those that are connected. It can't ask one that went without a word, or that read before this server
began. So its answer says how long ago that may have been, and the caller waits for the rest of such a cache's life.

Invariant: at an APPLIED answer, each client that was ever connected has dropped the settings, has ended, or has been
disconnected for at least the time in the answer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import trio

from storage_node.wire.codec import PROTOCOL_OF_RECALLS, UNASKED, pack
from storage_node.wire.connection import Connection
from storage_node.wire.operations import RecallSettings, Status, Written

UNCONFIRMED_MAX: Final = 1_000
"""Recalls that wait for one client. A silent client is disconnected soon."""


@dataclass(slots=True)
class _Recall:
    unconfirmed_count: int
    answer: Callable[[Written], None]


class Recalls:
    """The recalls of one device. To be made inside trio, when the device begins to be served."""

    def __init__(self) -> None:
        self._clients: dict[Connection, deque[_Recall] | None] = {}
        """What each has yet to confirm, in order. None: it speaks a protocol without recalls."""
        self._lost_s = trio.current_time()

    def add(self, client: Connection, version: int) -> None:
        self._clients[client] = deque() if version >= PROTOCOL_OF_RECALLS else None

    def remove(self, client: Connection, *, ended: bool = False) -> None:
        """Wait no longer for a client. Unless it has `ended`, it may go on using its cache."""
        if client in self._clients:
            if not ended:
                self.note_lost_client()
            for recall in self._clients.pop(client) or ():
                self._count(recall)

    def note_lost_client(self) -> None:
        """A process that can't be asked may have read settings until now."""
        self._lost_s = trio.current_time()

    def begin(self, request: RecallSettings, answer: Callable[[Written], None]) -> None:
        """Tell all clients, among them the one that asks."""
        recall = _Recall(len(self._clients), answer)
        queues = [queue for queue in self._clients.values() if queue is not None and len(queue) < UNCONFIRMED_MAX]
        if not queues or len(queues) < len(self._clients):
            answer(Written(Status.BUSY, detail="a client of this device can't confirm"))
            return
        for client, queue in zip(self._clients, queues, strict=True):
            queue.append(recall)
            client.queue(pack((UNASKED, request)))

    def confirm(self, client: Connection) -> None:
        """The client has obeyed the oldest recall that it had not confirmed."""
        if queue := self._clients.get(client):
            self._count(queue.popleft())

    def _count(self, recall: _Recall) -> None:
        recall.unconfirmed_count -= 1
        if not recall.unconfirmed_count:
            recall.answer(Written(Status.APPLIED, int((trio.current_time() - self._lost_s) * 1_000_000)))
