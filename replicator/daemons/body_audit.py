"""The auditor's search for records whose body is gone.

Problem: the rebuilder and the census start from the fragments. A body that has none left is invisible to both.

Idea: start from the records. Each node walks the index of its devices, and checks the bodies of the records whose first
primary it has. That reads no data, so it need not wait for the weekly scrub: it also runs when the daemons start, when any
device was replaced, and when devices come back that an earlier walk needed.

Each of the node's devices has a file that lists the lost bodies, so that a restart does not hide them during its walk.

Invariants: it changes no data; a lost body is reported until no record names it, or its fragments are back.
"""

from __future__ import annotations

import json
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

import structlog
import trio

from replicator.comparing.listing import next_hash
from replicator.pace import Pace
from replicator.peers import Peer, Peers
from ring.durable import replace_file
from storage_node.fragments import body_id_of
from storage_node.polling import next_poll
from storage_node.wire.operations import FoundEntries, ListEntries, ObjectEntry, Space, Status

FILE_NAME: Final = "lost-bodies.json"
PAGE: Final = 64
POLL_S: Final = 10.0
BODY_COST: Final = 8
"""Checking a body asks several devices, so it counts as this many entries of the pace."""
LOST_MAX: Final = 10_000
"""More lost bodies are logged, but not counted."""
RECHECKS_MAX: Final = 100
"""Lost bodies that are checked again in one poll."""

IsGone = Callable[[bytes, bytes], Awaitable[bool | None]]
"""Given a record's key and a body's id: whether the record names it and too few fragments are left. None: unknown."""

log = structlog.get_logger("replicator.daemons.auditor")


class _Seen(NamedTuple):
    """A device that answers."""

    uuid: bytes
    filled: bool


class BodyAudit:
    """One node's. `interval_s` is the longest time between the beginnings of two walks."""

    def __init__(self, peers: Peers, is_gone: IsGone, pace: Pace, interval_s: float) -> None:
        self._peers = peers
        self._is_gone = is_gone
        self._pace = pace
        self._interval_s = interval_s
        self._began_s = -math.inf
        self._seen: dict[int, _Seen] = {}
        """The devices that answered when the last walk began, by id."""
        self._epoch = 0
        self._complete = True
        """The last walk could decide about every body."""
        self._uuids: dict[int, bytes] = {}
        """The last one of each device, also of those that are away."""
        self.lost: dict[bytes, bytes] = {}
        """The keys of the records by the ids of their lost bodies; the one that was checked longest ago is first."""
        self._saved: dict[bytes, bytes] | None = None
        """What the files list; None until they were read."""

    async def run(self) -> None:
        while True:
            await self.poll()
            await next_poll(POLL_S)

    async def poll(self) -> None:
        """Check known losses again, and walk the devices if that is due."""
        if self._saved is None:
            self._load()
        for body_id in list(self.lost)[:RECHECKS_MAX]:
            self.lost[body_id] = self.lost.pop(body_id)
            await self._check(self.lost[body_id], body_id)
        self._save()
        seen = {
            number: _Seen(peer.client.agreed.device_uuid, peer.client.filled)
            for number, peer in self._peers.by_id.items()
            if peer.client.connected and peer.client.agreed is not None
        }
        if self._is_due(seen):
            self._began_s = trio.current_time()
            self._seen = seen
            self._complete = True
            self._epoch = self._peers.rings[-1].epoch
            self._uuids |= {number: one.uuid for number, one in seen.items()}
            for peer in self._peers.local:
                await self._walk(peer)
                self._save()

    def _load(self) -> None:
        """A missing or damaged file lists nothing: the walk finds its bodies again."""
        for peer in self._peers.local:
            assert peer.path is not None
            with suppress(OSError, ValueError, TypeError):
                pairs = json.loads((peer.path / FILE_NAME).read_bytes())
                self.lost |= {bytes.fromhex(body_id): bytes.fromhex(key) for body_id, key in pairs}
        self._saved = dict(self.lost)

    def _save(self) -> None:
        if self.lost == self._saved:
            return
        self._saved = dict(self.lost)
        content = json.dumps([(body_id.hex(), key.hex()) for body_id, key in self.lost.items()]).encode()
        for peer in self._peers.local:
            assert peer.path is not None
            with suppress(OSError):
                if (peer.path / "device.json").exists():  # else this may be an empty mount point
                    replace_file(peer.path / FILE_NAME, content)

    def _is_due(self, seen: dict[int, _Seen]) -> bool:
        return (
            trio.current_time() - self._began_s >= self._interval_s
            or self._epoch != self._peers.rings[-1].epoch  # a move has ended: devices may have been given up
            or any(self._uuids.get(number) != one.uuid for number, one in seen.items())
            or (not self._complete and seen != self._seen)
        )

    async def _walk(self, peer: Peer) -> None:
        number = peer.device.id
        self._complete &= peer.client.filled  # else more records are on their way to it
        start: bytes | None = b""
        while start is not None and self._peers.by_id.get(number) is peer:
            page = await peer.call(ListEntries(Space.OBJECT, start, None, PAGE))
            if not isinstance(page, FoundEntries) or page.status != Status.FOUND:
                self._complete = False
                return
            await self._pace.take(len(page.entries))
            for listed in page.entries:
                body_id = body_id_of(listed.entry.meta) if isinstance(listed.entry, ObjectEntry) else b""
                if body_id and self._peers.members(listed.hash)[0] == number:
                    await self._check(listed.key, body_id)
            start = next_hash(page.entries[-1].hash, None) if page.truncated else None

    async def _check(self, key: bytes, body_id: bytes) -> None:
        await self._pace.take(BODY_COST)
        gone = await self._is_gone(key, body_id)
        if gone is None:
            self._complete = False
        elif not gone:
            self.lost.pop(body_id, None)
        elif body_id not in self.lost:
            log.error("an object is lost: too few fragments are left", key=key.decode("utf-8", "replace"))
            if len(self.lost) < LOST_MAX:
                self.lost[body_id] = key
