"""The verdict against what clients experience: devices that are down, filling, full or fenced, and rings that change.

Each situation is drawn from a seed and made with real devices behind real servers. Then a store of its own reads, writes and
lists in every partition, and what failed is held against what the verdict said.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pytest
import trio

from proxy.monitoring.health.asking import ask_statistics, states_of
from proxy.monitoring.health.names import Names
from proxy.monitoring.health.verdict import HealthVerdict, Level, judge
from proxy.store.model import NO_CONDITIONS, Conditions, ListQuery, NoSuchObject, PutObjectRequest, StoreError
from proxy.store.names import ObjectName, container_key
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ring.builder.new_ring import build_ring
from ring.ring import Ring
from storage_node.device.device import Device
from storage_node.device.files.disk import RealDisk
from storage_node.device.settings import MIB
from storage_node.timestamp import Clock
from tests.proxy.store.test_store import Body
from tests.support.memory import memory_folder
from tests.support.small_cluster import CLUSTER_KEY, Node, ring_devices
from tests.support.small_device import SMALL_DEVICE

ACCOUNT = "a"
PART_POWER = 3
WELL, DOWN, FILLING, FULL, FENCED = "well", "down", "filling", "full", "fenced"
SETTINGS = replace(SMALL_DEVICE, free_bytes_min=2 * MIB, free_bytes_min_delete=MIB)
OLD = build_ring(ring_devices(6), PART_POWER, 3, seed=5)
NEW = build_ring([device for device in ring_devices(9) if device.id >= 3], PART_POWER, 3, seed=5, epoch=2)


class FullDisk(RealDisk):
    """There is no room on it."""

    def free_bytes(self, path: str) -> tuple[int, int]:
        """None is free."""
        return super().free_bytes(path)[0], 0


@dataclass(frozen=True)
class Situation:
    """Which devices are in which state, and which rings are in force."""

    states: tuple[str, ...]
    rings: tuple[Ring, ...]

    def __str__(self) -> str:
        ill = [f"d{number} {state}" for number, state in enumerate(self.states) if state != WELL]
        return f"{', '.join(ill) or 'all well'}{', moving' * (len(self.rings) > 1)}"


def situation(seed: int) -> Situation:
    """Up to five devices that are not well. Two are emptied at most, so that no partition loses all that it had."""
    draw = random.Random(seed)
    rings = (NEW, OLD) if seed % 4 == 3 else (OLD,)
    states = [WELL] * 6 + [FILLING] * 3
    ill = draw.sample(range(9 if len(rings) > 1 else 6), draw.choice((0, 1, 1, 2, 2, 3, 4, 5)))
    favourite = draw.choice((DOWN, DOWN, FULL, FENCED))
    for number in ill:
        states[number] = draw.choice((DOWN, FILLING, FULL, FENCED, favourite, favourite))
    for number in [number for number in range(6) if states[number] == FILLING][2:]:
        states[number] = DOWN
    return Situation(tuple(states), rings)


class Stage:
    """Nine devices with data on six, which are put into any state and back."""

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.kept = folder / "kept"
        self.states = [WELL] * 9
        self.looks = 0
        (folder / "now").mkdir()
        self.nodes = [Node(device, folder / "now", nursery) for device in ring_devices(9)]
        for node in self.nodes:
            node.settings = SETTINGS

    async def fill(self) -> None:
        """Store an object in each partition, in a container in each partition, and keep what the devices then hold."""
        for node in self.nodes:
            await node.start()
        async with self.cluster((OLD,)) as cluster:
            store = ObjectStore(cluster)
            for container, name in NAMES:
                await store.create_container(ACCOUNT, container, {})
                await put(store, container, name)
        for node in self.nodes:
            await node.stop()
            shutil.copytree(node.path, self.kept / node.path.name)
            await node.start()

    async def put_into(self, states: Sequence[str]) -> None:
        """Change what has to be changed. What a device missed meanwhile are names that nobody asks for again."""
        for number, (node, before, state) in enumerate(zip(self.nodes, self.states, states, strict=True)):
            if state == before:
                continue
            await node.stop()
            if FILLING in (before, state):
                shutil.rmtree(node.path)
            if state == FILLING:
                Device.create(node.path, node.ring_device.name, filling=True)
            elif before == FILLING:
                shutil.copytree(self.kept / node.path.name, node.path)
            node.disk = FullDisk() if state == FULL else RealDisk()
            if state != DOWN:
                await node.start()
                assert node.device is not None
                if before == FENCED:
                    node.device.release_fence()
                if state == FENCED:
                    node.device.fence("by the test")
            self.states[number] = state

    @asynccontextmanager
    async def cluster(self, rings: tuple[Ring, ...]) -> AsyncIterator[Cluster]:
        """The devices as a new proxy sees them."""
        addresses = {node.ring_device.id: node.address for node in self.nodes}
        cluster = Cluster(rings, CLUSTER_KEY, Clock(1), lambda device: addresses[device.id])
        async with trio.open_nursery() as nursery:
            await nursery.start(cluster.run)
            yield cluster
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def stage() -> AsyncIterator[Stage]:
    """The devices, filled."""
    with memory_folder() as folder:
        async with trio.open_nursery() as nursery:
            made = Stage(folder, nursery)
            await made.fill()
            yield made
            nursery.cancel_scope.cancel()


def names_in_every_partition(kind: bytes) -> list[tuple[bytes, bytes]]:
    """For each partition a container that lies there, and a name in it that lies in the next partition."""
    found = []
    for partition in range(OLD.part_count):
        container = next(name for name in candidates(b"c") if part_of(container_key(ACCOUNT, name)) == partition)
        wanted = (partition + 1) % OLD.part_count
        inside = (name for name in candidates(kind) if part_of(ObjectName(ACCOUNT, container, name).key) == wanted)
        found.append((container, next(inside)))
    return found


def candidates(kind: bytes) -> Iterable[bytes]:
    """Names to choose from."""
    return (b"%s%d" % (kind, number) for number in range(10_000))


def part_of(key: bytes) -> int:
    """The partition of a name."""
    return OLD.partition(OLD.hash_key(key))


NAMES = names_in_every_partition(b"there")


async def put(store: ObjectStore, container: bytes, name: bytes, conditions: Conditions = NO_CONDITIONS) -> None:
    """Store an object."""
    await store.put_object(ACCOUNT, container, name, Body(b"data"), PutObjectRequest("text/plain", {}, conditions))


async def get(store: ObjectStore, container: bytes, name: bytes) -> None:
    """Read an object that was stored."""
    opened = await store.open_object(ACCOUNT, container, name)
    stream = opened.stream(0, opened.info.size_bytes)
    assert bytes(await stream.read()) == b"data"
    await stream.aclose()


async def ask_for_nothing(store: ObjectStore, container: bytes, name: bytes) -> None:
    """To be told that there is no such object."""
    with pytest.raises(NoSuchObject):
        await store.head_object(ACCOUNT, container, name)


async def list_all(store: ObjectStore, container: bytes, name: bytes) -> None:
    """A listing that has the name and is not marked as perhaps incomplete."""
    page = await store.list_objects(ACCOUNT, container, ListQuery())
    if page.container.consistency.degraded:
        raise StoreError("degraded")
    assert name in [item.name for item in page.items]


@dataclass(frozen=True)
class Experience:
    """How many of the partitions each kind of request failed in."""

    reads: int
    writes: int
    others: int
    """Conditional writes, complete listings, and answers that something is not there."""


async def experience(cluster: Cluster, observe: int) -> Experience:
    """What a client of a new proxy experiences. The names that it writes are those of this look."""
    store = ObjectStore(cluster)
    new, never = names_in_every_partition(b"new%d-" % observe), names_in_every_partition(b"never%d-" % observe)
    create = Conditions(if_none_match=("*",))

    async def failures(request: Callable[..., Awaitable[None]], names: Iterable[tuple[bytes, bytes]]) -> int:
        failed = 0
        for container, name in names:
            try:
                await request(store, container, name)
            except StoreError:
                failed += 1
        return failed

    return Experience(
        await failures(get, NAMES),
        await failures(put, new),
        await failures(list_all, NAMES)
        + await failures(ask_for_nothing, never)
        + await failures(partial(put, conditions=create), never),
    )


async def observe(stage: Stage, states: Sequence[str], rings: tuple[Ring, ...]) -> tuple[HealthVerdict, Experience]:
    """What is said of a situation, and what it is like."""
    await stage.put_into(states)
    stage.looks += 1
    async with stage.cluster(rings) as cluster:
        return judge(rings, states_of(cluster, await ask_statistics(cluster))), await experience(cluster, stage.looks)


def agree(verdict: HealthVerdict, found: Experience) -> bool:
    """Whether what is said is what it is like.

    A write needs two partitions, the object's and its container's. Where data can't be read, a container may be out of
    reach, and writes into it fail.
    """
    said = verdict.text.partition(":")[0]
    unread, some, all_ = "read" in said, "some writes fail" in said, said.startswith(("writes", "reads and writes"))
    return (
        (verdict.level == Level.FAILING) == (found != Experience(0, 0, 0))
        and unread == (found.reads > 0)
        and (not all_ or found.writes == len(NAMES))
        and ((some or all_) == (found.writes > 0) or (unread and found.writes > 0))
    )


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 40, 10))
async def test_the_verdict_is_what_clients_experience(first: int) -> None:
    """In forty situations, ten a test."""
    wrong = []
    async with stage() as devices:
        for seed in range(first, first + 10):
            drawn = situation(seed)
            verdict, found = await observe(devices, drawn.states, drawn.rings)
            if not agree(verdict, found):
                wrong.append(f"situation {seed} ({drawn}): {verdict.text!r}, but {found}")
    assert wrong == []


@pytest.mark.slow
@pytest.mark.parametrize("ill", [{0: DOWN}, {1: FILLING}, {2: DOWN, 5: DOWN}, {0: DOWN, 3: FENCED}], ids=str)
async def test_only_what_must_not_be_stopped_is_named(ill: Mapping[int, str]) -> None:
    """A zone that the verdict names ends something for clients when it stops as well; any other does not."""
    states = [ill.get(number, WELL) for number in range(9)]
    up = {number for number in range(6) if states[number] != DOWN}
    wrong = []
    async with stage() as devices:
        verdict, found = await observe(devices, states, (OLD,))
        for zone, ids in Names(ring_devices(6)).domains(up).items():
            stopped = [DOWN if number in ids else state for number, state in enumerate(states)]
            after, then = await observe(devices, stopped, (OLD,))
            if (zone in verdict.text) != (then != Experience(0, 0, 0)) or not agree(after, then):
                wrong.append(f"{verdict.text!r}, but without {zone} {after.text!r} and {then}")
    assert (verdict.level, found) == (Level.FEWER_COPIES, Experience(0, 0, 0))
    assert wrong == []


@pytest.mark.medium
async def test_a_growing_cluster_works_without_one_device() -> None:
    """A new device counts where a move brings it, but not once it has been replaced; the verdict says the same."""
    table = OLD.table.copy()
    table[table == 0] = 6
    rings = (Ring(part_power=PART_POWER, seed=OLD.seed, devices=ring_devices(7), table=table, epoch=2), OLD)
    down = next(
        one.id for part in range(OLD.part_count) if 0 in OLD.table[:, part] for one in OLD.primaries(part) if one.id
    )
    states = [DOWN if number == down else FILLING if number == 6 else WELL for number in range(9)]
    async with stage() as made:
        verdict, found = await observe(made, states, rings)
        assert found == Experience(0, 0, 0)
        assert agree(verdict, found), verdict.text
        new = made.nodes[6]
        await new.stop()
        shutil.rmtree(new.path)
        Device.create(new.path, new.ring_device.name, replacement=True)
        await new.start()
        verdict, found = await observe(made, states, rings)
        assert found.others > 0
        assert agree(verdict, found), verdict.text
