"""A MetricStore in memory, with the faults of the failure model.

A call may stall, or fail. A write that failed may appear later, and vanish again. A deletion that failed may take effect
later. A read may miss an object or return wrong bytes.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import trio

from scheduler.drivers.hypervisor import TryAgain


class FaultyStore:
    def __init__(self, seed: int = 0, fault_share: float = 0.0) -> None:
        self.objects: dict[str, bytes] = {}
        self.fault_share, self.is_full, self.is_away, self.read_bytes = fault_share, False, False, 0
        self.late: list[Callable[[], object]] = []
        self._random = Random(seed)

    def _is_faulty(self) -> bool:
        return self._random.random() < self.fault_share

    async def _reach(self, *late: Callable[[], object]) -> None:
        if self.fault_share:
            await trio.sleep(self._random.expovariate(1) * (100 if self._is_faulty() else 1))
        if self.late and self._is_faulty():
            self.late.pop(self._random.randrange(len(self.late)))()
        if self.is_away:
            raise TryAgain("the store is away")
        if self._is_faulty():
            self.late += late
            raise TryAgain("no answer")

    async def put(self, name: str, data: bytes) -> None:
        assert name not in self.objects
        await self._reach(lambda: self.objects.update({name: data}), lambda: self.objects.pop(name, None))
        if self.is_full:
            raise TryAgain("the store is full")
        self.objects[name] = data

    async def get(self, name: str, start: int = 0, stop: int | None = None) -> bytes | None:
        await self._reach()
        if name not in self.objects or self._is_faulty():
            return None
        data = self.objects[name][start:stop]
        self.read_bytes += len(data)
        return data[:-1] if self._is_faulty() else data

    async def delete(self, name: str) -> None:
        await self._reach(lambda: self.objects.pop(name, None))
        self.objects.pop(name, None)

    async def names(self) -> list[str]:
        await self._reach()
        return list(self.objects)
