"""Lifecycle rules with versioning off, enabled and suspended: the real daemon beside writers, changing rules and cuts.

The rules concern only small objects, so each write is either *short-lived* or *lasting*, whenever the daemon meets it.

Invariants:
- No rule deletes or hides a lasting write.
- No short-lived write or noncurrent version ends before a rule that was in force says so.
- After healing every short-lived write is gone, and so is every delete marker that covers nothing.
- In a bucket that an import has stamped, a rule deletes no object without a receipt, and nothing that lasts has one.

Besides the usual faults, the network is cut around single keys: a writer loses the key's majority, and the daemon loses the
devices that then take the writes. Such a cut takes most of a run. So in other runs only single writes miss their primaries,
and the daemons miss the keys' handoffs throughout.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from math import inf
from random import Random
from typing import Any
from unittest.mock import AsyncMock, patch

import trio

from proxy.removal.expiry import Expiry
from proxy.s3.buckets.expiration import RULES_S
from proxy.s3.request.imports import IMPORT, QUERY
from proxy.store.bucket_settings.lifecycle import end_of_age
from proxy.store.listings.late_rows import LateRows
from proxy.store.model import Conditions
from proxy.store.names import ObjectName, account_key, container_key
from proxy.store.replicas.locking import LEASE_MS
from proxy.store.replicas.newest import Version
from proxy.store.store import ObjectStore
from replicator.daemons.auditor import Auditor
from storage_node.wire.operations import PutObject
from tests.proxy.s3.client import NAMESPACE, Answer
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.areas.cuts import cut_pairs, primaries_of
from tests.sim.areas.setting_history import History
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.guests import Guest, LossyLink
from tests.sim.shape import Shape
from tests.sim.web_clients import WebClients, must, succeeded
from tests.sim.world import BASE_US, Unsettled, Violation

BUCKET = "bucket"
DAY_S = 4.0
SKEW_S = 0.5
LASTING_BYTES = 100
NONCURRENT_DAYS = 5
NEVER_DAYS = 10_000
RULES = f"""<LifecycleConfiguration><Rule><ID>small</ID><Status>Enabled</Status>
<Filter><ObjectSizeLessThan>{LASTING_BYTES}</ObjectSizeLessThan></Filter><Expiration><Days>{{}}</Days></Expiration>
<NoncurrentVersionExpiration><NoncurrentDays>{NONCURRENT_DAYS}</NoncurrentDays></NoncurrentVersionExpiration></Rule>
<Rule><ID>markers</ID><Status>Enabled</Status><Filter/>
<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration></Rule></LifecycleConfiguration>"""
VERSIONS = "<VersioningConfiguration><Status>{}</Status></VersioningConfiguration>"


@dataclass
class Write:
    """A PUT, or without a body a DELETE."""

    body: bytes | None
    began_s: float
    acknowledged: bool = False
    degraded: bool = False
    version: str = ""

    @property
    def lasting(self) -> bool:
        """No rule concerns it."""
        return self.body is not None and len(self.body) >= LASTING_BYTES


@dataclass
class Key:
    """A key's writes. They follow each other further apart than clocks differ, so their order is that of the list."""

    name: str
    writes: list[Write] = field(default_factory=list)
    free_s: float = 0.0
    """When the next write may begin."""

    def candidates(self) -> list[Write]:
        """What may be current: the last acknowledged PUT, and whatever was tried after it."""
        last = max(index for index, write in enumerate(self.writes) if write.acknowledged and write.body is not None)
        return self.writes[last:]


