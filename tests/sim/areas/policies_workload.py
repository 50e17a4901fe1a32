"""What clients do to objects under storage policies, and what they check.

A run has a plain bucket and one with versions, each under a policy that the seed draws. Every name of the first and every
version of the second is a register of model.py. A transition is no write to that model: whoever reads must not notice it.

Writers of bodies, daemons included, are struck between lock, fragments and record. In some runs the replicas of the records
are split (splits.py), so that a record reaches one replica only.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from hashlib import md5
from random import Random
from typing import Any, TypeVar
from unittest.mock import patch

import trio

from proxy.conversion.progress import BucketConversions
from proxy.s3.objects.stray_parts import sweep_page
from proxy.store.bodies.fragments import Fragment
from proxy.store.bodies.upload import FragmentUpload
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.envelope import Encryption, Mode
from proxy.store.listings.version_listing import list_versions
from proxy.store.model import (
    NO_CONDITIONS,
    Conditions,
    ListQuery,
    NoSuchObject,
    ObjectInfo,
    PreconditionFailed,
    PutObjectRequest,
)
from proxy.store.names import ObjectName
from proxy.store.policies.policy import STORAGE_POLICY, Storage, StoragePolicy, pack_policy
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, stored_name
from ring.layouts import Layout
from storage_node.timestamp import TIMESTAMP_MAX
from storage_node.wire.operations import PutObject
from tests.sim.areas.cuts import cut_pairs
from tests.sim.areas.policies_devices import Devices
from tests.sim.bodies import Body, content, seen
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.interruptions import Interruption
from tests.sim.model import SOME, Name, Seen, Write
from tests.sim.shape import Shape
from tests.sim.splits import Side, Split
from tests.sim.web_clients import WebClients, must, succeeded
from tests.sim.workload import ABSENT
from tests.sim.world import Killed, Process, Unsettled, Violation
from tests.support.moved_groups import bodies_in_moved_groups

T = TypeVar("T")
PLAIN, VERSIONED = b"plain", b"versioned"
CONTENT_TYPE = "text/plain"
SIZES_BYTES = ((100, 8_000), *((8_000, 50_000),) * 10, (66_000, 100_000))
"""Small objects, bodies of a few stripes, and bodies of more than one chunk of encryption."""
STRIKES = ("stall", "stall", "stall", "zone", "zone", "cut", "die")
STALLS_S = (2.0, 10.0, 18.0)
"""The last one outlasts a lock."""
INSPECT_S = 1.0


@dataclass(eq=False)
class Slot:
    """A name of the plain bucket, or one version."""

    target: ObjectName
    register: Name
    version: str | None = None

    @property
    def stored(self) -> ObjectName:
        """The name of its record."""
        stored = stored_name(self.target, self.version or NULL)
        assert stored is not None
        return stored


def policies_for(shape: Shape) -> list[StoragePolicy | None]:
    """The built-in policy, and those that survive the loss of a zone under every ring of the run."""
    usable_count = 5 if shape.moves else shape.machines
    layouts = [Layout(1, 1), Layout(1, 2), Layout(2, 1), Layout(2, 2), Layout(3, 2), Layout(4, 2)]
    fitting = [layout for layout in layouts if layout.width <= usable_count]
    return [None, *(StoragePolicy(f"k{one.data_count}m{one.parity_count}", one) for one in fitting)]


class PolicyWorkload(WebClients):
    """The clients of the area `policies`."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        choice = cluster.world.choice
        super().__init__(cluster, clients=choice("clients", random.choice((3, 4))), pause_s=0.6)
        policies = policies_for(cluster.shape)
        self._policies = [*policies, policies[-1]]
        self._buckets = {bucket: random.choice(self._policies) for bucket in (PLAIN, VERSIONED)}
        self._names = [_slot(PLAIN, b"n%d" % number) for number in range(random.choice((2, 5)))]
        self._copy_slot, self._parted_slot = _slot(PLAIN, b"copy"), _slot(PLAIN, b"parted")
        self._versions: list[Slot] = []
        self._values: dict[str, bytes] = {}
        """By ETag."""
        self._strike_chance = choice("share of strikes", random.choice((0.05, 0.15, 0.3)))
        self._strikes = choice("strikes", STRIKES)
        self._striking = cluster.world.stream("strikes")
        splits = choice("split", not cluster.shape.moves and random.random() < 0.35)
        self._split = Split(cluster, random, _is_split) if splits else None
        self._bucket_conversions = choice("conversions of buckets", random.choice((0, 0, 2)))
        self._devices = Devices(cluster)
        self._emptied = False

    async def prepare(self) -> None:
        """Start to watch the devices, and make the buckets."""
        self._cluster.patches.enter_context(self._devices.watching())
        self._cluster.patches.enter_context(self._struck_commits())
        if self._cluster.shape.moves and self._cluster.shape.balances:
            self._cluster.patches.enter_context(bodies_in_moved_groups(self._cluster.ring))
        await super().prepare()
        store = self.first_proxy.store
        await store.policies.create(self._policies[-1])  # converters sweep only in a cluster that has one
        for bucket, policy in self._buckets.items():
            items = {STORAGE_POLICY: pack_policy(policy), **({VERSIONING: ENABLED} if bucket == VERSIONED else {})}
            await store.create_container(ACCOUNT, bucket, items)

    async def run(self) -> None:
        """Run the clients, and inspect the devices meanwhile."""
        self._world.nursery.start_soon(self._inspect)
        with self._split.lasting() if self._split else nullcontext():
            await super().run()

    async def _inspect(self) -> None:
        while True:
            await trio.sleep(INSPECT_S * (4 if self.stopping else 1))
            try:
                self._devices.check_nothing_is_lost()
            except Killed:  # this read was the disk call at which the device's process was set to die
                continue
            except Violation as error:
                self._world.fail(error)
                return

    def _actions(self) -> list[tuple[int, Action]]:
        return [
            (18, self._put),
            (7, self._put_version),
            (3, self._put_parts),
            (4, self._copy),
            (22, self._get),
            (10, self._update),
            (16, self._convert),
            (self._bucket_conversions, self._convert_bucket),
            (6, self._delete),
        ]

    def _slots(self) -> list[Slot]:
        return [*self._names, self._copy_slot, self._parted_slot, *self._versions]

    def _pick(self, random: Random) -> Slot:
        """Mostly a slot that something was written to."""
        slots = [*self._names, self._copy_slot, self._parted_slot, *self._versions[-3:]]
        filled = [slot for slot in slots if slot.register.writes and slot.register.writes[-1].value is not None]
        return random.choice(filled if filled and random.random() < 0.9 else slots)

    # --------------------------------------------------------------------------------------------------------- faults

    def _struck_commits(self) -> AbstractContextManager[object]:
        """Strike writers just before and just after they commit their fragments."""
        commit = FragmentUpload.commit

        async def struck(upload: FragmentUpload, key: bytes, *arguments: Any) -> list[Fragment]:
            process = upload._cluster._hub._process
            await self._strike(process, key)
            fragments = await commit(upload, key, *arguments)
            await self._strike(process, key)
            return fragments

        return patch.object(FragmentUpload, "commit", struck)

    async def _strike(self, process: Process, key: bytes) -> None:
        random, shape = self._striking, self._cluster.shape
        if not process.alive or not self._cluster.faulty or random.random() >= self._strike_chance / 2:
            return
        kind = random.choice(self._strikes)
        if kind == "zone":
            own = process.machine.number
            zone = range((own + random.randrange(1, shape.zones)) % shape.zones, shape.machines, shape.zones)
            cut_pairs(self._cluster, key, [(own, other) for other in zone], 6.0)
        else:
            await self._cluster.interrupt(process, Interruption(kind, 0, random.choice(STALLS_S)))

    def _side(self, random: Random, proxy: Proxy) -> Proxy:
        """The proxy for a write: in a run with a split, often one that reaches only some replicas of a record."""
        side: Side = random.choice(("both", "both", "majority", "minority"))
        return self._split.on(side, proxy) if self._split else proxy

    async def _ask(
        self, what: str, random: Random, proxy: Proxy, function: Callable[[ObjectStore], Awaitable[T]]
    ) -> T | Exception:
        """A request that may be interrupted at any of its steps."""
        return await self.ask(what, proxy, function, self.draw_interruption(random, 0.05, 15, STALLS_S))

    # --------------------------------------------------------------------------------------------------------- writes

    def _value(self, random: Random) -> bytes:
        value = content("value", len(self._values), random.randint(*random.choice(SIZES_BYTES)))
        self._values[_md5(value).hex()] = value
        return value

    def _request(self, random: Random, write: Write, conditions: Conditions = NO_CONDITIONS) -> PutObjectRequest:
        return PutObjectRequest(
            CONTENT_TYPE,
            {"meta:n": str(write.number)},
            conditions,
            encryption=Encryption(Mode.S3) if random.random() < 0.2 else None,
            storage=Storage(random.choice(self._policies)) if random.random() < 0.3 else None,
        )

    async def _put(self, random: Random, proxy: Proxy, slot: Slot | None = None) -> ObjectInfo | Exception:
        conditions = NO_CONDITIONS
        if slot is None:
            slot = random.choice(self._names)
            conditions = random.choice((*(NO_CONDITIONS,) * 6, ABSENT, Conditions(if_match=("*",))))
        proxy, target, value = self._side(random, proxy), slot.target, self._value(random)
        write = slot.register.begin(value, self._world.now_s)
        body, request = Body(value, random.random() < 0.7), self._request(random, write, conditions)
        what = f"put {slot.register.key} #{write.number} of {len(value)}"
        outcome = await self._ask(what, random, proxy, lambda store: store.put_object(*target, body, request))
        self._end_write(slot, write, proxy, outcome)
        return outcome

    def _end_write(self, slot: Slot, write: Write, proxy: Proxy, outcome: ObjectInfo | Exception) -> None:
        if isinstance(outcome, ObjectInfo):
            slot.version = outcome.version or None
            degraded, stamp = outcome.consistency.degraded, outcome.timestamp
            slot.register.acknowledged(write, self._world.now_s, stamp, stamp, degraded)
            self._world.counts[f"stored as: {outcome.storage.body and outcome.storage.body.layout}"] += 1
            if not degraded:
                self._devices.check_acknowledged(slot.stored.key, stamp)
        elif isinstance(outcome, PreconditionFailed | NoSuchObject):
            slot.register.refused(write)
        else:
            slot.register.unknown(write, proxy.newest_stamp)

    async def _put_version(self, random: Random, proxy: Proxy) -> None:
        slot = _slot(VERSIONED, b"v%d" % random.randrange(2))
        if isinstance(await self._put(random, proxy, slot), ObjectInfo):
            slot.register.key += f"@{slot.version}"
            self._versions.append(slot)

    async def _put_parts(self, random: Random, proxy: Proxy) -> None:
        """A multipart upload through S3."""
        register, path = self._parted_slot.register, f"/{self._parted_slot.register.key}"
        parts = [self._value(random) for _ in range(random.choice((1, 2, 2)))]
        digests = b"".join(map(_md5, parts))
        value = self._values[f"{_md5(digests).hex()}-{len(parts)}"] = b"".join(parts)
        headers = {"content-type": CONTENT_TYPE, "x-amz-meta-parts": str(len(parts))}
        if random.random() < 0.2:
            headers["x-amz-server-side-encryption"] = "AES256"
        begun = await self.s3(proxy, "POST", path, b"", headers, query="uploads", what="begin")
        if not succeeded(begun):
            return
        query, rows = f"uploadId={begun.text('UploadId')}", ""
        for number, part in enumerate(parts, 1):
            if not succeeded(
                await self.s3(proxy, "PUT", path, part, query=f"partNumber={number}&{query}", what="part")
            ):
                return
            rows += f"<Part><PartNumber>{number}</PartNumber><ETag>{_md5(part).hex()}</ETag></Part>"
        write = register.begin(value, self._world.now_s)
        document = f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>".encode()
        answer = await self.s3(proxy, "POST", path, document, query=query, what="complete")
        if succeeded(answer):
            degraded = "x-ringstead-consistency" in answer.headers
            register.acknowledged(write, self._world.now_s, 1, proxy.newest_stamp, degraded)
        else:
            register.unknown(write, TIMESTAMP_MAX)

    async def _copy(self, random: Random, proxy: Proxy) -> None:
        source, slot, began_s = random.choice(self._names), self._copy_slot, self._world.now_s
        write = slot.register.begin(SOME, began_s)
        write.source, request = source.register, self._request(random, write)
        outcome = await self._ask(
            f"copy {source.register.key} #{write.number}",
            random,
            proxy,
            lambda store: store.copy_object(source.target, NO_CONDITIONS, slot.target, request),
        )
        if isinstance(outcome, ObjectInfo):
            write.value = source.register.with_etag(outcome.etag)
            source.register.copied(write.value, began_s, degraded=outcome.consistency.degraded)
        elif isinstance(outcome, NoSuchObject):
            write.source = None
        self._end_write(slot, write, proxy, outcome)

    async def _update(self, random: Random, proxy: Proxy) -> None:
        slot, proxy, began_s = self._pick(random), self._side(random, proxy), self._world.now_s
        update = slot.register.begin_update()
        metadata = {"meta:u": str(update.number)}
        outcome = await self._ask(
            f"update {slot.register.key} with {update.number}",
            random,
            proxy,
            lambda store: store.update_object(*slot.target, metadata, None, slot.version),
        )
        self._check(slot, outcome, began_s)
        if isinstance(outcome, ObjectInfo):
            update.data, update.stamp = outcome.timestamp, outcome.meta_timestamp
            update.done_s, update.degraded = self._world.now_s, outcome.consistency.degraded

    async def _convert(self, random: Random, proxy: Proxy, slot: Slot | None = None) -> None:
        slot, policy = slot or self._pick(random), random.choice(self._policies)
        what = f"convert {slot.register.key} to {policy and policy.layout}"
        stored, storage = slot.stored, Storage(policy, random.choice(("", "", "STANDARD_IA")))
        await self._ask(what, random, self._side(random, proxy), lambda store: store.convert_version(stored, storage))

    async def _convert_bucket(self, random: Random, proxy: Proxy) -> None:
        bucket, policy = random.choice((PLAIN, VERSIONED)), random.choice(self._policies)
        what = f"convert-bucket {bucket.decode()} to {policy and policy.layout}"
        await self._ask(what, random, proxy, lambda store: BucketConversions(store).start(ACCOUNT, bucket, policy))

    async def _delete(self, random: Random, proxy: Proxy) -> None:
        slot, proxy, began_s = self._pick(random), self._side(random, proxy), self._world.now_s
        target, version, register = slot.target, slot.version, slot.register
        write = register.begin(None, began_s)
        outcome = await self._ask(
            f"delete {register.key} #{write.number}",
            random,
            proxy,
            lambda store: store.delete_object(*target, version=version),
        )
        if isinstance(outcome, ObjectInfo):
            low, degraded = outcome.timestamp + 1, outcome.consistency.degraded
            register.acknowledged(write, self._world.now_s, low, proxy.newest_stamp, degraded)
        elif isinstance(outcome, NoSuchObject):
            register.refused(write)
            self._check(slot, outcome, began_s)
        else:
            register.unknown(write, proxy.newest_stamp)

    # ---------------------------------------------------------------------------------------------------------- reads

    async def _get(self, random: Random, proxy: Proxy) -> None:
        """Read all of an object or a range. Some readers pause after their first piece, while it is converted."""
        slot, began_s = self._pick(random), self._world.now_s
        span = sorted((random.random(), random.random())) if random.random() < 0.5 else [0.0, 1.0]
        pause_s = random.choice((3.0, 12.0)) if random.random() < 0.15 else 0.0
        async with trio.open_nursery() as nursery:
            if pause_s:
                nursery.start_soon(self._convert, Random(random.random()), proxy, slot)
            outcome = await self.ask(f"get {slot.register.key}", proxy, partial(self._read, slot, *span, pause_s))
            self._check(slot, outcome, began_s)

    async def _read(self, slot: Slot, first: float, last: float, pause_s: float, store: ObjectStore) -> ObjectInfo:
        """Compare each piece between these shares of the length, also those of a read that breaks off later."""
        opened = await store.open_object(*slot.target, version=slot.version)
        value = self._value_of(slot, opened.info)
        position, stop = int(first * len(value)), int(last * len(value))
        stream = await opened.begin(position, stop)
        try:
            while piece := bytes(await stream.read()):
                if position + len(piece) > stop or not value.startswith(piece, position):
                    raise Violation(f"{slot.register.key}: wrong bytes at {position} of {opened.info}")
                position += len(piece)
                await trio.sleep(pause_s)
                pause_s = 0.0
        finally:
            await stream.aclose()
        if position != stop:
            raise Violation(f"{slot.register.key}: the bytes end at {position}, not at {stop}, of {opened.info}")
        return opened.info

    def _value_of(self, slot: Slot, info: ObjectInfo) -> bytes:
        """The bytes with this ETag. Raises Violation unless the rest of the description is as it was written."""
        value = self._values.get(info.etag)
        described = any(name.startswith("meta:") for name in info.metadata) and info.content_type == CONTENT_TYPE
        if value is None or len(value) != info.size_bytes or not described or info.version != (slot.version or ""):
            raise Violation(f"{slot.register.key}: nobody wrote {info}")
        return value

    def _check(self, slot: Slot, outcome: object, began_s: float, *, settled: bool = False) -> None:
        """Tell the model what an answer says of a slot. It checks the version, its metadata and its date."""
        register, now_s = slot.register, self._world.now_s
        if isinstance(outcome, NoSuchObject):
            register.read(Seen(None, outcome.deleted_timestamp), began_s, now_s, settled=settled)
        elif isinstance(outcome, ObjectInfo):
            found = seen(outcome, self._value_of(slot, outcome))
            register.read(found, began_s, now_s, degraded=outcome.consistency.degraded, settled=settled)
            if found.update is not None and found.changed > (register.updates[found.update].stamp or TIMESTAMP_MAX):
                raise Violation(f"{register.key}: the date {found.changed} is later than update {found.update}")

    # -------------------------------------------------------------------------------------------------- the last look

    async def check_healed(self) -> None:
        """Everything is readable and at home. Then everything is deleted, and no fragment remains."""
        self._devices.check_nothing_is_lost()
        if not self._emptied:
            found = await self.ask("final conversions", self.first_proxy, lambda store: BucketConversions(store).all())
            if isinstance(found, Exception) or not all(conversion.finished for conversion in found):
                raise Unsettled(f"the conversions of buckets are not finished: {found}")
            self._devices.check_placement()
            for _, proxy in sorted(self._cluster.proxies.items()):
                for slot in self._slots():
                    read = partial(self._read, slot, 0.0, 1.0, 0.0)
                    outcome = await self.ask(f"final {slot.register.key}", proxy, read)
                    if not isinstance(outcome, ObjectInfo | NoSuchObject):
                        raise Violation(f"{slot.register.key}: {outcome!r} after all has healed")
                    self._check(slot, outcome, self._world.now_s, settled=True)
            self._emptied = True
        await self._delete_everything()
        self._devices.check_no_fragment_is_left()

    async def _delete_everything(self) -> None:
        """Also uploads, parts and versions that were never acknowledged. An auditor may list those only later."""
        proxy, path = self.first_proxy, f"/{PLAIN.decode()}"
        left = must(await self.s3(proxy, "GET", path, query="uploads", what="final"))
        for key, upload_id in zip(left.texts("Upload/Key"), left.texts("Upload/UploadId"), strict=True):
            await self.s3(proxy, "DELETE", f"{path}/{key}", query=f"uploadId={upload_id}", what="final")

        async def delete(store: ObjectStore) -> None:
            for bucket in self._buckets:
                for item in (await list_versions(store.containers, ACCOUNT, bucket, ListQuery())).items:
                    await store.delete_object(ACCOUNT, bucket, item.name, version=item.version)
            await sweep_page(store, ACCOUNT, PLAIN, b"", trio.lowlevel.checkpoint)  # no aborter runs in this area

        if isinstance(outcome := await self.ask("final deletion", proxy, delete), Exception):
            raise Unsettled(f"can't delete everything: {outcome!r}")


def _slot(bucket: bytes, name: bytes) -> Slot:
    return Slot(ObjectName(ACCOUNT, bucket, name), Name(f"{bucket.decode()}/{name.decode()}"))


def _is_split(side: Side, operation: Any) -> bool:
    """The minority's side is lost only at the record, so that its writer gets that far."""
    key = getattr(operation, "key", b"")
    is_record = key.startswith(f"/{ACCOUNT}/".encode()) and (b"plain/" in key or b"versioned/" in key)
    return is_record and (side == "majority" or isinstance(operation, PutObject))


def _md5(data: bytes) -> bytes:
    return md5(data, usedforsecurity=False).digest()
