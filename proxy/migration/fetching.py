"""Copies an object from its source into the store, once however many clients ask.

The copy is a task of its own, so it goes on when the client leaves. A multipart object is copied in the same parts, as an
ordinary upload: its ETag verifies them, and what a crash leaves is aborted like any forgotten upload.

Invariants:
- A copy is an import (proxy.store.imported): it replaces nothing and gives way to a deletion.
- Bytes that differ from an ETag that is an MD5 are not stored.
"""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Final

import structlog
import trio

from proxy.migration.client import SourceResponse
from proxy.migration.source_objects import SourceObject
from proxy.s3.errors import S3Error
from proxy.s3.objects.upload_store import Fence, Upload, UploadStore
from proxy.s3.request.storage_class import imported_storage
from proxy.s3.settings import PART_NUMBER_MAX, S3Settings
from proxy.store.envelope import Mode
from proxy.store.model import (
    OBJECT_SIZE_BYTES_MAX,
    BadDigest,
    BodySource,
    Conditions,
    Manifest,
    PreconditionFailed,
    PutObjectRequest,
    Segment,
    SourceUnavailable,
    StoreError,
    Superseded,
)
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.store.upload_names import etag_of_parts, parts_container
from storage_node.timestamp import microseconds

log = structlog.get_logger("migration")

SMALL_BYTES_MAX: Final = 8 * 1024**2
"""Up to this size a reader waits for the copy."""
COPIES_MAX: Final = 64
LARGE_COPIES_MAX: Final = 4
"""At a time, in one proxy. What finds no place is left to a later read or to the import."""
WAIT_S: Final = 20.0
"""How long a request waits for a copy: well below the timeouts of clients."""
_ETAG: Final = re.compile(r"([0-9a-f]{32})(?:-([1-9][0-9]{0,4}))?")


@dataclass
class _Copy:
    large: bool
    ended: trio.Event = field(default_factory=trio.Event)
    stored: bool | None = None
    """False: somebody else wrote or deleted first. None: it runs, or has failed."""


