"""Conversions of buckets as operators see them: started, paused, slowed down, and how far they are.

The bucket's own metadata say which policy it has and which conversion gave it that. A stored record has the progress, so any
node can continue. Where the two disagree, after commands that raced, the bucket is right and the record starts again.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Final

from proxy.store.bucket_settings.settings import CONVERSION, ContainerSettings
from proxy.store.model import NoSuchContainer, StoreError
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.policies.policy import STORAGE_POLICY, StoragePolicy, pack_policy, unpack_policy
from proxy.store.quotas.usage import bucket_usage
from proxy.store.records.ballots import RecordChanged
from proxy.store.records.stored import JSON
from proxy.store.store import ObjectStore

RECORDS: Final = b"\x00conversions"
SILENT_US: Final = 60_000_000
"""A conversion whose progress is older than this has no node that works on it."""


class NoSuchConversion(StoreError):
    """The bucket has no conversion, or none that is unfinished."""


@dataclass(frozen=True, slots=True)
class Progress:
    """The part of a conversion that the converter writes."""

    marker: str = ""
    version_marker: str = ""
    """The last version that this pass has looked at."""
    checked_objects: int = 0
    checked_bytes: int = 0
    failed_objects: int = 0
    """These three count the present pass. A pass with failures is followed by another."""
    converted_objects: int = 0
    converted_bytes: int = 0
    failed_passes: int = 0
    problem: str = ""
    next_pass_us: int = 0
    updated_us: int = 0
    finished_us: int = 0


@dataclass(frozen=True, slots=True)
class Conversion:
    """One bucket's conversion. Times are microseconds since 1970."""

    account: str
    bucket: str
    id: str
    """The bucket's item CONVERSION."""
    policy: StoragePolicy | None
    started_us: int
    total_objects: int
    total_bytes: int
    """What the bucket held at the start, as its quota counts it."""
    paused: bool = False
    bytes_per_s: int = 0
    """0: only the converter's own rate holds."""
    progress: Progress = field(default_factory=Progress)

    @property
    def finished(self) -> bool:
        """Whether a pass has found every version in place."""
        return bool(self.progress.finished_us)

    @property
    def share(self) -> float:
        """How much of the present pass is done, from 0 to 1."""
        if self.finished:
            return 1.0
        return min(0.99, self.progress.checked_bytes / self.total_bytes) if self.total_bytes else 0.0

    def state(self, now_us: int) -> str:
        """One of done, paused, retrying, running, and waiting (for a converter)."""
        if self.finished or self.paused:
            return "done" if self.finished else "paused"
        if self.progress.problem:
            return "retrying"
        return "running" if now_us - self.progress.updated_us < SILENT_US else "waiting"


def pack_conversion(conversion: Conversion) -> bytes:
    return json.dumps({**asdict(conversion), "policy": pack_policy(conversion.policy)}).encode()


def unpack_conversion(data: bytes) -> Conversion:
    """The reverse of `pack_conversion`."""
    told = json.loads(data)
    return Conversion(**{**told, "policy": unpack_policy(told["policy"]), "progress": Progress(**told["progress"])})


def record_name(account: str, bucket: bytes) -> ObjectName:
    """Return the name of the record of a bucket's conversion."""
    return ObjectName(RESERVED_ACCOUNT, RECORDS, account.encode() + b"/" + bucket)


