"""Changes and deletions that fail after they have reached one replica, and the requests that follow them.

Each object gets a few requests in a row, through proxies with different clocks. Some reach only one replica with their
last step, and others miss that replica. Afterwards that replica may lose its copy. In the end:

- an acknowledged change or transition stands, whatever failed before it;
- an object that a request has found deleted stays deleted;
- the listing shows exactly the objects that exist, and a listed name without copies can be deleted.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Any
from unittest.mock import AsyncMock, patch

from proxy.store.bucket_settings.object_lock import (
    COMPLIANCE,
    GOVERNANCE,
    LEGAL_HOLD,
    OBJECT_LOCK,
    ON,
    RETENTION,
    Retention,
    check_retention,
    pack_retention,
)
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.model import (
    Conditions,
    ListQuery,
    Metadata,
    NoSuchObject,
    ObjectInfo,
    ObjectLocked,
    PutObjectRequest,
)
from proxy.store.names import ObjectName
from proxy.store.policies.policy import Storage
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, stored_name
from storage_node.wire.codec import SINCE
from storage_node.wire.operations import (
    DeleteByBallot,
    DeleteObject,
    DeleteReleased,
    ForgetObject,
    GetObject,
    UpdateHeldObject,
)
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.bodies import Body
from tests.sim.clients import Action, Clients
from tests.sim.cluster import Proxy, SimCluster
from tests.sim.last_look import Unsettled
from tests.sim.splits import Side, Split
from tests.sim.workload import ACCOUNT
from tests.sim.world import BASE_US, Violation

PLAIN, LOCKED = b"plain", b"locked"
_UNTIL_US = BASE_US + 10**13
_ITEMS = ("meta:n", LEGAL_HOLD, RETENTION)


@dataclass
class Subject:
    """One object, and what is known of it."""

    target: ObjectName
    version: str | None
    state: tuple[str | None, ...] | None
    """After the last acknowledged request; None: deleted."""
    may_change: bool = False
    """A change has failed since."""
    may_go: bool = False
    """A deletion has failed since."""
    may_always_go: bool = False
    """A deletion without a ballot has failed."""
    may_be_locked: bool = False
    """In format 3, a request for COMPLIANCE has failed."""

    def __str__(self) -> str:
        return f"{self.target.container.decode()}/{self.target.name.decode()}"

    @property
    def stored(self) -> ObjectName:
        """Under which name its devices have it."""
        return stored_name(self.target, self.version or NULL)


class Failures(Clients):
    """The clients of this area."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=3, pause_s=0.5)
        choice = cluster.world.choice
        self._split = Split(cluster, random, _is_split, ahead_s=choice("ahead_s", random.choice((-60, 0, 60))))
        self._format_3 = choice("format 3", random.random() < 0.25)
        self._requests = choice("requests", ("update", "convert", "hold", "retain", "delete", "delete"))
        self._subjects: list[Subject] = []

    async def prepare(self) -> None:
        """Make the buckets."""
        if self._format_3:
            self._cluster.patches.enter_context(_format_3())
        store = self._cluster.proxies[0].store
        await store.create_container(ACCOUNT, PLAIN, {})
        await store.create_container(ACCOUNT, LOCKED, {VERSIONING: ENABLED, OBJECT_LOCK: "Enabled"})

    async def run(self) -> None:
        """Run the clients while replication is paused."""
        with self._split.lasting():
            await super().run()

    def _actions(self) -> list[tuple[int, Action]]:
        return [(1, self._live)]

    async def _live(self, random: Random, proxy: Proxy) -> None:
        target = ObjectName(ACCOUNT, random.choice((PLAIN, LOCKED, LOCKED)), b"o%d" % self._count)
        put = await self.ask(
            "put", proxy, lambda store: store.put_object(*target, Body(b"data", True), PutObjectRequest())
        )
        if not isinstance(put, ObjectInfo) or put.consistency.degraded:
            return
        subject = Subject(target, put.version or None, _state(put))
        self._subjects.append(subject)
        for step in range(random.randint(2, 4)):
            side: Side = random.choice(("minority", "majority", "both") if step else ("minority",))
            if proxies := self._cluster.proxies:
                await self._request(random, self._split.on(side, proxies[random.choice(sorted(proxies))]), subject)
        if not self._format_3 and random.random() < 0.4:
            rank = self._split.rank
            await self.ask(f"lose {subject}", proxy, partial(_lose, subject, slice(rank, rank + 1)))

    async def _request(self, random: Random, proxy: Proxy, subject: Subject) -> None:
        kind, target, version = random.choice(self._requests), subject.target, subject.version
        retention = Retention(random.choice((COMPLIANCE, GOVERNANCE)), _UNTIL_US)
        conditions = random.choice((Conditions(), Conditions(if_match=("*",))))
        items = {"meta:n": str(self._count)}
        if version and kind == "hold":
            items[LEGAL_HOLD] = random.choice((ON, ON, "OFF"))
        elif version and kind == "retain":
            items[RETENTION] = pack_retention(retention)
        storage = Storage(None, random.choice(("STANDARD_IA", "GLACIER")))

        def changed(info: ObjectInfo, now_us: int) -> Metadata:
            if RETENTION in items:
                check_retention(info.metadata, retention, now_us, bypass=True)
            return {**info.metadata, **items}

        async def request(store: ObjectStore) -> object:
            if kind == "delete":
                return await store.delete_object(*target, conditions, version, bypass=True)
            if kind == "convert":
                return (await store.convert_version(subject.stored, storage)).changed
            return await store.change_held(target, version, changed)

        outcome = await self.ask(f"{kind} {subject} {items} {storage.storage_class}", proxy, request)
        if isinstance(outcome, NoSuchObject):
            self._found_deleted(subject)
        elif kind == "delete" and isinstance(outcome, ObjectInfo) and not outcome.consistency.degraded:
            subject.state = None
        elif kind == "delete":
            subject.may_go |= not isinstance(outcome, ObjectLocked)
            subject.may_always_go |= not (version or conditions)
        elif isinstance(outcome, Exception) or outcome is False:  # a conversion's own retry can find it done
            subject.may_change = True
            subject.may_be_locked |= self._format_3 and items.get(RETENTION, "").startswith(COMPLIANCE)
        elif subject.state is None:
            raise Violation(f"{subject} was deleted, and takes a change")
        elif isinstance(outcome, ObjectInfo):
            subject.state, subject.may_change, subject.may_go = _state(outcome), False, False
        else:  # the conversion may have finished a failed change first
            known = (...,) * len(_ITEMS) if subject.may_change else subject.state[1:]
            subject.state, subject.may_change, subject.may_go = (storage.storage_class, *known), False, False

    def _found_deleted(self, subject: Subject) -> None:
        if subject.state is not None and not (subject.may_go or subject.may_always_go):
            raise Violation(f"{subject} is gone, although no deletion has failed since its last change")
        subject.state = None

    async def check_healed(self) -> None:
        """Every object is as it was acknowledged. Then one loses all its copies, and is deleted."""
        store, there = self._cluster.proxies[0].store, []
        for subject in self._subjects:
            try:
                state = _state(await store.head_object(*subject.target, version=subject.version))
            except NoSuchObject:
                self._found_deleted(subject)
                state = None
            if state is not None:
                there.append(subject)
                if subject.state is None:
                    raise Violation(f"{subject} was deleted, and is there")
                fits = all(wanted in (found, ...) for wanted, found in zip(subject.state, state, strict=True))
                if not (fits or subject.may_change or (subject.may_be_locked and state[:-1] == subject.state[:-1])):
                    raise Violation(f"{subject} was acknowledged as {subject.state}, and is {state}")
            if await _is_listed(subject, store) != (state is not None):
                raise Unsettled(f"{subject} is either listed or there, not both")
        for subject in there[-1:]:
            await _lose(subject, slice(None), store)
            with suppress(NoSuchObject):
                await store.delete_object(*subject.target, version=subject.version)
            subject.state = None
            if await _is_listed(subject, store):
                raise Violation(f"{subject} has no copies, and is still listed after its deletion")


