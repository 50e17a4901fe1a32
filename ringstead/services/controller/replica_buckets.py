"""Reads a bucket with replicated backups, in this store or at a remote (`scheduler.backups.replica.ReplicaBucket`).

A remote's answer has a limited size, and the manifest of a large disk exceeds it. So objects are read in ranges. Degraded
answers of this store count: everything that is read is checked, and nothing is deleted because it is missing.

Invariant: a remote gets only GET and HEAD requests.
"""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Final

from proxy.migration.client import DOCUMENT_BYTES_MAX
from proxy.s3.request.replicas import PROBE, REPLICA_HEADER
from proxy.sites.client import RemoteClient
from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.service import Sites
from proxy.sites.upload import retried
from proxy.store.backup_container import CONTAINER
from proxy.store.backup_encryption import BackupEncryption
from proxy.store.bucket_names import BucketNames
from proxy.store.data_format import has_format_3
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import CustomerKeyRequired, ListQuery, NoSuchContainer, NoSuchObject, StoreError, Unavailable
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.reads.object_reads import OpenObject
from proxy.store.store import ObjectStore
from proxy.store.streams import read_all
from ringstead.services.controller.replica_keys import sealed_copies
from scheduler.backups.replica import ReplicaBucket
from scheduler.drivers.hypervisor import Refused, TryAgain
from scheduler.errors import RequestError

RANGE_BYTES: Final = DOCUMENT_BYTES_MAX // 2
_PLACE: Final = re.compile(r"(?:([\w-]{1,64})/)?(\w[\w.-]{0,254})", re.ASCII)


@asynccontextmanager
async def open_bucket(sites: Sites, place: str) -> AsyncIterator[ReplicaBucket]:
    """Open the bucket at `BUCKET` or `REMOTE/BUCKET` for reading. Raises RequestError, TryAgain, Refused."""
    if (match := _PLACE.fullmatch(place)) is None:
        raise RequestError(f"{place[:80]!r} names no bucket; write BUCKET for one of this cluster, or REMOTE/BUCKET")
    store, (remote, name) = sites.store, match.groups()
    with _explained(place):
        if remote:
            async with aclosing(sites.client((await sites.registry.read()).remote(remote), name)) as client:
                yield RemoteBucket(client, place, BackupEncryption(store))
        elif (account := await BucketNames(store, store.now_us).owner(name.encode())) is None:
            raise RequestError(f"this cluster has no bucket {name}; for one at a remote, write REMOTE/BUCKET")
        else:
            yield LocalBucket(store, account, name.encode())


@asynccontextmanager
async def open_for_recovery(sites: Sites, place: str) -> AsyncIterator[ReplicaBucket]:
    """Open a bucket as `open_bucket` does, but refuse one that this cluster's deletions follow to.

    Replication takes equal objects there for its copies. Deleting a recovered backup would then delete blocks that the
    bucket's other backups need.
    """
    with _explained(place), suppress(NoSuchContainer):
        for link in (await sites.store.settings(RESERVED_ACCOUNT, CONTAINER)).links:
            if link.target == place and any(rule.deletions for rule in link.rules):
                raise RequestError(
                    f"deletions follow to {place}; first run `ringstead backup replicate --to {place} --deletions none`"
                )
    if not has_format_3(sites.store.cluster):
        raise Refused("backups can be recovered once all nodes are upgraded; run `ringstead upgrade finish`")
    async with open_bucket(sites, place) as bucket:
        yield bucket


class LocalBucket:
    """A bucket of this cluster, as a `ReplicaBucket`."""

    def __init__(self, store: ObjectStore, account: str, container: bytes) -> None:
        self._store = store
        self._place = account, container
        self._title = container.decode()

    async def names(self, prefix: str) -> set[str]:
        with _explained(self._title):
            return {one.name.decode() async for one in self._listed(prefix)}

    async def versions(self, name: str, bytes_max: int) -> AsyncGenerator[bytes]:
        with _explained(self._title):
            for opened in await self._open(name, bytes_max):
                yield await read_all(await opened.begin(0, opened.info.size_bytes))

    async def arrivals(self, name: str, bytes_max: int) -> AsyncGenerator[bytes]:
        with _explained(self._title):
            for opened in sorted(await self._open(name, bytes_max), key=lambda one: one.info.timestamp):
                yield await read_all(await opened.begin(0, opened.info.size_bytes))

    async def expects_signed(self) -> bool:
        return bool(await sealed_copies(self))

    async def signers(self) -> set[str]:
        with _explained(self._title):
            return await BackupEncryption(self._store).signers(self._title)

    async def _open(self, name: str, bytes_max: int) -> list[OpenObject]:
        """Open each version of an object that is readable and not larger than `bytes_max`."""
        found = []
        for version in [one.version async for one in self._listed(name) if one.name == name.encode()]:
            with suppress(NoSuchObject, CustomerKeyRequired):
                found.append(await self._store.open_object(*self._place, name.encode(), version=version))
        return [opened for opened in found if opened.info.size_bytes <= bytes_max]

    async def _listed(self, prefix: str) -> AsyncGenerator[ListedVersion]:
        """Yield all versions of the objects with this prefix, without delete markers."""
        marker, version = b"", ""
        while True:
            query = ListQuery(prefix.encode(), marker=marker)
            page = await list_versions(self._store.containers, *self._place, query, version)
            for item in page.items:
                if isinstance(item, ListedVersion) and not item.delete_marker:
                    yield item
            if not page.truncated:
                return
            marker, version = page.next_marker


