"""Recalls of cached settings: a change is answered as soon as no process has the old ones.

Problem: processes cache the settings of containers and accounts for some seconds. A change that must be in force on return
would have to wait that long, although nearly always every process could be told.

Idea: the changer sends a recall to all primaries of the catalog. Each passes it on to its clients, and answers when they
have dropped the settings (storage_node.server.recalls). If anybody is silent, the changer waits until caches have expired.

Invariants:
- A process that has read the old settings has read them from a primary, so that primary accounts for it.
- A read that was under way at a recall confirms nothing.
- A process reads its machine's devices even without a connection. So it drops all settings when it gets one.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Protocol
from weakref import WeakSet

import trio

from storage_node.wire.client import DeviceClient
from storage_node.wire.operations import RecallSettings, Status


class SettingsCache(Protocol):
    def drop(self, key: bytes) -> None:
        """Read the settings of the catalog with this key again when they are needed; with b"", those of all."""


class SettingsRead:
    """A read of a catalog's settings. `began_s` becomes minus infinity if they are recalled."""

    __slots__ = ("__weakref__", "began_s", "key")

    def __init__(self, key: bytes, began_s: float) -> None:
        self.key = key
        self.began_s = began_s

    @property
    def recalled(self) -> bool:
        return self.began_s == -math.inf


class CachedSettings:
    """All that one process has cached of settings, or is about to."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self.caches: WeakSet[SettingsCache] = WeakSet()
        self._reads: WeakSet[SettingsRead] = WeakSet()
        self.recall_count = 0

    def begin_read(self, key: bytes) -> SettingsRead:
        """Call this before asking the devices, and keep the result until the settings are cached."""
        read = SettingsRead(key, self._monotonic())
        self._reads.add(read)
        return read

    def drop(self, key: bytes) -> None:
        """Obey a recall of the catalog with this key; with b"", of all."""
        self.recall_count += 1
        for read in self._reads:
            if key in (read.key, b""):
                read.began_s = -math.inf
        for cache in self.caches:
            cache.drop(key)


async def recall(primaries: Sequence[DeviceClient], key: bytes, cache_s: float) -> None:
    """Wait until no process uses a catalog's older settings, which each caches for `cache_s`. Call it after a change."""

    async def ask(device: DeviceClient) -> None:
        answer = await device.call(RecallSettings(key), cache_s)
        unreachable_s = answer.timestamp / 1e6 if answer.status == Status.APPLIED else 0.0
        await trio.sleep(max(0.0, cache_s - unreachable_s))

    if cache_s:
        with trio.move_on_after(cache_s):
            async with trio.open_nursery() as nursery:
                for device in primaries:
                    nursery.start_soon(ask, device)