def _state(info: ObjectInfo) -> tuple[str | None, ...]:
    return info.storage.storage_class, *(info.metadata.get(item) for item in _ITEMS)


def _is_split(side: Side, operation: Any) -> bool:
    named = any(bucket + b"/" in getattr(operation, "key", b"") for bucket in (PLAIN, LOCKED))
    commits = (DeleteObject, DeleteReleased, DeleteByBallot, UpdateHeldObject)
    return named and (side == "majority" or isinstance(operation, commits))


async def _lose(subject: Subject, ranks: slice, store: ObjectStore) -> None:
    """These primaries lose what they hold of the object."""
    key = subject.stored.key
    placement = store.cluster.place(key)
    for replica in placement.primaries[ranks]:
        if entry := (await replica.client.call(GetObject(placement.hash, key, False))).entry:
            await replica.client.call(ForgetObject(placement.hash, key, entry.timestamp, entry.meta_timestamp))


async def _is_listed(subject: Subject, store: ObjectStore) -> bool:
    page = await store.list_objects(ACCOUNT, subject.target.container, ListQuery(subject.target.name, limit=1))
    return any(item.name == subject.target.name for item in page.items)


def _format_3() -> AbstractContextManager[object]:
    return patch.dict(SINCE, {DeleteByBallot: 99})


def _trust_one_copy() -> AbstractContextManager[object]:
    stack = ExitStack()
    for module in ("locking", "newest"):
        stack.enter_context(patch(f"proxy.store.replicas.{module}.is_decided", lambda *_: True))
    return stack


def _canary(name: str, seed: int, replaced: Any, *requests: str, format_3: bool = False) -> Canary:
    focus = {"requests": requests, "format 3": format_3, "ahead_s": 60}
    return Canary(name, (seed,), replaced=replaced, kinds=MILD, focus=focus, heal_s=400.0)


AREA = Area(
    Failures,
    busy_s=15.0,
    shape=lambda shape, random: replace(small(shape, random), daemons=("auditor", "reclaimer")),
    canaries=(
        _canary("a decision trusts a single copy", 1, _trust_one_copy, "delete"),
        _canary(
            "a failed update undoes a transition",
            2,
            partial(patch, "proxy.store.replicas.locking.ballot_keys", lambda *_: ()),
            "update",
            "convert",
        ),
        _canary(
            "a failed deletion beats a later lock",
            3,
            partial(patch, "proxy.store.replicas.locking._may_be_deleted", AsyncMock(return_value=False)),
            "delete",
            "hold",
        ),
        _canary(
            "a failed COMPLIANCE keeps replicas apart",
            2,
            partial(patch, "replicator.copying.objects.end_lock_conflict", lambda *_: None),
            "retain",
            format_3=True,
        ),
        _canary(
            "a listed name without copies stays",
            1,
            partial(patch, "proxy.store.writes.object_writes.find_lost", AsyncMock(return_value=None)),
            "update",
        ),
    ),
)
