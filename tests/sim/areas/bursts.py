"""Bursts of writes that take one round, while their writers stall or die and other processes read.

Each burst has a container and a writer of its own, so its totals are known.

Invariants:
- A listing that is not degraded shows every acknowledged write, and none whose object no device took.
- It shows no object whose deletion was acknowledged, and no prefix for one.
- Totals are exact right after a write, unless a replica of the container may have missed a row.
- While all devices answer, a deletion that finds a tombstone leaves the object on no majority.
- No container is deleted with an acknowledged object in it, and every emptied one can be deleted in the end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any
from unittest.mock import AsyncMock, patch

import trio

from proxy.concurrency import for_each
from proxy.store.entry import pack_meta
from proxy.store.listings import late_rows
from proxy.store.listings.catalogs import Catalogs
from proxy.store.listings.pending import reader, writer
from proxy.store.listings.pending.entries import LEASE_S
from proxy.store.listings.row_batches import DELETIONS_AT_ONCE
from proxy.store.model import ListedPrefix, ListQuery, NoSuchContainer, NoSuchObject, ObjectInfo, PutObjectRequest
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_version
from proxy.store.replicas.quorum import ROW_SUCCESS
from proxy.store.store import ObjectStore
from storage_node.wire.operations import (
    DeleteObject,
    GetObject,
    ObjectEntry,
    PutObject,
    PutRow,
    PutRows,
    Status,
    Written,
)
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.bodies import Body, content
from tests.sim.clients import Action, Clients
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.faults import DESTRUCTIVE
from tests.sim.guests import Guest
from tests.sim.model import NEVER, Name
from tests.sim.shape import Shape
from tests.sim.world import SMALL_BYTES_MAX, Unsettled, Violation, grid

ENDINGS = (
    "nothing",
    "interruption",
    "refused object",
    "one copy",
    "late object",
    "lost rows",
    "deletion",
    "one tombstone",
    "batch of deletions",
)
"""What happens to the last writes of a burst."""
_NAMES = (b"a", b"b", b"c", b"d", b"e")
_FIRST_WRITER = 200
_LATE_S = 2 * LEASE_S + 0.5
"""Longer than a reader waits before it clears an entry."""


class _Burst:
    """One container, its model and its writer."""

    def __init__(self, cluster: SimCluster, host: Proxy, number: int) -> None:
        self.world = cluster.world
        self.container = b"b%d" % number
        self.names = {name: Name(f"b{number}/{name.decode()}") for name in _NAMES}
        self.ending = "nothing"
        self.rows_missed = cluster.shape.moves
        self.writer = Guest(cluster, host, _FIRST_WRITER + number % 50)
        self.writer.cluster.clock = host.cluster.clock
        for device, replica in self.writer.cluster.replicas.items():
            replica.client.submit = partial(self._submit, device, replica.client.submit)

    def _submit(self, device: int, submit: Callable[..., None], operation: Any, on_answer: Any, *rest: Any) -> None:
        def note_row(answer: Written) -> None:
            self.rows_missed |= answer.status not in ROW_SUCCESS and not self.writer.lost
            on_answer(answer)

        async def later(seconds: float, function: Callable[..., None], *arguments: Any) -> None:
            await trio.sleep(seconds)
            function(*arguments)

        ending, is_object = self.ending, isinstance(operation, PutObject)
        only_once = (ending, type(operation)) in (("one copy", PutObject), ("one tombstone", DeleteObject))
        if (is_object and ending == "refused object") or (only_once and device != 1):
            self.writer.cluster.start_soon(later, 0.02, on_answer, Written(Status.FULL))
        elif is_object and ending == "late object":
            self.writer.cluster.start_soon(later, _LATE_S, submit, operation, on_answer, *rest)
        elif isinstance(operation, PutRows | PutRow):
            if ending == "lost rows" and isinstance(operation, PutRows) and operation.rows[0].object_count:
                note_row(Written(Status.BUSY))
            else:
                submit(operation, note_row, *rest)
        else:
            submit(operation, on_answer, *rest)

    def totals(self) -> tuple[int, int] | None:
        """The exact count and size; None if they are not promised."""
        if self.rows_missed or any(self.world.counts[f"fault: {kind}"] for kind in DESTRUCTIVE):
            return None
        tried = [[write for write in name.writes if not write.refused] for name in self.names.values()]
        if any(write.done_s == NEVER or write.degraded for writes in tried for write in writes):
            return None
        last = [(max(writes, key=lambda write: write.low), writes) for writes in tried if writes]
        if any(other is not write and other.high >= write.low for write, writes in last for other in writes):
            return None  # the timestamp of a deletion is known only roughly
        sizes = [len(write.value) for write, _ in last if write.value is not None]
        return len(sizes), sum(sizes)


class Bursts(Clients):
    """Each client makes one burst after the other."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=2, pause_s=1.0)
        self._endings = self._world.choice("endings", random.sample(ENDINGS, 4))
        self._bursts: list[_Burst] = []
        self._emptying = False

    async def prepare(self) -> None:
        """Each burst makes its own container."""

    def _actions(self) -> list[tuple[int, Action]]:
        return [(1, self._burst)]

    async def _burst(self, random: Random, proxy: Proxy) -> None:
        burst = _Burst(self._cluster, proxy, len(self._bursts))
        self._bursts.append(burst)
        if isinstance(await self._ask("create_container", burst, burst.writer, {}), Exception):
            return
        await self._put(random, burst)
        ending = random.choice(self._endings)
        if ending == "deletion":
            await self._delete_objects(burst, proxy)
        for _ in range(0 if ending == "deletion" else random.randint(0, 2)):
            await self._put_some(random, burst)
        burst.ending = ending
        self._world.counts[f"fault: a burst ends with: {ending}"] += 1
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._meanwhile, random, burst)
            await self._put_some(random, burst)
            if ending == "batch of deletions":
                await self._delete_batch(random, burst)
            if random.random() < 0.5:
                await trio.sleep(grid(random.uniform(0, 3 * writer.BURST_GAP_S)))
            if random.random() < 0.7:
                self._world.note(f"     the writer of {burst.container.decode()} dies")
                burst.writer.lost = tuple(burst.writer.cluster.replicas)
            if ending == "batch of deletions":
                await self._check_prefix(burst, self._other(random, burst), random.choice(_NAMES))
            await self._check(burst, self._other(random, burst), burst.totals())
        if ending == "one tombstone":
            await self._delete_objects(burst, burst.writer)
            await self._delete_objects(burst, self._other(random, burst))
        if random.random() < 0.3:
            await self._delete_container(burst, self._other(random, burst))

    async def _meanwhile(self, random: Random, burst: _Burst) -> None:
        await trio.sleep(grid(random.uniform(0, 0.1)))
        proxy = self._other(random, burst)
        await (self._delete_container if burst.ending == "deletion" else self._check)(burst, proxy)

    def _other(self, random: Random, burst: _Burst) -> Proxy:
        proxies = self._cluster.proxies
        return proxies[random.choice(sorted(proxies))] if proxies else burst.writer

    async def _ask(self, method: str, burst: _Burst, proxy: Proxy, *arguments: Any) -> Any:
        what = f"{method} {burst.container.decode()}"
        return await self.ask(what, proxy, lambda store: getattr(store, method)(ACCOUNT, burst.container, *arguments))

    async def _put_some(self, random: Random, burst: _Burst) -> None:
        if burst.ending == "deletion":
            await trio.sleep(grid(random.uniform(0, 0.25)))
        async with trio.open_nursery() as nursery:
            for _ in range(random.randint(1, 3)):
                nursery.start_soon(self._put, random, burst)
                await trio.sleep(random.choice((0.0, 0.01)))

    async def _put(self, random: Random, burst: _Burst) -> None:
        name = random.choice(_NAMES)
        register = burst.names[name]
        size_bytes = random.randint(20, 500)
        if size_bytes % 5 == 0 and burst.ending in ("nothing", "interruption", "lost rows", "deletion"):
            size_bytes += SMALL_BYTES_MAX  # a bulk transfer, which the other endings would not affect
        value = content(register.key, len(register.writes), size_bytes)
        write = register.begin(value, self._world.now_s)
        if burst.ending == "refused object":
            register.refused(write)
        outcome = await self.ask(
            f"put {register.key} #{write.number} of {len(value)}",
            burst.writer,
            lambda store: store.put_object(ACCOUNT, burst.container, name, Body(value, True), PutObjectRequest()),
            self.draw_interruption(random, 0.7 * (burst.ending == "interruption"), 4, (0.5, _LATE_S)),
        )
        if isinstance(outcome, ObjectInfo):
            stamp = outcome.timestamp
            register.acknowledged(write, self._world.now_s, stamp, stamp, outcome.consistency.degraded)
        else:
            register.unknown(write, burst.writer.newest_stamp)

    async def _delete_batch(self, random: Random, burst: _Burst) -> None:
        """Side by side, as DeleteObjects does. After a pause their rows share a batch instead of a pending row."""

        async def delete(name: bytes) -> None:
            register = burst.names[name]
            write = register.begin(None, self._world.now_s)
            outcome = await self.ask(
                f"delete {register.key} #{write.number}",
                burst.writer,
                lambda store: store.delete_object(ACCOUNT, burst.container, name),
                self.draw_interruption(random, 0.1, 4, (0.5, _LATE_S)),
            )
            if isinstance(outcome, ObjectInfo):
                stamps = outcome.timestamp + 1, burst.writer.newest_stamp
                register.acknowledged(write, self._world.now_s, *stamps, outcome.consistency.degraded)
            elif isinstance(outcome, NoSuchObject):
                register.refused(write)
            else:
                register.unknown(write, burst.writer.newest_stamp)

        if random.random() < 0.3:
            await trio.sleep(grid(3 * writer.BURST_GAP_S))
        await for_each(random.sample(_NAMES, 4), delete, DELETIONS_AT_ONCE)

    async def _check_prefix(self, burst: _Burst, proxy: Proxy, name: bytes) -> None:
        """With itself as the delimiter, a name is listed as a prefix."""
        register, began_s = burst.names[name], self._world.now_s
        listing = await self._ask("list_objects", burst, proxy, ListQuery(delimiter=name))
        if isinstance(listing, Exception) or listing.container.consistency.degraded:
            return
        if ListedPrefix(name) not in listing.items:
            register.listed(None, began_s, self._world.now_s)
        elif not any(write.value is not None and write.high >= register.floor(began_s) for write in register.writes):
            raise Violation(f"{register.key}: deleted, and listed as a prefix")

    async def _delete_objects(self, burst: _Burst, proxy: Proxy) -> None:
        burst.rows_missed = True  # the answers to another process are not watched
        for name, register in burst.names.items():
            if register.writes:
                write = register.begin(None, self._world.now_s)
                outcome = await self._ask("delete_object", burst, proxy, name)
                register.unknown(write, proxy.newest_stamp)
                if isinstance(outcome, NoSuchObject):
                    self._check_deleted(ObjectName(ACCOUNT, burst.container, name).key, outcome.deleted_timestamp)

    def _check_deleted(self, key: bytes, timestamp: int) -> None:
        """Not with handoffs, which may hold the tombstone, nor once the cluster has had a fault."""
        machines = self._cluster.machines
        faults = (name for name in +self._world.counts if name.startswith("fault: ") and "a burst" not in name)
        if len(machines) > 3 or any(faults):
            return
        question = GetObject(self._cluster.ring.hash_key(key), key, False)
        entries = [machine.device.read(question).entry for machine in machines if machine.device is not None]
        if sum(not entry.deleted and entry.timestamp < timestamp for entry in entries if entry) > 1:
            raise Violation(f"{key!r} is reported as deleted, and a majority has it")

    async def _delete_container(self, burst: _Burst, proxy: Proxy) -> None:
        burst.rows_missed = True
        if await self._ask("delete_container", burst, proxy) is None:
            for register in burst.names.values():
                register.listed(None, self._world.now_s, self._world.now_s)
            await self._ask("create_container", burst, proxy, {})

    async def _check(self, burst: _Burst, proxy: Proxy, totals: tuple[int, int] | None = None) -> None:
        began_s = self._world.now_s
        listing = await self._ask("list_objects", burst, proxy, ListQuery())
        if isinstance(listing, NoSuchContainer) and self._emptying:
            for register in burst.names.values():
                register.listed(None, began_s, began_s)
        if isinstance(listing, Exception) or listing.container.consistency.degraded:
            return
        shown = {item.name: item for item in listing.items}
        for name, register in burst.names.items():
            item = shown.pop(name, None)
            register.listed(item and item.timestamp, began_s, self._world.now_s)
            if item and any(one.refused and one.value == register.with_etag(item.etag) for one in register.writes):
                raise Violation(f"{register.key}: a refused write is listed")
        if shown:
            raise Violation(f"{burst.container!r} lists what nobody wrote: {shown}")
        for info in (listing.container, await self._ask("head_container", burst, proxy)) if totals else ():
            if not isinstance(info, Exception) and not info.consistency.degraded and burst.totals():
                self._world.counts["exact totals are checked"] += 1
                if (info.object_count, info.size_bytes) != totals:
                    raise Violation(f"{burst.container!r}: the totals are {info}, and should be {totals}")

    async def check_healed(self) -> None:
        """See Clients."""
        proxy = self._cluster.proxies[0]
        if not self._emptying:
            self._emptying = True
            for burst in self._bursts:
                await self._check(burst, proxy, burst.totals())
        for burst in self._bursts:
            outcome = await self.ask(f"empty {burst.container.decode()}", proxy, partial(_remove, burst.container))
            if outcome is not None:
                raise Unsettled(f"{burst.container!r} can't be deleted: {outcome!r}")