class Expiring(WebClients):
    """Writers and readers of one bucket with rules."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=3, pause_s=1.0)
        modes = random.choice(((), ("Enabled",), ("Enabled",), ("Suspended",), ("Enabled", "Suspended")))
        self._modes = self._world.choice("versioning", modes)
        self._keys = [Key(f"key{number}") for number in random.sample(range(100), 6)]
        self._days = History(NEVER_DAYS, RULES_S + LEASE_MS / 1000)
        self._changes_rules = self._world.choice("rules change", random.random() < 0.4)
        self._cuts = self._world.choice("cuts", random.random() < 0.5)
        self._stalls_rows = self._world.choice("stalls before rows", random.random() < 0.3)
        """Daemons stall between a deletion and its rows, instead of between a listing and its deletions."""
        self._imported = self._world.choice("imported", self._world.stream("imported").random() < 0.5)
        self._cut_until_s = 0.0
        self._walking = trio.Event()

    async def prepare(self) -> None:
        """Write short-lived objects before and between the changes of versioning, then set the rules."""
        await super().prepare()
        random, proxy = self._world.stream("prepare"), self.first_proxy
        must(await self.s3(proxy, "PUT", f"/{BUCKET}"))
        if self._imported:
            await self._query(proxy, "PUT", "stamp")
        for key in self._keys:
            must(await self._send(proxy, key, self._body(lasting=False)))
        marked = self._world.choice("lone markers", random.choice((0, 0, 2, 5)))
        for mode in self._modes:
            must(await self.s3(proxy, "PUT", f"/{BUCKET}", VERSIONS.format(mode).encode(), query="versioning"))
            for key in self._keys[:marked] if mode == "Enabled" else ():
                must(await self._send(proxy, key, None))
                must(await self.s3(proxy, "DELETE", f"/{BUCKET}/{key.name}", query="versionId=null"))
            for key in random.sample(self._keys[marked:], min(3, len(self._keys) - marked)):
                must(await self._send(proxy, key, self._body(lasting=False)))
        await trio.sleep(3 * DAY_S)  # the rules meet objects that are older than they are
        for _, other in sorted(self._cluster.proxies.items()):
            must(await self.s3(other, "HEAD", f"/{BUCKET}"))
        must(await self._set_rules(proxy, 1))
        self._world.nursery.start_soon(self._stall_daemons)

    def _actions(self) -> list[tuple[int, Action]]:
        return [
            (6, self._write),
            (8, self._read),
            (10, self._cut_around_a_key if self._cuts else self._write_on_handoffs),
            *([(2, self._change_rules)] if self._changes_rules else []),
        ]

    # ----------------------------------------------------------------------------------------------------------- actions

    def _body(self, *, lasting: bool) -> bytes:
        return (b"write %d" % self._count).ljust(LASTING_BYTES * lasting)

    async def _write(self, random: Random, proxy: Proxy) -> None:
        key = random.choice(self._keys)
        if (
            key.free_s <= self._world.now_s and not key.candidates()[0].lasting
        ):  # a lasting write stays for the last look
            body = None if random.random() < 0.1 else self._body(lasting=random.random() < 0.25)
            await self._send(proxy, key, body, self.draw_interruption(random, 0.15, 8, (3.0, 12.0)))

    async def _send(self, proxy: Proxy, key: Key, body: bytes | None, interruption: Any = None) -> Answer | Exception:
        write, key.free_s = Write(body, self._world.now_s), inf
        key.writes.append(write)
        method, what = ("DELETE", "") if body is None else ("PUT", "put-lasting" if write.lasting else "put-short")
        outcome = await self.s3(
            proxy, method, f"/{BUCKET}/{key.name}", body or b"", interruption=interruption, what=what
        )
        key.free_s = self._world.now_s + 4 * SKEW_S
        if isinstance(outcome, Answer) and succeeded(outcome):
            write.acknowledged, write.degraded = True, "x-ringstead-consistency" in outcome.headers
            write.version = outcome.headers.get("x-amz-version-id", "null")
            self._world.counts["operation: a write on handoffs"] += write.degraded
        return outcome

    async def _change_rules(self, random: Random, proxy: Proxy) -> None:
        await self._set_rules(proxy, random.choice((3, NEVER_DAYS, NEVER_DAYS)))

    async def _set_rules(self, proxy: Proxy, days: int) -> Answer | Exception:
        change = self._days.begin(days, self._world.now_s)
        outcome = await self.s3(
            proxy, "PUT", f"/{BUCKET}", RULES.format(days).encode(), query="lifecycle", what=f"rules {days}"
        )
        if succeeded(outcome):
            change.acknowledged_s = self._world.now_s
        return outcome

    async def _cut_around_a_key(self, random: Random, proxy: Proxy) -> None:
        """Cut this proxy from two of a key's devices, and the bucket's daemon from where the key's writes then go."""
        cluster, now_s = self._cluster, self._world.now_s
        if not cluster.faulty or now_s < self._cut_until_s:
            return
        listing = primaries_of(proxy, container_key(ACCOUNT, BUCKET.encode()))
        writer, daemon = proxy.process.machine.number, listing[0]
        for key in random.sample(self._keys, len(self._keys)):
            placement = proxy.cluster.place(ObjectName(ACCOUNT, BUCKET.encode(), key.name.encode()).key)
            kept, *lost = random.sample([replica.device.id for replica in placement.primaries], 3)
            hidden = [kept, *(replica.device.id for replica in islice(placement.handoffs(), 2))]
            has_listing = all(len({*cut} & {*listing}) < 2 for cut in (lost, hidden))
            has_account = not {*lost} <= {*primaries_of(proxy, account_key(ACCOUNT))}
            if (
                key.free_s < inf
                and has_listing
                and has_account
                and writer not in lost
                and daemon not in (writer, *hidden)
            ):
                break
        else:
            return
        pairs = [(writer, other) for other in lost] + [(one, other) for one in (daemon, *lost) for other in hidden]
        self._cut_until_s = now_s + 25.0
        cut_pairs(cluster, key.name.encode(), pairs, 25.0)
        free_s, key.free_s = key.free_s, inf
        with trio.move_on_after(20.0):
            await self._walking.wait()
        await trio.sleep(max(0.0, free_s - self._world.now_s))
        await self._send(proxy, key, self._body(lasting=True))

    async def _write_on_handoffs(self, random: Random, proxy: Proxy) -> None:
        """While a daemon is at work, write a key through a process that can't store on the key's primaries."""
        with trio.move_on_after(5.0) as waiting:
            await self._walking.wait()
        key = random.choice(self._keys)
        if waiting.cancelled_caught or key.free_s > self._world.now_s or key.candidates()[0].lasting:
            return
        guest = Guest(self._cluster, proxy, writer=200 + self._keys.index(key))
        guest.misses = lambda operation, device: (
            isinstance(operation, PutObject) and self._is_cut(device, operation, primary=True)
        )
        await self._send(guest, key, self._body(lasting=True))

    def _is_cut(self, device: int, operation: Any, *, primary: bool) -> bool:
        """Whether faults last, the operation is about a key, and the device is a primary of it (or else a handoff)."""
        if not self._cluster.faulty or f"{BUCKET}/key".encode() not in getattr(operation, "key", b""):
            return False
        ring = self._cluster.ring
        return primary == any(one.id == device for one in ring.primaries(ring.partition(operation.hash)))

    async def _stall_daemons(self) -> None:
        """Make the daemons wait between a listing and its deletions, and tell the clients who aim at that gap."""
        random = self._world.stream("stalls")

        async def take() -> None:
            self._walking.set()
            self._walking = trio.Event()
            await trio.sleep(random.choice((0.0, 7.0, 7.0, 7.0)) if self._cluster.faulty else 0.0)

        async def write_late(late_rows: LateRows, *arguments: Any, **keywords: Any) -> bool:
            await take()
            return await LateRows.write(late_rows, *arguments, **keywords)

        while not self.stopping:
            for keeper in self._cluster.keepers.values():
                if self._stalls_rows:
                    keeper.store.late_rows.write = partial(write_late, keeper.store.late_rows)
                else:
                    keeper.lifecycle.batch_pace.take = take
                for device, replica in keeper.cluster.replicas.items():
                    if not self._cuts and not isinstance(replica.client, LossyLink):
                        replica.client = LossyLink(replica.client, partial(self._is_cut, device, primary=False))
            await trio.sleep(5.0)

    async def _read(self, random: Random, proxy: Proxy) -> None:
        """Look for a write that a majority has acknowledged: as the current object, or by its version."""
        key = random.choice(self._keys)
        known = [write for write in key.writes if write.acknowledged and write.body is not None]
        write = random.choice(known[-2:])
        by_id = write.version not in ("", "null")
        query = f"versionId={write.version}" if by_id else ""
        outcome = await self.s3(proxy, "HEAD", f"/{BUCKET}/{key.name}", query=query)
        if write.degraded or not isinstance(outcome, Answer) or outcome.status != 404:
            return
        following = key.writes[key.writes.index(write) + 1 :]
        covered_s = min([self._due_s(write), *(later.began_s for later in following)])
        gone_s = covered_s if not by_id else inf if write.lasting else _end_s(covered_s, NONCURRENT_DAYS)
        if self._world.now_s < gone_s:
            raise Violation(f"{key.name} {query}: {write.body!r:.14} is gone, and is not due before {gone_s:.1f} s")

    def _due_s(self, write: Write) -> float:
        """The first moment at which a rule may end a current object."""
        moments = [(max(one.began_s, _end_s(write.began_s, one.value)), one) for one in self._days.changes]
        return min((at_s for at_s, one in moments if at_s <= self._days.end_s(one) and not write.lasting), default=inf)

    # --------------------------------------------------------------------------------------------------------- last look

    async def check_healed(self) -> None:
        """What lasts is there, and all else ends."""
        proxy = self.first_proxy
        if self._days.changes[-1].value != 1 or self._days.changes[-1].acknowledged_s == inf:
            must(await self._set_rules(proxy, 1))
        current = [key.name for key in self._keys if await self._check_key(proxy, key)]
        listing = must(await self.s3(proxy, "GET", f"/{BUCKET}", query="versions"))
        sizes, names = listing.texts("Version/Size"), listing.texts("Version/Key")
        if short := [name for name, size in zip(names, sizes, strict=True) if int(size) < LASTING_BYTES]:
            raise Unsettled(f"short-lived versions of {short} are still listed")
        for marker in listing.xml.findall(f"{NAMESPACE}DeleteMarker"):
            if (name := marker.findtext(f"{NAMESPACE}Key")) not in names:
                raise Unsettled(f"a delete marker of {name} covers nothing")
        listed = must(await self.s3(proxy, "GET", f"/{BUCKET}")).texts("Contents/Key")
        if listed != sorted(current):
            raise Unsettled(f"{listed} are listed, and {current} are there")
        for key in self._keys if self._imported and not self._modes else ():
            await self._check_receipts(proxy, key, key.name not in current)

    async def _query(self, proxy: Proxy, method: str, text: str) -> str:
        headers = {IMPORT.decode(): "object", QUERY.decode(): f"ask={text}"}
        return must(await self.s3(proxy, method, f"/{BUCKET}", b"", headers)).headers[QUERY.decode()][1:]

    async def _check_receipts(self, proxy: Proxy, key: Key, gone: bool) -> None:
        found = []
        for write in key.writes:
            etag = hashlib.md5(write.body or b"", usedforsecurity=False).hexdigest()
            found += [write] * bool(await self._query(proxy, "HEAD", f"receipt&key={key.name}&etag={etag}"))
        if any(write.lasting for write in found):
            raise Violation(f"{key.name}: a lasting write has a receipt")
        if gone and not any(write.body is None or write in found for write in key.candidates()):
            raise Violation(f"{key.name}: a rule has deleted it without a receipt")

    async def _check_key(self, proxy: Proxy, key: Key) -> bool:
        """Whether the key has a current object. Raises Violation, Unsettled."""
        path = f"/{BUCKET}/{key.name}"
        for write in key.writes:
            if write.lasting and write.version not in ("", "null"):
                must(await self.s3(proxy, "HEAD", path, query=f"versionId={write.version}"))
        outcome = await self.s3(proxy, "GET", path)
        candidates = key.candidates()
        if isinstance(outcome, Answer) and outcome.status == 404:
            if all(write.lasting for write in candidates):
                raise Violation(f"{key.name}: a rule has ended a lasting write")
            return False
        body = must(outcome).body
        if len(body) < LASTING_BYTES:
            raise Unsettled(f"{key.name}: a short-lived write is still there")
        # An older write that no majority had may come to light after a rule has removed all that covered it.
        if not any(
            write.body == body and (write in candidates or write.degraded or not write.acknowledged)
            for write in key.writes
        ):
            raise Violation(f"{key.name}: {body[:12]!r} is back")
        return True


