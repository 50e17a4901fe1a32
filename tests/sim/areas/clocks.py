"""One machine's clock is minutes to years ahead or behind, for a while or for good.

Clients store objects that expire, objects under a lifecycle rule, unfinished uploads and deletions. What must hold:

- Nothing is deleted before its true time, and no tombstone is reclaimed before its true age. What is due goes in the end.
- A new name is stamped within STAMP_ERROR_S of the true time, whatever its proxy has seen of other names.
- A later write of a name has a later timestamp.
- Replicas agree in the end, also on what is stamped in the future (run.py checks that).

In some runs the proxy of that machine stamps by its own clock, as one of an earlier release does. It then writes shared
names only. So does one that has not yet seen a majority agree, because it can't know that its clock is the wrong one.
"""

from __future__ import annotations

from base64 import b64encode
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from hashlib import md5
from random import Random
from unittest.mock import patch

import trio

from proxy.store.model import ObjectInfo, PutObjectRequest
from proxy.store.names import ObjectName
from proxy.store.replicas.cluster import Cluster
from proxy.store.streams import BytesBody
from replicator.copying.objects import Manner
from storage_node.cluster_time import TOLERANCE_US, LocalTime, MajorityClock, MajorityTime
from storage_node.timestamp import PULL_US_MAX, Clock, microseconds
from storage_node.wire.operations import Found, GetObject, ObjectEntry
from tests.proxy.s3.client import Answer
from tests.sim.area import MILD, SPLITS, Area, Canary, small
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.shape import Shape
from tests.sim.web_clients import WebClients, must, succeeded
from tests.sim.world import BASE_US, Unsettled, Violation, grid

DAY_S = 86_400
ERRORS_S = (120, 600, 600, 3 * 3_600, 9 * DAY_S, 400 * DAY_S, 3_650 * DAY_S)
STAMP_ERROR_S = (TOLERANCE_US + PULL_US_MAX) / 1e6
DATE_ERROR_S = TOLERANCE_US / 1e6 + 1
"""Of a time of expiry, which is in whole seconds."""
BUCKETS = ("one", "two", "three")
RULE_DAYS = (1, 10)
RULES = "".join(
    f"<Rule><ID>{days}</ID><Filter><Prefix>{days}-days/</Prefix></Filter><Status>Enabled</Status>"
    f"<Expiration><Days>{days}</Days></Expiration></Rule>"
    for days in RULE_DAYS
)
RULE = f"<LifecycleConfiguration>{RULES}</LifecycleConfiguration>".encode()
AWAITED_S = 55.0
"""A run waits for the deletions that are due by then."""
DELETERS = ("expirer", "lifecycle", "aborter", "reclaimer")


@dataclass(frozen=True)
class Kept:
    """An object or a tombstone that stays until a true time."""

    key: bytes
    until_s: float
    remover: str
    """The daemon that removes it then."""