class RemoteBucket:
    """A bucket of a remote. Messages call it `title`. `encryption` is this cluster's."""

    def __init__(self, client: RemoteClient, title: str, encryption: BackupEncryption | None = None) -> None:
        self._client = client
        self._title = title
        self._encryption = encryption

    async def names(self, prefix: str) -> set[str]:
        with _explained(self._title):
            return {key for key, _ in await retried(partial(self._listed, prefix))}

    async def versions(self, name: str, bytes_max: int) -> AsyncGenerator[bytes]:
        """See `ReplicaBucket`. Versions are listed only if the current one is of no use."""
        with _explained(self._title):
            if data := await retried(partial(self._read, name, {}, bytes_max)):
                yield data
            for key, version_id in await retried(partial(self._listed, name)):
                read = partial(self._read, name, {"versionId": version_id}, bytes_max)
                if key == name and (data := await retried(read)):
                    yield data

    async def arrivals(self, name: str, bytes_max: int) -> AsyncGenerator[bytes]:
        with _explained(self._title):
            ids = [one for key, one in reversed(await retried(partial(self._listed, name))) if key == name]
            if len(ids) > 1:
                arrivals = {one: await retried(partial(self._arrival, name, one)) for one in ids}
                ids.sort(key=lambda one: arrivals[one])
            for version_id in ids:
                if data := await retried(partial(self._read, name, {"versionId": version_id}, bytes_max)):
                    yield data

    async def expects_signed(self) -> bool:
        with _explained(self._title):
            if self._encryption is not None and await self._encryption.has_sent_to(self._title):
                return True
        return bool(await sealed_copies(self))

    async def signers(self) -> set[str]:
        with _explained(self._title):
            return set() if self._encryption is None else await self._encryption.signers(self._title)

    async def _arrival(self, name: str, version_id: str) -> list[str]:
        """Return a key that sorts a version by when it arrived at the remote.

        Ringstead lists replicas by their sender's dates. Other servers list by arrival, and answer nothing here.
        """
        header, query = REPLICA_HEADER.decode(), {"versionId": version_id}
        reply = await self._client.request("HEAD", name.encode(), query, {header: PROBE}, accept=(400, 404))
        return reply.headers.get(header, "").split()[2:3]

    async def _listed(self, prefix: str) -> list[tuple[str, str]]:
        """Return the key and version id of all versions with this prefix, without delete markers."""
        rows = self._client.rows(prefix.encode(), versions=True)
        return [(row.key, row.version_id) async for row in rows if not row.delete_marker]

    async def _read(self, name: str, query: dict[str, str], bytes_max: int) -> bytes:
        """Read an object in ranges, and return its content; empty if it is missing or too large."""
        data, unchanged = bytearray(), dict[str, str]()
        while True:
            headers = {"range": f"bytes={len(data)}-{len(data) + RANGE_BYTES - 1}", **unchanged}
            reply = await self._client.request("GET", name.encode(), query, headers, accept=(404, 416))
            if reply.status != 206:
                return reply.body if reply.status == 200 else b""
            size = reply.headers.get("content-range", "").rpartition("/")[2]
            if not (reply.body and size.isdecimal() and int(size[:20]) <= bytes_max):
                return b""
            data += reply.body
            if len(data) >= int(size[:20]):
                return bytes(data)
            unchanged = {"if-match": reply.headers.get("etag", "*")}


@contextmanager
def _explained(title: str) -> Iterator[None]:
    """Turn errors of the store or a remote into the scheduler's: TryAgain if they may pass, else Refused or RequestError."""
    try:
        yield
    except (RemoteError, StoreError) as error:
        passing = error.transient if isinstance(error, RemoteError) else isinstance(error, Unavailable)
        raise (TryAgain if passing else Refused)(f"{title}: {str(error) or type(error).__name__}") from error
    except SiteError as error:
        raise RequestError(str(error)) from error