async def _remove(container: bytes, store: ObjectStore) -> None:
    with suppress(NoSuchContainer):
        for item in (await store.list_objects(ACCOUNT, container, ListQuery())).items:
            with suppress(NoSuchObject):
                await store.delete_object(ACCOUNT, container, item.name)
        await store.delete_container(ACCOUNT, container)


def _shape(shape: Shape, random: Random) -> Shape:
    shape = replace(small(shape, random), burst_gap_s=random.choice((0.05, 0.3, 1.0)))
    return replace(shape, machines=4, moves=True) if random.random() < 0.2 else shape


def _entries_are_believed() -> AbstractContextManager[object]:
    written_since = reader.PendingReader._written_since

    async def believe(self: reader.PendingReader, key: bytes, timestamp: int) -> tuple[ObjectEntry, bool, bool]:
        found, _, degraded = await written_since(self, key, timestamp)
        return found or ObjectEntry(timestamp, timestamp, False, 1, pack_meta("0" * 32, "t", 1, {}, 0)), True, degraded

    return patch.object(reader.PendingReader, "_written_since", believe)


def _entries_are_dropped_early() -> AbstractContextManager[object]:
    send = writer._Writer._send

    def drop_and_send(self: writer._Writer) -> None:
        rows = self.confirmed
        send(self)
        for row in rows if self.failed else ():
            with suppress(KeyError):
                self.drop(row[:2])

    return patch.object(writer._Writer, "_send", drop_and_send)