def _end_s(since_s: float, days: int) -> float:
    """When an age ends at the earliest, by clocks that are `SKEW_S` wrong."""
    return (end_of_age(BASE_US + int((since_s - SKEW_S) * 1e6), days, int(DAY_S * 1e6)) - BASE_US) / 1e6 - SKEW_S


# ---------------------------------------------------------------------------------------------------------------- canaries


async def _marker_of_the_present(
    store: ObjectStore, target: ObjectName, expired: Version, confirm: Callable[[], Awaitable[None]], labels: object
) -> None:
    assert expired.entry is not None
    await store.delete_object(*target, Conditions(if_state=expired.entry[:2]))


async def _unlist_everywhere(self: Expiry, stored: ObjectName, timestamp: int) -> None:
    await self._store.versions.unlist(stored, timestamp, timestamp - 1)


@contextmanager
def _removal_rewrites_the_listing() -> Iterator[None]:
    """The removal of a marker lists what is current by the present time, and no auditor finds what that hides."""
    with (
        patch.object(Expiry, "unlist_version", _unlist_everywhere),
        patch.object(Auditor, "_mend_version", AsyncMock()),
    ):
        yield


def _shape(shape: Shape, random: Random) -> Shape:
    """Seven machines: a daemon that is cut from the three copies of a write still needs the time of a majority."""
    return replace(
        small(shape, random),
        machines=7,
        part_power=3,
        daemons=("lifecycle", "auditor"),
        day_s=DAY_S,
        skew_max_s=SKEW_S,
        round_s=20.0,
    )


_ON_HANDOFFS = {"cuts": False, "rules change": False, "machines": 5, "imported": False}

AREA = Area(
    Expiring,
    busy_s=28.0,
    fault_intervals_s=(8.0, 30.0),
    shape=_shape,
    canaries=(
        Canary(
            "a rule deletes a copy without a receipt",
            (1,),
            replaced=partial(patch, "proxy.s3.buckets.expiration.store_receipt", AsyncMock()),
            kinds=MILD,
            focus=_ON_HANDOFFS | {"versioning": (), "imported": True},
        ),
        Canary(
            "a rule's marker has the present time",
            (1,),
            replaced=partial(patch, "proxy.s3.buckets.expiration.cover_version", _marker_of_the_present),
            kinds=MILD,
            focus=_ON_HANDOFFS | {"versioning": ("Enabled",), "lone markers": 0},
        ),
        Canary(
            "removing a marker rewrites the listing",
            (1,),
            replaced=_removal_rewrites_the_listing,
            kinds=MILD,
            focus=_ON_HANDOFFS
            | {"versioning": ("Enabled", "Suspended"), "lone markers": 5, "stalls before rows": True},
            heal_s=120.0,
        ),
    ),
)