class Workload(WebClients):
    """The clients, and the clock that goes wrong."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=2, pause_s=1.0)
        self._not_upgraded = self._world.choice("not upgraded", random.random() < 0.35)
        first = random.choice([cluster.ring.primaries(partition)[0].id for partition in range(cluster.ring.part_count)])
        has_proxy = self._world.choice("at a proxy", self._not_upgraded or random.random() < 0.2)
        self._wrong = cluster.machines[0 if has_proxy else first]
        """Mostly a machine with the first replica of a partition: its daemons do the deleting there."""
        self._informed: list[Proxy] = []
        self._kept: list[Kept] = []
        self._uploads: list[tuple[str, str]] = []
        self._shared: dict[bytes, int] = {}
        """The latest acknowledged timestamp of each shared name."""
        self._name_count = 0

    async def prepare(self) -> None:
        await super().prepare()
        for bucket in BUCKETS:
            must(await self.s3(self.first_proxy, "PUT", f"/{bucket}"))
            must(await self.s3(self.first_proxy, "PUT", f"/{bucket}", RULE, _checksum(RULE), query="lifecycle"))
        self._world.nursery.start_soon(self._watch)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._set_clock, self._world.stream("clock"))
            await super().run()
            nursery.cancel_scope.cancel()

    async def _set_clock(self, random: Random) -> None:
        """The last setting stays while the cluster heals."""
        while True:
            await trio.sleep(grid(random.uniform(0.5, 6)))
            sign = 1 if self._not_upgraded else random.choice((1, 1, 1, -1))
            error_s = 0 if self._wrong.skew_us and random.random() < 0.3 else sign * random.choice(ERRORS_S)
            error_s = self._world.choice("error_s", error_s)
            self._wrong.set_skew(error_s * 1_000_000)
            self._world.note(f"     {self._wrong}'s clock is {error_s} s ahead")
            self._world.counts["fault: a clock is far off"] += 1
            await trio.sleep(random.choice((1, 15, 25, 1_000)))

    def _actions(self) -> list[tuple[int, Action]]:
        dated = (self._put_new, self._put_expiring, self._put_ruled, self._begin_upload, self._put_and_delete)
        return [(3, self._put_shared), *((1, self._if_informed(action)) for action in dated)]

    def _if_informed(self, action: Action) -> Action:
        async def act(random: Random, proxy: Proxy) -> None:
            if proxy not in self._informed and proxy.cluster.time.agreed_us() is not None:
                self._informed.append(proxy)
            right = proxy.process.machine is not self._wrong or (proxy in self._informed and not self._not_upgraded)
            await (action if right else self._put_shared)(random, proxy)

        return act

    def _new_name(self, random: Random, folder: str) -> ObjectName:
        self._name_count += 1
        return ObjectName(ACCOUNT, random.choice(BUCKETS).encode(), f"{folder}/{self._name_count}".encode())

    async def _put(self, proxy: Proxy, target: ObjectName) -> ObjectInfo | None:
        """What was written, if a majority of its own devices has it."""
        outcome = await self.ask(
            f"put {_path(target)}",
            proxy,
            lambda store: store.put_object(*target, BytesBody(b"data"), PutObjectRequest()),
        )
        return outcome if isinstance(outcome, ObjectInfo) and not outcome.consistency.degraded else None

    async def _put_shared(self, random: Random, proxy: Proxy) -> None:
        clock = proxy.cluster.clock
        if self._not_upgraded and proxy.process.machine is self._wrong and isinstance(clock, MajorityClock):
            proxy.cluster.clock = Clock(clock.writer + 50, self._wrong.wall_us)
        target = ObjectName(ACCOUNT, BUCKETS[0].encode(), b"shared/%d" % random.randrange(2))
        before = self._shared.get(target.key, 0)
        if info := await self._put(proxy, target):
            if info.timestamp <= before:
                raise Violation(f"{_path(target)}: a later write is stamped {info.timestamp}, before {before}")
            self._shared[target.key] = max(info.timestamp, self._shared.get(target.key, 0))

    async def _put_new(self, random: Random, proxy: Proxy, folder: str = "new") -> ObjectName | None:
        target, began_s = self._new_name(random, folder), self._world.now_s
        info = await self._put(proxy, target)
        if info is None:
            return None
        stamped_s = (microseconds(info.timestamp) - BASE_US) / 1e6
        if not began_s - STAMP_ERROR_S <= stamped_s <= self._world.now_s + STAMP_ERROR_S:
            raise Violation(f"{_path(target)}: a new name is stamped {stamped_s - began_s:.1f} s from the true time")
        return target

    async def _put_ruled(self, random: Random, proxy: Proxy) -> None:
        days = random.choice(RULE_DAYS)
        until_s = self._world.now_s + days * self._cluster.shape.day_s - DATE_ERROR_S
        if target := await self._put_new(random, proxy, f"{days}-days"):
            self._kept.append(Kept(target.key, until_s, "lifecycle"))

    async def _put_expiring(self, random: Random, proxy: Proxy) -> None:
        target, after_s = (
            self._new_name(random, "expiring"),
            random.choice((15, 100, random.choice(ERRORS_S) - 60, abs(self._wrong.skew_us) // 1_000_000 or 60)),
        )
        until_s = self._world.now_s + after_s - DATE_ERROR_S
        if succeeded(await self.swift(proxy, "PUT", _path(target), b"data", {"x-delete-after": str(after_s)})):
            self._kept.append(Kept(target.key, until_s, "expirer"))

    async def _put_and_delete(self, random: Random, proxy: Proxy) -> None:
        if target := await self._put_new(random, proxy, "deleted"):
            until_s = self._world.now_s + self._cluster.shape.reclaim_age_s - DATE_ERROR_S
            outcome = await self.ask(f"delete {_path(target)}", proxy, lambda store: store.delete_object(*target))
            if isinstance(outcome, ObjectInfo):
                self._kept.append(Kept(target.key, until_s, "reclaimer"))

    async def _begin_upload(self, random: Random, proxy: Proxy) -> None:
        """Hardly any run lasts long enough for an upload to grow old."""
        path = _path(self._new_name(random, "upload"))
        answer = await self.s3(proxy, "POST", path, query="uploads")
        if isinstance(answer, Answer) and succeeded(answer):
            self._uploads.append((path, answer.texts("UploadId")[0]))

    def _entries(self, key: bytes) -> list[ObjectEntry]:
        """What the devices that run hold of an object."""
        question = GetObject(self._cluster.ring.hash_key(key), key, False)
        devices = [machine.readable_device for machine in self._cluster.machines]
        answers = [device.read(question) for device in devices if device is not None]
        return [answer.entry for answer in answers if isinstance(answer, Found) and answer.entry is not None]

    async def _watch(self) -> None:
        """Look at the devices themselves: a read would hide what has expired."""
        while True:
            await trio.sleep(3.0)
            for kept in self._kept:
                early_s = kept.until_s - self._world.now_s
                if early_s > 0 and self._is_removed(kept):
                    self._world.fail(Violation(f"the {kept.remover} has removed {kept.key!r} {early_s:.0f} s early"))
                    return

    def _is_removed(self, kept: Kept) -> bool:
        entries = self._entries(kept.key)
        if kept.remover == "reclaimer":
            return not entries and all(machine.readable_device is not None for machine in self._cluster.machines)
        return any(entry.deleted for entry in entries)

    async def check_healed(self) -> None:
        for path, upload_id in self._uploads if self._world.now_s < self._cluster.shape.upload_age_s else ():
            answer = await self.s3(self._right_proxy(), "GET", path, query=f"uploadId={upload_id}")
            if isinstance(answer, Answer) and answer.status == 404:
                raise Violation(f"the fresh upload of {path} was aborted")
        for kept in self._kept:
            due = kept.remover in self._cluster.shape.daemons and kept.until_s < AWAITED_S
            if due and any(not entry.deleted for entry in self._entries(kept.key)):
                raise Unsettled(f"the {kept.remover} has not removed {kept.key!r}")

    def _right_proxy(self) -> Proxy:
        return next(proxy for proxy in self._cluster.proxies.values() if proxy.process.machine is not self._wrong)


def _path(target: ObjectName) -> str:
    return f"/{target.container.decode()}/{target.name.decode()}"


def _checksum(body: bytes) -> dict[str, str]:
    return {"content-md5": b64encode(md5(body).digest()).decode()}


def _shape(shape: Shape, random: Random) -> Shape:
    daemons = tuple(sorted(random.sample(DELETERS, 2)))
    return replace(small(shape, random), daemons=daemons, day_s=10.0, upload_age_s=500.0, round_s=10.0)


def _own_clock_deletes() -> AbstractContextManager[object]:
    return patch.object(MajorityTime, "reached_us", LocalTime.reached_us)


def _own_clock_stamps() -> AbstractContextManager[object]:
    return patch.object(MajorityTime, "now_us", LocalTime.now_us)


def _all_names_follow() -> AbstractContextManager[object]:
    return patch.object(Cluster, "observe", lambda cluster, key, timestamp: cluster.clock.observe(timestamp))


def _the_future_is_young() -> AbstractContextManager[object]:
    return patch.object(Manner, "is_young", lambda manner, timestamp: timestamp >= manner.before)


def _deletes_by_its_own_clock(daemon: str, seed: int) -> Canary:
    name = f"the {daemon} trusts its own clock"
    focus = {"daemons": (daemon,), "error_s": 400 * DAY_S, "not upgraded": False, "machines": 3, "reclaimer_s": 10.0}
    return Canary(name, (seed,), replaced=_own_clock_deletes, kinds=MILD, focus=focus)


AREA = Area(
    Workload,
    busy_s=30.0,
    kinds=tuple(kind for kind in SPLITS if kind != "a clock jumps"),
    fault_intervals_s=(4.0, 12.0),
    shape=_shape,
    canaries=(
        _deletes_by_its_own_clock("expirer", 2),
        _deletes_by_its_own_clock("lifecycle", 4),
        _deletes_by_its_own_clock("aborter", 4),
        _deletes_by_its_own_clock("reclaimer", 1),
        Canary(
            "stamp by the machine's own clock",
            (4,),
            replaced=_own_clock_stamps,
            kinds=MILD,
            focus={"not upgraded": False, "at a proxy": True},
        ),
        Canary(
            "one name pulls all others into the future",
            (1,),
            replaced=_all_names_follow,
            kinds=MILD,
            focus={"not upgraded": True},
        ),
        Canary(
            "repair waits for timestamps in the future",
            (29,),
            replaced=_the_future_is_young,
            heal_s=90.0,
            kinds=MILD,
            focus={"not upgraded": True, "error_s": DAY_S, "daemons": ()},
        ),
    ),
)
