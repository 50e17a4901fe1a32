"""Reads origins through the host's backup worker, so that a disk service needs none of the object store's code."""

from __future__ import annotations

from pathlib import Path
from typing import Final, TypeVar

import trio

from scheduler.drivers.hypervisor import TryAgain, Unreachable
from scheduler.drivers.origins import Origin
from scheduler.libvirt.calls.backup_worker import worker_address
from scheduler.libvirt.calls.origins import ListOriginBlocks, ReadOriginBlock
from scheduler.libvirt.wire import NO_ANSWER, Access, Agent, Call

A = TypeVar("A")

ANSWER_S_MAX: Final = 120.0
"""A call that hangs in the store would otherwise hold a guest for good."""


class WorkerOrigins:
    """The `Origins` of the host with that name and folder. A page of a disk is a block of a backup."""

    def __init__(self, name: str, folder: Path, access: Access) -> None:
        self._worker = Agent(name, worker_address(folder), access)

    async def pages(self, origin: Origin, first: int, end: int) -> list[int]:
        return await self._call(ListOriginBlocks(origin, first, end))

    async def page(self, origin: Origin, number: int) -> bytes | None:
        return await self._call(ReadOriginBlock(origin, number))

    async def _call(self, call: Call[A]) -> A:
        try:
            with trio.move_on_after(ANSWER_S_MAX):
                return await self._worker.call(call)
        except Unreachable as error:
            if error.code != NO_ANSWER:
                raise
            needs = "it needs the host's agent, and a proxy's settings"
            raise TryAgain(f"the backup worker of host {self._worker.name} does not answer; {needs}") from error
        raise TryAgain(f"the object store has not answered in {ANSWER_S_MAX:.0f} s")