class BucketConversions:
    """The conversions of one cluster. Every method raises Unavailable."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._finished: dict[str, str] = {}
        """The etags of finished conversions, by record name. They need not be read again."""

    async def start(self, account: str, bucket: bytes, policy: StoragePolicy | None) -> Conversion:
        """Give a bucket this policy, and have its objects converted. An unfinished conversion to it goes on as it is.

        Raises NoSuchContainer.
        """
        store = self._store
        running = await self.of_bucket(await store.settings(account, bucket))
        if running is not None and not running.finished and running.policy == policy:
            return running
        id_ = f"{store.cluster.clock.stamp():016x}"
        await store.update_container(account, bucket, {STORAGE_POLICY: pack_policy(policy), CONVERSION: id_})
        return await self._begin(await store.settings(account, bucket))

    async def _begin(self, bucket: ContainerSettings) -> Conversion:
        store, account, name = self._store, bucket.account, bucket.container
        usage = await bucket_usage(store.containers, account, name)
        totals = usage.object_count, usage.size_bytes
        new = Conversion(account, name.decode(), bucket.conversion, bucket.storage_policy, store.now_us(), *totals)
        await store.records.change(record_name(account, name), lambda _: pack_conversion(new), JSON)
        return new

    async def of_bucket(self, bucket: ContainerSettings) -> Conversion | None:
        """A bucket's latest conversion. Costs nothing for a bucket that never had one."""
        found = await self.stored(bucket.account, bucket.container) if bucket.conversion else None
        return found if found is not None and found.id == bucket.conversion else None

    async def is_under_way(self, bucket: ContainerSettings) -> bool:
        """Whether the bucket has a conversion that is not finished."""
        found = await self.of_bucket(bucket)
        return found is not None and not found.finished

    async def stored(self, account: str, bucket: bytes) -> Conversion | None:
        """The record of that bucket's name. It may be of an earlier bucket."""
        data = (await self._store.records.read(record_name(account, bucket))).data
        return None if data is None else unpack_conversion(data)

    async def all(self) -> list[Conversion]:
        """The latest conversion of each bucket that exists, the oldest first."""
        found = []
        for name in await self._store.records.etags(RESERVED_ACCOUNT, RECORDS):
            with suppress(NoSuchContainer):
                found.append(await self.of_bucket(await self._store.settings(*_place(name))))
        return sorted(filter(None, found), key=lambda one: one.started_us)

    async def unfinished(self, wanted: Callable[[str, bytes], bool]) -> list[Conversion]:
        """The unfinished records of the buckets that are `wanted`, the oldest first."""
        etags = await self._store.records.etags(RESERVED_ACCOUNT, RECORDS)
        self._finished = {name: etag for name, etag in self._finished.items() if etags.get(name) == etag}
        found = []
        for name in sorted(etags.keys() - self._finished.keys()):
            if wanted(*_place(name)) and (one := await self.stored(*_place(name))) is not None:
                if one.finished:
                    self._finished[name] = etags[name]
                else:
                    found.append(one)
        return sorted(found, key=lambda one: one.started_us)

    async def steer(
        self, account: str, bucket: bytes, *, paused: bool | None = None, bytes_per_s: int | None = None
    ) -> Conversion:
        """Pause, resume or slow down a conversion. Resuming also ends the wait after a failed pass.

        Raises NoSuchConversion.
        """

        def steered(now: Conversion) -> Conversion:
            now = now if bytes_per_s is None else replace(now, bytes_per_s=bytes_per_s)
            return (
                now if paused is None else replace(now, paused=paused, progress=replace(now.progress, next_pass_us=0))
            )

        return await self.change(account, bucket, steered)

    async def change(self, account: str, bucket: bytes, change: Callable[[Conversion], Conversion]) -> Conversion:
        """Store what `change` makes of the record. Raises NoSuchConversion, and what `change` raises."""

        def changed(data: bytes | None) -> bytes:
            if data is None:
                raise NoSuchConversion("the bucket has no conversion")
            return pack_conversion(change(unpack_conversion(data)))

        record = await self._store.records.change(record_name(account, bucket), changed, JSON)
        assert record.data is not None
        return unpack_conversion(record.data)

    async def reconcile(self, account: str, bucket: bytes) -> tuple[Conversion, ContainerSettings] | None:
        """Make the record agree with its bucket; both, or None if the bucket is gone or has no conversion."""
        name = record_name(account, bucket)
        record = await self._store.records.read(name)
        if record.data is None:
            return None
        try:
            settings = await self._store.settings(account, bucket)
        except NoSuchContainer:
            settings = ContainerSettings(account, bucket)
        if not settings.conversion:
            with suppress(RecordChanged):
                await self._store.records.replace(name, record.etag, None)
            return None
        found = unpack_conversion(record.data)
        return found if found.id == settings.conversion else await self._begin(settings), settings

    async def forget_deleted(self) -> None:
        """Remove the finished records of buckets that are gone."""
        for name in list(self._finished):
            await self.reconcile(*_place(name))


def _place(name: str) -> tuple[str, bytes]:
    account, _, bucket = name.partition("/")
    return account, bucket.encode()