def _emptied_prefixes_stay() -> AbstractContextManager[object]:
    return patch.object(Catalogs, "_without_emptied_prefixes", AsyncMock(side_effect=lambda *given: (given[2], False)))


@contextmanager
def _any_copy_is_listed() -> Iterator[None]:
    """The row's harm shows only if a name without copies can't be deleted either."""

    async def repair(containers: Any, key: bytes) -> bool:
        version = await find_version(containers.cluster, key, data=False, newest=True)
        return await late_rows._list(containers, version, version.entry)

    with (
        patch("ringstead.services.daemons.store_daemons.repair_row", repair),
        patch("proxy.store.writes.object_writes.find_lost", AsyncMock(return_value=None)),
    ):
        yield


def _canary(name: str, seed: int, replaced: Callable[[], AbstractContextManager[object]], ending: str) -> Canary:
    focus = {"endings": (ending,), "moves": False, "machines": 3, "burst_gap_s": 0.3}
    return Canary(name, (seed,), replaced=replaced, kinds=MILD, focus=focus, heal_s=30.0)


AREA = Area(
    Bursts,
    busy_s=25.0,
    kinds=(),
    fault_intervals_s=(3.0, 10.0),
    shape=_shape,
    canaries=(
        _canary(
            "readers ignore entries",
            1,
            partial(patch, "proxy.store.listings.catalogs.has_pending", lambda *_: False),
            "nothing",
        ),
        _canary("an entry is shown without its object", 1, _entries_are_believed, "refused object"),
        _canary("a writer ignores its lease", 1, partial(patch.object, writer, "LEASE_S", 60.0), "late object"),
        _canary("an entry is dropped before its row is stored", 1, _entries_are_dropped_early, "lost rows"),
        _canary("a prefix outlives its last object", 1, _emptied_prefixes_stay, "batch of deletions"),
        _canary(
            "a repeated deletion trusts one tombstone",
            3,
            partial(patch, "proxy.store.writes.object_commits.find_for_deletion", partial(find_version, data=False)),
            "one tombstone",
        ),
        Canary(
            "the auditor lists a write that has one copy",
            (3, 15),
            replaced=_any_copy_is_listed,
            kinds=(*MILD, "a disk is emptied"),
            focus={"endings": ("one copy",), "moves": False, "machines": 3, "settle_s": 30.0, "fault_interval_s": 3.0},
        ),
    ),
)
