"""Machines back the control data up at once, while they stall and die, the target fails, and clocks jump.

Invariants: no deletion leaves fewer intact, acknowledged backups than are to be kept; backups from before a restore are
never deleted; and in the end a backup succeeds and leaves no garbage that the ledger knows.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from random import Random
from unittest.mock import patch

import trio

from proxy.store.store import ObjectStore
from ringstead.control_data.destinations import DestinationFailed, StoredBackup
from ringstead.control_data.scheduled.ledger import GOOD, Entry, Ledger, Schedule
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.control_data.scheduled.run import Run, Sealed
from ringstead.errors import RingsteadError
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.clients import Action, Clients
from tests.sim.cluster import Proxy, SimCluster
from tests.sim.shape import Shape
from tests.sim.world import Unsettled, Violation, grid

CLUSTER = "0123abcd"
EARLIER = StoredBackup(CLUSTER, 7, 0).name


class Target:
    """A `Destination` in memory that stalls, fails and damages what it stores."""

    def __init__(self, cluster: SimCluster, keep: int) -> None:
        self._cluster = cluster
        self._random = cluster.world.stream("target")
        self._keep = keep
        self.is_intact = {EARLIER: True}
        self.acknowledged = 0

    async def backups(self) -> list[StoredBackup]:
        await self._delay()
        return [StoredBackup.parse(name, 1) for name in sorted(self.is_intact)]

    async def put(self, name: str, source: Path) -> None:
        await self._delay()
        self.is_intact[name] = not self._strikes(0.25)
        await self._delay()

    async def holds(self, name: str, source: Path) -> bool:
        await self._delay()
        return self.is_intact.get(name, False)

    async def delete(self, name: str) -> None:
        await self._delay()
        self.is_intact.pop(name, None)
        if name == EARLIER:
            self._cluster.world.fail(Violation("a backup from before the restore was deleted"))
        if sum(self.is_intact.values()) - 1 < min(self._keep, self.acknowledged):
            self._cluster.world.fail(Violation(f"too few intact backups are left without {name}"))

    def _strikes(self, chance: float) -> bool:
        return self._cluster.faulty and self._random.random() < chance

    async def _delay(self) -> None:
        await trio.sleep(grid(self._random.uniform(1, 8)) if self._strikes(0.05) else 0)
        if self._strikes(0.03):
            raise DestinationFailed("the target fails")


class Workload(Clients):
    """Each client is a machine that begins backups without waiting for its turn."""

    timeout_s = 300.0
    expected = (*Clients.expected, RingsteadError)

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=3, pause_s=3.0)
        self._schedule = Schedule("/backups", keep=random.choice((1, 2, 3)))
        self._target = Target(cluster, self._schedule.keep)

    async def prepare(self) -> None:
        async def schedule(store: ObjectStore) -> None:
            await BackupRecords(store).set_schedule(self._schedule)
            await BackupRecords(store).resume()

        await self._any_proxy().call(schedule)

    def _any_proxy(self) -> Proxy:
        return self._cluster.proxies[min(self._cluster.proxies)]

    def _actions(self) -> list[tuple[int, Action]]:
        return [(1, self._back_up)]

    async def _back_up(self, random: Random, proxy: Proxy) -> None:
        outcome = await self.ask("backup", proxy, self._run, self.draw_interruption(random, 0.3, 120))
        self._target.acknowledged += isinstance(outcome, Entry)

    async def _run(self, store: ObjectStore) -> Entry:
        async def connect() -> Target:
            return self._target

        async def seal() -> Sealed:
            return Sealed(Path(), 1, True)

        return await Run(BackupRecords(store), self._schedule, CLUSTER, "node").back_up(connect, seal)

    async def check_healed(self) -> None:
        made = await self.ask("backup", self._any_proxy(), self._run)
        ledger = await self.ask("ledger", self._any_proxy(), lambda store: BackupRecords(store).ledger())
        if not isinstance(made, Entry) or not isinstance(ledger, Ledger):
            raise Unsettled("no backup can be made")
        if max(self._target.is_intact) != made.name:
            raise Violation("a restore would not choose the last backup")
        if len(ledger.entries) > self._schedule.keep or any(one.state != GOOD for one in ledger.entries):
            raise Unsettled("old backups are not pruned")
        if not all(self._target.is_intact.get(one.name) for one in ledger.entries):
            raise Violation("a backup that counts as good is damaged or gone")


def _shape(shape: Shape, random: Random) -> Shape:
    return replace(small(shape, random), daemons=())


def _without_reading_back() -> AbstractContextManager[object]:
    async def holds(*_: object) -> bool:
        return True

    return patch.object(Target, "holds", holds)


AREA = Area(
    Workload,
    shape=_shape,
    canaries=(Canary("a backup is not read back", (1,), replaced=_without_reading_back, kinds=MILD),),
)
