"""A lock for each id, kept only while somebody holds it or waits for it."""

from __future__ import annotations

from weakref import WeakValueDictionary

import trio


class Locks:
    """Locks by key: `async with locks[server_id]:`"""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    def __getitem__(self, key: str) -> trio.Lock:
        return self._locks.setdefault(key, trio.Lock())
