"""What clients do to buckets that keep versions, and what they check.

One bucket has object lock and one has not. Both hold null versions from before versioning was enabled. Clients write (also
several at once), add delete markers, delete by id, read, list in pages, and change metadata, retentions and legal holds.
The first machine, which has a proxy and a device, starts with its clock as far ahead as the seed allows.

A bucket's first version is special, since it creates the listing of versions. So there are also some new buckets with one
null version each, whose first write races with a deletion. In some of them that deletion began before versioning was on.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from random import Random

import trio

from proxy.store.bucket_settings.object_lock import (
    LEGAL_HOLD,
    MODES,
    OBJECT_LOCK,
    ON,
    RETENTION,
    BucketLock,
    Retention,
    check_retention,
    pack_bucket_lock,
    pack_retention,
)
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.listings.containers import CACHE_S
from proxy.store.listings.version_listing import ListedVersion, VersionListing, list_versions
from proxy.store.model import (
    NO_CONDITIONS,
    DeleteMarker,
    ListedObject,
    ListQuery,
    Metadata,
    NoSuchObject,
    ObjectInfo,
    PreconditionFailed,
    PutObjectRequest,
)
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL
from tests.sim.bodies import Body, content, read_all
from tests.sim.clients import Action, Clients
from tests.sim.cluster import Proxy, SimCluster
from tests.sim.interruptions import Interruption
from tests.sim.last_look import Unsettled
from tests.sim.version_model import HEALED, History, Version, counts_from
from tests.sim.workload import ABSENT, ACCOUNT
from tests.sim.world import BASE_US, Violation, grid

UNLOCKED, LOCKED = b"versions", b"locked"
NEW_BUCKETS = 4


class VersionWorkload(Clients):
    """All clients of a run with versions, and the model that they share."""

    def __init__(self, cluster: SimCluster, random: Random, *, clients: int, pause_s: float) -> None:
        super().__init__(cluster, clients=clients, pause_s=pause_s)
        names = [b"n%d" % number for number in range(random.choice((1, 2, 2, 4)))]
        self._histories = [History(container, name) for container in (UNLOCKED, LOCKED) for name in names]
        self._new = [History(b"new%d" % number, b"n") for number in range(NEW_BUCKETS)]
        """Buckets that have not had a version yet."""
        self._random = random

    async def prepare(self) -> None:
        """Make the buckets and their null versions, before anything breaks."""

        async def make(store: ObjectStore) -> None:
            for container in (UNLOCKED, LOCKED, *(history.container for history in self._new)):
                await store.create_container(ACCOUNT, container, {})
            for history in (*self._histories[::2], *self._new):
                value = content(str(history), 0, 100)
                await store.put_object(*_name(history), Body(value, True), PutObjectRequest())
                history.acknowledged(history.begin(value), NULL, 0.0, 0.0, degraded=False)

        async def enable(store: ObjectStore) -> None:
            for container in (UNLOCKED, *(history.container for history in self._new)):
                await store.update_container(ACCOUNT, container, {VERSIONING: ENABLED})
            lock = pack_bucket_lock(BucketLock())
            await store.update_container(ACCOUNT, LOCKED, {VERSIONING: ENABLED, OBJECT_LOCK: lock})

        random, proxy = self._random, self._cluster.proxies[0]
        await proxy.call(make)
        async with trio.open_nursery() as nursery:
            early = self._new[-1] if random.random() < 0.8 else None
            if early is not None:
                stall = Interruption("stall", random.choice((1, 1, 1, 2, 3)), CACHE_S + 3.0)
                nursery.start_soon(self._delete_unversioned, random, proxy, early, stall)
                await trio.sleep(grid(random.uniform(0.0, 0.02)))
            await proxy.call(enable)
            await trio.sleep(CACHE_S)
            if early is not None:
                self._histories.append(self._new.pop())
                kept = await self._get(proxy, early, early.versions[0], self._world.now_s)
                await self._write(random, proxy, early)
        if early is not None:
            if kept is not None and await self._get(proxy, early, early.versions[0], self._world.now_s) is None:
                raise Violation(f"{early}: a stalled deletion removed the null version after versioning was in force")
            try:
                await self._compare_listings(proxy, early)
            except Unsettled as error:  # nothing has failed yet, so there is nothing to wait for
                raise Violation(str(error)) from None
        self._cluster.machines[0].set_skew(int(self._cluster.shape.skew_max_s * 1e6))

    def _actions(self) -> list[tuple[int, Action]]:
        return [
            (16, self._write),
            (6, self._race),
            (25, self._first_version),
            (26, self._delete),
            (20, self._read),
            (10, self._lock),
            (4, self._update),
            (8, self._list_versions),
            (8, self._list),
        ]

    def _pick(
        self, random: Random, container: bytes = b"", history: History | None = None
    ) -> tuple[History, Version | None]:
        """A name and one of its acknowledged versions, often the last that is left."""
        history = history or random.choice([one for one in self._histories if container in (b"", one.container)])
        known = [version for version in history.versions if version.id]
        left = [version for version in known if version.deleted_s > HEALED]
        choices = random.choice((known, left, left[-1:]))
        return history, random.choice(choices) if choices else None

    def _clock_us(self) -> int:
        """The latest time that the clocks of two machines can have shown so far."""
        ahead_us = sorted(machine.ahead_us_max for machine in self._cluster.machines)[-2]
        return BASE_US + int(self._world.now_s * 1e6) + ahead_us

    def _retention(self, random: Random, mode: str = "") -> Retention:
        until_s = self._world.now_s + random.choice((5.0, 15.0, 120.0))
        return Retention(mode or random.choice(MODES), BASE_US + int(until_s * 1e6))

    # ------------------------------------------------------------------------------------------------------------ writes

    async def _race(self, random: Random, proxy: Proxy) -> None:
        history = random.choice(self._histories)
        async with trio.open_nursery() as nursery:
            for other in (proxy, *self._cluster.proxies.values()):
                nursery.start_soon(self._write, random, other, history)

    async def _first_version(self, random: Random, proxy: Proxy) -> None:
        """Write to a new bucket while its null version is deleted or changed, and look at the result."""
        if not self._new:
            return
        history = self._new.pop()
        self._histories.append(history)
        rival = random.choice((self._delete, self._delete, self._delete, self._update))
        other = random.choice(list(self._cluster.proxies.values()))

        async def soon(action: Callable[..., Awaitable[None]], through: Proxy) -> None:
            await trio.sleep(grid(random.uniform(0.0, 0.02)))
            await action(random, through, history)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(soon, rival, other)
            nursery.start_soon(soon, self._write, proxy)
        await trio.sleep(grid(0.01))
        await self._list_versions(random, proxy, history)

    async def _delete_unversioned(self, random: Random, proxy: Proxy, history: History, stall: Interruption) -> None:
        """Delete without an id while versioning is turned on: it removes the null version, or adds a marker."""
        null, marker = history.versions[0], history.begin(None)
        null.deletions += 1
        outcome = await self.ask(f"delete {history}", proxy, lambda store: store.delete_object(*_name(history)), stall)
        if not isinstance(outcome, ObjectInfo):
            return
        degraded = outcome.consistency.degraded
        if outcome.delete_marker:
            null.deletions -= 1
            history.acknowledged(marker, outcome.version, 0.0, self._world.now_s, degraded=degraded)
        else:
            null.deleted_s, marker.deleted_s = counts_from(self._world.now_s, degraded), 0.0

    async def _write(self, random: Random, proxy: Proxy, history: History | None = None) -> None:
        history = history or random.choice(self._histories)
        kind = random.choice(("put", "put", "create", "mark"))
        value = content(str(history), len(history.versions), random.choice((100, 100, 4_000, 60_000)))
        version = history.begin(None if kind == "mark" else value)
        metadata = {}
        if history.container == LOCKED and kind != "mark" and random.random() < 0.6:
            version.retention = self._retention(random)
            metadata[RETENTION] = pack_retention(version.retention)
        request = PutObjectRequest("text/plain", metadata, ABSENT if kind == "create" else NO_CONDITIONS)

        async def write(store: ObjectStore) -> ObjectInfo:
            if kind == "mark":
                return await store.delete_object(*_name(history))
            return await store.put_object(*_name(history), Body(value, True), request)

        began_s = self._world.now_s
        outcome = await self.ask(f"{kind} {history} {version.etag}", proxy, write)
        if isinstance(outcome, ObjectInfo):
            degraded = outcome.consistency.degraded
            history.acknowledged(version, outcome.version, began_s, self._world.now_s, degraded=degraded)
        elif isinstance(outcome, PreconditionFailed):
            version.deleted_s = 0.0

    async def _delete(self, random: Random, proxy: Proxy, history: History | None = None) -> None:
        history, version = self._pick(random, history=history)
        if version is None:
            return
        bypass = random.random() < 0.3
        before, began_s = replace(version), self._world.now_s
        version.deletions += 1
        outcome = await self.ask(
            f"delete {history} {version.id}{' with bypass' * bypass}",
            proxy,
            lambda store: store.delete_object(*_name(history), version=version.id, bypass=bypass),
        )
        locked = (before.held and not version.released) or before.is_retained(self._clock_us(), bypass=bypass)
        if isinstance(outcome, ObjectInfo):
            if locked and version.deletions == 1:
                raise Violation(f"{history}: {version.id} was locked, and is deleted")
            version.deleted_s = min(version.deleted_s, counts_from(self._world.now_s, outcome.consistency.degraded))
        elif isinstance(outcome, NoSuchObject):
            version.deletions -= 1
            history.missing(version, began_s)
        elif locked:
            version.deletions -= 1
            self._world.counts["a lock keeps a version"] += 1

    async def _lock(self, random: Random, proxy: Proxy) -> None:
        """Set a legal hold, take it off, or ask for a retention, which may be shorter than the present one."""
        history, version = self._pick(random, LOCKED)
        if version is None:
            return
        before = replace(version)
        new = self._retention(random, version.retention.mode if version.retention else "")
        hold = random.choice((ON, "OFF", "", ""))
        version.released |= hold == "OFF"

        def change(info: ObjectInfo, device_us: int) -> Metadata:
            if hold:
                return {**info.metadata, LEGAL_HOLD: hold}
            check_retention(info.metadata, new, device_us, bypass=False)
            return {**info.metadata, RETENTION: pack_retention(new)}

        what = f"lock {history} {version.id} {hold or pack_retention(new)}"
        outcome = await self.ask(what, proxy, lambda store: store.change_held(_name(history), version.id, change))
        if not isinstance(outcome, ObjectInfo):
            return
        if hold:
            version.held |= hold == ON
        elif before.is_retained(max(self._clock_us(), new.until_us), bypass=False):
            raise Violation(f"{history}: the retention of {version.id} was shortened")
        elif not version.is_retained(new.until_us, bypass=False):
            version.retention = new

    async def _update(self, random: Random, proxy: Proxy, history: History | None = None) -> None:
        """New metadata, which must change neither the order of versions nor their locks."""
        history, version = self._pick(random, history=history)
        id_ = version.id if version else None
        await self.ask(
            f"update {history} {id_}",
            proxy,
            lambda store: store.update_object(*_name(history), {"meta:u": "1"}, None, id_),
        )

    # ------------------------------------------------------------------------------------------------------------- reads

    async def _read(self, random: Random, proxy: Proxy) -> None:
        history, version = self._pick(random)
        await self._get(proxy, history, random.choice((version, None)), self._world.now_s)

    async def _get(self, proxy: Proxy, history: History, version: Version | None, began_s: float) -> ObjectInfo | None:
        """Read a version, or the newest, and check the answer."""
        id_ = version.id if version else None
        outcome = await self.ask(f"get {history} {id_}", proxy, partial(_get, history, id_))
        if isinstance(outcome, NoSuchObject):
            if version is None:
                history.newest(None, began_s)
            else:
                history.missing(version, began_s)
            return None
        if isinstance(outcome, Exception):
            if began_s == HEALED:
                raise Violation(f"{history}: {outcome!r} after all has healed")
            return None
        if outcome.consistency.degraded and began_s < HEALED:
            began_s = 0.0
        history.seen(id_ or outcome.version or NULL, outcome.etag, began_s)
        if version is None:
            history.newest(outcome.version, began_s)
        return outcome

    async def _list_versions(self, random: Random, proxy: Proxy, history: History | None = None) -> None:
        history, began_s = history or random.choice(self._histories), self._world.now_s
        lines: list[ListedVersion] = []
        limit, marker = random.choice((3, 1000)), (b"", "")
        while True:
            page = await self.ask(f"versions {history}", proxy, partial(_page, history, marker, limit))
            if isinstance(page, Exception) or page.container.consistency.degraded:
                return
            lines += [item for item in page.items if isinstance(item, ListedVersion)]
            if not page.truncated:
                break
            marker = page.next_marker
        history.listed([(line.version, line.row.etag) for line in lines], began_s)

    async def _list(self, random: Random, proxy: Proxy) -> None:
        container, began_s = random.choice(self._histories).container, self._world.now_s
        etags = await self.ask(f"list {container.decode()}", proxy, partial(_etags, container))
        for history in self._histories:
            if isinstance(etags, dict) and history.container == container:
                history.current(etags.get(history.name, ""), began_s)

    async def check_healed(self) -> None:
        """Every acknowledged version is there, and both listings say what reads say. Raises Violation, Unsettled."""
        for number, history in enumerate(list(self._histories)):
            self._histories.insert(0, self._histories.pop(number))  # if it is unsettled, the next look begins with it
            proxy = self._cluster.proxies[number % len(self._cluster.proxies)]
            await self._compare_listings(proxy, history)

    async def _compare_listings(self, proxy: Proxy, history: History) -> None:
        """While nobody writes and all devices answer. Raises Violation, Unsettled."""
        newest = await self._get(proxy, history, None, HEALED)
        etags = await proxy.call(partial(_etags, history.container))
        if etags is None or etags.get(history.name, "") != (newest.etag if newest else ""):
            raise Unsettled(f"{history}: the bucket's listing does not show the newest version")
        page = await proxy.call(partial(_page, history, (b"", ""), 1000))
        lines = [item for item in page.items if isinstance(item, ListedVersion)]
        if [line.version for line in lines if line.latest] != ([newest.version] if newest else []):
            raise Unsettled(f"{history}: the newest version is not listed as the latest")
        listed = {line.version for line in lines}
        versions = {id_: Version(None, id_) for id_ in listed} | {v.id: v for v in history.versions if v.id}
        there = {id_ for id_ in sorted(versions) if await self._get(proxy, history, versions[id_], HEALED)}
        if listed != there:
            raise Unsettled(f"{history}: either listed or there, not both: {sorted(listed ^ there)}")
        history.listed([(line.version, line.row.etag) for line in lines], HEALED)


def _name(history: History) -> ObjectName:
    return ObjectName(ACCOUNT, history.container, history.name)


async def _get(history: History, id_: str | None, store: ObjectStore) -> ObjectInfo:
    try:
        opened = await store.open_object(*_name(history), version=id_)
    except DeleteMarker as marker:
        return marker.info
    if Version(await read_all(opened)).etag != opened.info.etag:
        raise Violation(f"{history}: the bytes of {opened.info.version} are not those of its ETag")
    return opened.info


async def _page(history: History, marker: tuple[bytes, str], limit: int, store: ObjectStore) -> VersionListing:
    query = ListQuery(history.name, marker=marker[0], limit=limit)
    return await list_versions(store.containers, ACCOUNT, history.container, query, marker[1])


async def _etags(container: bytes, store: ObjectStore) -> dict[bytes, str] | None:
    """What the bucket's own listing shows; None if it is degraded."""
    listing = await store.list_objects(ACCOUNT, container, ListQuery())
    if listing.container.consistency.degraded:
        return None
    return {item.name: item.etag for item in listing.items if isinstance(item, ListedObject)}