class Fetcher:
    """The copies of one proxy."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._uploads = UploadStore(store, S3Settings(), store.now_us, os.urandom)
        self._running: dict[tuple[ObjectName, str], _Copy] = {}

    def start(self, found: SourceObject) -> None:
        """Begin a copy, unless it runs already or too many do."""
        name, large = (found.target, found.info.version), found.info.size_bytes > SMALL_BYTES_MAX
        crowded = large and sum(copy.large for copy in self._running.values()) >= LARGE_COPIES_MAX
        if name not in self._running and len(self._running) < COPIES_MAX and not crowded:
            self._running[name] = _Copy(large)
            self._store.cluster.start_soon(self._run, found, self._running[name])

    async def fetch(self, found: SourceObject) -> bool:
        """Copy and wait; False if somebody else wrote or deleted first. Raises SourceUnavailable."""
        self.start(found)
        if copy := self._running.get((found.target, found.info.version)):
            with trio.move_on_after(WAIT_S):
                await copy.ended.wait()
        if copy is None or copy.stored is None:
            raise SourceUnavailable("this object has not been copied from the old server yet; retry")
        return copy.stored

    async def _run(self, found: SourceObject, copy: _Copy) -> None:
        try:
            await self._copy(found)
            copy.stored = True
        except PreconditionFailed as error:
            copy.stored = None if error.racing else False
        except Superseded:
            copy.stored = False
        except (StoreError, S3Error) as error:
            log.warning(
                "an object was not copied from the old server", key=found.target.key.decode(), reason=str(error)
            )
        except Exception:  # this task runs beside all connections to the devices, which must not end with it
            log.exception("an object was not copied from the old server")
        finally:
            del self._running[found.target, found.info.version]
            copy.ended.set()

    async def _copy(self, found: SourceObject) -> None:
        info = found.info
        if info.version and microseconds(info.timestamp) > self._store.now_us():
            raise SourceUnavailable("the version's time is in the future")  # it would cover a client's next write
        conditions = (
            Conditions(imported=info.timestamp) if info.version else Conditions(if_none_match=("*",), imported=0)
        )
        storage = None
        if found.storage_class:
            bucket = await self._store.settings(found.target.account, found.target.container)
            storage = await imported_storage(self._store, bucket, found.storage_class)
        request = PutObjectRequest(info.content_type, info.metadata, conditions, storage=storage)
        if found.client.source.keep_encryption:
            request = replace(request, encryption=found.encryption)
        etag = _ETAG.fullmatch(info.etag)
        if info.delete_marker:
            await self._store.delete_object(*found.target, conditions)
        elif etag and etag[2] and int(etag[2]) <= PART_NUMBER_MAX:
            await self._copy_parts(found, request, int(etag[2]))
        elif info.size_bytes > OBJECT_SIZE_BYTES_MAX:
            raise SourceUnavailable("only the import copies an object this large that has no parts")
        else:
            if etag and not etag[2] and (found.encryption is None or found.encryption.mode is Mode.S3):
                request = replace(request, expected_md5=bytes.fromhex(etag[1]))
            async with aclosing(await found.get()) as body:
                await self._store.put_object(*found.target, body, request)

    async def _copy_parts(self, found: SourceObject, request: PutObjectRequest, count: int) -> None:
        target, info, store = found.target, found.info, self._store
        default = store.containers.last_settings(target).encryption
        key = await store.keys.for_write(target.account, request.encryption, default)
        request = replace(request, encryption=None if key is None else key.envelope.encryption)
        upload_id = await self._uploads.create(*target, info.content_type, {}, storage=request.storage)
        upload = await self._uploads.find(*target, upload_id)
        if upload is None:
            raise SourceUnavailable("a client has aborted the upload")
        fence: Fence | None = None
        try:
            await self._uploads.ensure_parts(upload)
            reader = _PartReader(found, count)
            parts = [await self._copy_part(reader, upload, number, request) for number in range(1, count + 1)]
            verified = found.encryption is not None or etag_of_parts([part.etag for part in parts]) == info.etag
            if not verified or sum(part.size_bytes for part in parts) != info.size_bytes:
                raise BadDigest("the parts do not add up to the object's ETag and size")
            fence = Fence(self._uploads, await self._uploads.claim(upload), info.etag)
            request = replace(request, confirm=fence.confirm, storage=upload.marker.storage)
            await store.put_manifest(*target, Manifest(tuple(parts), owned=True), info.etag, info.size_bytes, request)
        except (StoreError, S3Error):
            with suppress(StoreError, S3Error):
                await (self._uploads.abort(upload) if fence is None else self._uploads.finish(fence.claimed))
            raise
        with suppress(StoreError):
            await self._uploads.end(fence.claimed)

    async def _copy_part(self, reader: _PartReader, upload: Upload, number: int, whole: PutObjectRequest) -> Segment:
        name = ObjectName(upload.account, parts_container(upload.bucket), self._uploads.new_part_name(upload, number))
        async with reader.open(number) as body:
            request = PutObjectRequest(encryption=whole.encryption, storage=upload.part_storage)
            part = await self._store.put_object(*name, body, request)
        if not await self._uploads.settle_part(upload, name.name):
            raise SourceUnavailable("a client has aborted the upload")
        return Segment(*name, part.size_bytes, part.etag)


class _PartReader:
    """Reads an object's parts in order: by number, and by range once the source refuses a number (see parts)."""

    def __init__(self, found: SourceObject, count: int) -> None:
        self._found = found
        self._count = count
        self._spans: list[tuple[int, int]] = []
        self._offset = 0

    @asynccontextmanager
    async def open(self, number: int) -> AsyncIterator[BodySource]:
        """The next part. Raises SourceUnavailable, NoSuchObject."""
        body = await self._get(number)
        if body is None:
            yield BytesBody(b"")
            return
        async with aclosing(body):
            if number > 1 and body.length == self._found.info.size_bytes:
                raise SourceUnavailable("the old server ignores part numbers")
            self._offset += body.length or 0
            yield body

    async def _get(self, number: int) -> SourceResponse | None:
        """Request a part from the old server. Returns None for an empty part, which no range can name."""
        if not self._spans:
            with suppress(SourceUnavailable):
                return await self._found.get(part=number)
            self._spans = await self._found.spans(self._count)
        start, stop = self._spans[number - 1]
        if start != self._offset:
            raise SourceUnavailable("the old server does not list the object's parts; only the import copies it")
        return await self._found.get(span=(start, stop)) if stop > start else None
