"""Stored records in memory, under the real `Registry`, `KeyService` and `MajorityTime`.

The simulator's store would take two thirds of a run. This one keeps its promises and no more: changes are atomic, a failed
one may have happened, and a degraded read may be stale.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from types import SimpleNamespace
from typing import Any

import trio

from proxy.store.encryption.key_service import KeyService
from proxy.store.model import BodySource, NoSuchObject, PutObjectRequest, Unavailable
from proxy.store.names import ObjectName
from proxy.store.records import stored
from ringstead.control_data.key_deposits import deposit_keys
from ringstead.node.record import Record
from ringstead.node.registry import Registry
from ringstead.settings.key_generations import Generations
from ringstead.settings.master_keys import derive_masters, renew_keyring
from storage_node.cluster_time import MajorityTime
from tests.sim.areas.rotation.calls import Links
from tests.sim.areas.rotation.nodes import Node, running
from tests.sim.world import World, grid, wall_clock


class Devices:
    """Every version of every record. They survive all faults."""

    def __init__(self, world: World, links: Links) -> None:
        self.versions: defaultdict[ObjectName, list[bytes | None]] = defaultdict(lambda: [None])
        self.down_until_s = 0.0
        self.world = world
        self.links = links
        self.random = world.stream("store")

    def reached_from(self, node: Node) -> list[Node]:
        """Return the rightful nodes that answer this one."""
        nodes = self.links.rightful
        return [other for other in nodes if other is node or (other.is_on and (node, other) not in self.links.cuts)]

    async def wait(self, node: Node) -> None:
        """Wait for one message to or from the devices. Half of the nodes suffice, since a record has only some of them."""
        await trio.sleep(grid(self.random.uniform(0.01, 0.1)))
        running.get().check_alive()
        has_failed = self.links.is_faulty and (self.world.now_s < self.down_until_s or self.random.random() < 0.005)
        if has_failed or not node.is_rightful or 2 * len(self.reached_from(node)) < len(self.links.rightful):
            raise Unavailable("too few devices answer")


class Records:
    """The `StoredRecords` of one process, and the objects that hold the copies of secrets."""

    def __init__(self, devices: Devices, node: Node) -> None:
        self._devices = devices
        self._node = node
        self._seen: dict[ObjectName, int] = {}

    async def read(self, name: ObjectName, *, known_etag: str = "", final: bool = False) -> stored.Record:
        await self._devices.wait(self._node)
        record = self._version(name, len(self._devices.versions[name]) - 1)
        await self._devices.wait(self._node)
        return record

    async def read_degraded(self, name: ObjectName) -> stored.Record:
        try:
            return await self.read(name)
        except Unavailable:
            oldest, count = self._seen.get(name) or 1, len(self._devices.versions[name])
            if oldest >= count or not self._node.is_rightful:
                raise
            return self._version(name, self._devices.random.choice((oldest, oldest, count - 1)))

    async def change(self, name: ObjectName, change: Callable[[bytes | None], bytes | None]) -> stored.Record:
        await self._devices.wait(self._node)
        versions = self._devices.versions[name]
        versions.append(change(versions[-1]))
        record = self._version(name, len(versions) - 1)
        await self._devices.wait(self._node)
        return record

    async def etags(self, account: str, container: bytes, prefix: str = "") -> dict[str, str]:
        await self._devices.wait(self._node)
        names = [name for name, versions in self._devices.versions.items() if versions[-1] is not None]
        inside = [name.name.decode() for name in names if name.container == container]
        return {name: name for name in inside if name.startswith(prefix)}

    async def read_object(self, name: ObjectName) -> tuple[Any, bytes]:
        data = (await self.read(name)).data
        if data is None:
            raise NoSuchObject("there is no such copy")
        return None, data

    async def put_object(self, name: ObjectName, body: BodySource, request: PutObjectRequest) -> Any:
        data = bytes(await body.read())
        await self.change(name, lambda _: data)
        return SimpleNamespace(consistency=SimpleNamespace(degraded=False))

    def _version(self, name: ObjectName, index: int) -> stored.Record:
        self._seen[name] = max(self._seen.get(name, 0), index)
        return stored.Record(self._devices.versions[name][index], str(index or ""), index)


class Store(Registry):
    """What one process has of the store. It is a `RotationStore`."""

    def __init__(self, devices: Devices, node: Node) -> None:
        self._devices = devices
        self._node = node
        self._time = MajorityTime(self._clock_of(node), self._monotonic_us)
        records: Any = Records(devices, node)
        cluster = SimpleNamespace(monotonic=trio.current_time, replicas={}, time=self._time)
        containers: Any = SimpleNamespace(cluster=cluster, create_container=lambda *_: devices.wait(node))
        self.keys = KeyService(
            containers,
            records.read_object,
            records.put_object,
            lambda: derive_masters(node.generations),
            self._time.now_us,
            records=records,
        )
        store: Any = SimpleNamespace(records=records, cluster=cluster, keys=self.keys)
        super().__init__(store)

    def agreed_s(self) -> float | None:
        """Read the clocks of the nodes that answer, and return the time of a majority."""
        for other in self._devices.reached_from(self._node):
            self._time.note(other.name, self._clock_of(other)(), self._monotonic_us())
        self._time.conclude([other.name for other in self._devices.links.rightful])
        return super().agreed_s()

    async def record(self) -> Record:
        return await self.read_confirmed()

    async def maintenance(self) -> Collection[int]:
        return (await self.read_hosts()).maintenance

    async def deposit(self, generations: Generations) -> None:
        await deposit_keys(self.store, generations)

    async def renew(self) -> None:
        await renew_keyring(self.store)

    def _clock_of(self, node: Node) -> Callable[[], int]:
        return wall_clock(self._devices.world, lambda: node.skew_us)

    def _monotonic_us(self) -> int:
        return int(self._devices.world.now_s * 1e6)
