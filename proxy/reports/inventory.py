"""Writes inventory reports: a bucket's listing as compressed CSV files (a `replicator.daemons.queue_worker.Queues`).

Idea: the listing is read page by page into files of bounded size. `manifest.checksum` is written last and marks a report as
complete. A report that was interrupted starts again under the same file names, so it leaves nothing behind.

Source: "Locating your inventory list" in the Amazon S3 User Guide.

Invariants: memory does not grow with the bucket; no cell is a formula to a spreadsheet.
"""

from __future__ import annotations

import zlib
from base64 import b64encode
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final, TypeAlias
from urllib.parse import quote_plus

import orjson

from proxy.s3.buckets.inventory import BUCKET_ARN, FIELDS, INVENTORY, SCHEDULE, SETTLE_US, encryption_of, folder_of
from proxy.s3.buckets.shapes import Document
from proxy.s3.dates import iso_date
from proxy.s3.grants import GROUPS, LOG_DELIVERY
from proxy.s3.request.headers import tags_of
from proxy.store.bucket_settings.grants import (
    ACL,
    EVERYBODY,
    FULL_CONTROL,
    OBJECT_OWNER,
    USERS,
    WITHOUT_OWNER,
    Grant,
    unpack_grants,
)
from proxy.store.bucket_settings.lifecycle import DAY_US, Candidate, ending
from proxy.store.bucket_settings.object_lock import LEGAL_HOLD, retention_of
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.envelope import Mode
from proxy.store.listings.row_table import RowTable
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import (
    AccountDeleted,
    DeleteMarker,
    ListedObject,
    ListQuery,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    PutObjectRequest,
    StoreError,
)
from proxy.store.names import split_object_key
from proxy.store.policies.policy import STANDARD
from proxy.store.replica_marks import REPLICA
from proxy.store.sites.ledger import replication_status
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.store.version_names import NULL
from proxy.store.writes.object_commits import md5_of
from storage_node.timestamp import microseconds

PAGE: Final = 1000
FILE_ROWS_MAX: Final = 100_000
_OF_VERSIONS: Final = ("VersionId", "IsLatest", "IsDeleteMarker")
_OF_METADATA: Final = frozenset(
    field for field in FIELDS if field.startswith(("Encryption", "Object", "BucketKey", "Lifecycle"))
)
"""Columns that cost a read of each object."""
_STATUS: Final = "ReplicationStatus"
"""Costs that read for delete markers too, and one of each target's ledger."""
_ENCRYPTED: Final = {Mode.S3: "SSE-S3", Mode.KMS: "SSE-KMS", Mode.CUSTOMER: "SSE-C"}
_GROUPS: Final = {EVERYBODY: f"{GROUPS}AllUsers", USERS: f"{GROUPS}AuthenticatedUsers", LOG_DELIVERY: LOG_DELIVERY}
_YEAR_10000_US: Final = 253_402_300_800_000_000
"""Rules may name more days than a date can show."""
_GZIP: Final = 31

Take: TypeAlias = Callable[[float], Awaitable[None]]


class Inventories:
    """The reports that are due."""

    def __init__(self, store: ObjectStore, day_us: int = DAY_US) -> None:
        self._store = store
        self._day_us = day_us
        self._schedule = RowTable(store.containers, SCHEDULE)

    async def waiting(self) -> Mapping[str, tuple[int, int]] | None:
        """See Queues."""
        try:
            rows = await self._schedule.all() if self._schedule.is_led_here() else []
        except StoreError:
            return None
        return {row.name.decode(): (1, int(row.payload)) for row in rows if int(row.payload) <= self._store.now_us()}

    async def work(self, name: str, take: Take) -> str:
        """See Queues."""
        account, bucket, id_ = split_object_key(name.encode())
        try:
            row, now_us = await self._schedule.get(name.encode()), self._store.now_us()
            if row is None or int(row.payload) > now_us:
                return ""
            configuration = await self._configuration(account, bucket, id_.decode())
            if configuration.get("IsEnabled") == "true":
                await _Report(self._store, account, bucket, configuration, self._day_us).write(int(row.payload), take)
                days = 7 if configuration["Schedule"]["Frequency"] == "Weekly" else 1
                await self._schedule.update(row, b"%d" % ((now_us // self._day_us + days) * self._day_us))
            elif now_us > microseconds(row.timestamp) + SETTLE_US:
                await self._schedule.remove(row)
            else:
                await self._schedule.update(row, b"%d" % (now_us + SETTLE_US))
        except NoSuchContainer:
            return "the destination bucket does not exist; create it, or delete the inventory configuration"
        except StoreError as error:
            return str(error)
        return ""

    async def _configuration(self, account: str, bucket: bytes, id_: str) -> Document:
        try:
            await self._store.ensure_account(account)
            metadata = (await self._store.containers.confirmed_container(account, bucket)).metadata
        except (NoSuchContainer, AccountDeleted):
            return {}
        configuration: Document = orjson.loads(metadata.get(INVENTORY + id_, "{}"))
        return configuration


class _Report:
    """One report of one bucket."""

    def __init__(self, store: ObjectStore, account: str, bucket: bytes, configuration: Document, day_us: int) -> None:
        self._store = store
        self._day_us = day_us
        self._encryption = encryption_of(configuration)
        self._settings = ContainerSettings(account, bucket)
        self._source = account, bucket
        destination = configuration["Destination"]["S3BucketDestination"]
        self._destination: str = destination["Bucket"].removeprefix(BUCKET_ARN)
        self._folder = folder_of(bucket, configuration)
        self._query = ListQuery(prefix=configuration.get("Filter", {}).get("Prefix", "").encode(), limit=PAGE)
        self._all_versions = configuration["IncludedObjectVersions"] == "All"
        wanted = configuration.get("OptionalFields", {}).get("Field", ())
        self._columns = ["Bucket", "Key", *(_OF_VERSIONS if self._all_versions else ())]
        self._columns += [field for field in FIELDS if field in wanted]

    async def write(self, due_us: int, take: Take) -> None:
        """Write the files, then their manifest. Raises StoreError."""
        await self._store.head_container(self._source[0], self._destination.encode())
        self._settings = await self._store.settings(*self._source)
        begun_us = self._store.now_us()
        files: list[Document] = []
        async with aclosing(self._files(take)) as contents:
            async for content in contents:
                key = await self._put(f"data/{due_us:x}-{len(files)}.csv.gz", content, "application/gzip")
                files.append({"key": key, "size": len(content), "MD5checksum": md5_of(content).hex()})
        described = {
            "sourceBucket": self._source[1].decode(),
            "destinationBucket": BUCKET_ARN + self._destination,
            "version": "2016-11-30",
            "creationTimestamp": str(begun_us // 1000),
            "fileFormat": "CSV",
            "fileSchema": ", ".join(self._columns),
            "files": files,
        }
        manifest = orjson.dumps(described, option=orjson.OPT_INDENT_2)
        begun = datetime.fromtimestamp(begun_us / 1e6, UTC)
        links = "".join(f"s3://{self._destination}/{file['key']}\n" for file in files)
        await self._put(f"hive/dt={begun:%Y-%m-%d-%H-%M}/symlink.txt", links.encode(), "text/plain")
        await self._put(f"{begun:%Y-%m-%dT%H-%MZ}/manifest.json", manifest, "application/json")
        await self._put(f"{begun:%Y-%m-%dT%H-%MZ}/manifest.checksum", md5_of(manifest).hex().encode(), "text/plain")

    async def _put(self, name: str, content: bytes, content_type: str) -> str:
        key = self._folder + name
        place = self._source[0], self._destination.encode(), key.encode()
        await self._store.put_object(
            *place, BytesBody(content), PutObjectRequest(content_type, encryption=self._encryption)
        )
        return key

    async def _files(self, take: Take) -> AsyncGenerator[bytes]:
        marker: tuple[bytes, str] | None = (b"", "")
        while marker is not None:
            compressor, pieces, count = zlib.compressobj(wbits=_GZIP), [], 0
            while marker is not None and count < FILE_ROWS_MAX:
                items, marker = await self._page(*marker)
                await take(len(items))
                pieces.append(compressor.compress("".join([await self._line(item) for item in items]).encode()))
                count += len(items)
            if count:
                yield b"".join([*pieces, compressor.flush()])

    async def _page(self, name: bytes, version: str) -> tuple[list[ListedVersion], tuple[bytes, str] | None]:
        query = replace(self._query, marker=name)
        if self._all_versions:
            versions = await list_versions(self._store.containers, *self._source, query, version)
            items = [item for item in versions.items if isinstance(item, ListedVersion)]
            return items, versions.next_marker if versions.truncated else None
        page = await self._store.list_objects(*self._source, query)
        items = [ListedVersion(row.name, "", True, False, row) for row in page.items if isinstance(row, ListedObject)]
        return items, (page.next_marker, "") if page.truncated else None

    async def _line(self, item: ListedVersion) -> str:
        info, wants_status = None, _STATUS in self._columns
        if wants_status or not (item.delete_marker or _OF_METADATA.isdisjoint(self._columns)):
            try:
                info = await self._store.head_object(
                    *self._source, item.name, raw_manifest=True, version=item.version or None
                )
            except NoSuchObject as missing:
                if not (item.delete_marker and isinstance(missing, DeleteMarker)):
                    return ""
                info = missing.info
        cells = cells_of(self._source[1], item, info)
        if info is not None and not item.delete_marker:
            cells |= _access_cells(self._settings, info)
            candidate = Candidate(item.name, info.size_bytes, info.modified_us, tags_of(info.metadata))
            end = ending(self._settings.lifecycle, candidate, self._day_us) if item.latest else None
            if end is not None and end.at_us < _YEAR_10000_US:
                cells["LifecycleExpirationDate"] = iso_date(end.at_us)
        if wants_status and info is not None:
            cells[_STATUS] = await self._replication_status(item.name, info)
        return ",".join(f'"{cells.get(column, "")}"' for column in self._columns) + "\n"

    async def _replication_status(self, key: bytes, info: ObjectInfo) -> str:
        if REPLICA in info.metadata:
            return "REPLICA"
        return await replication_status(self._store.containers, self._settings.links, key, info)


def cells_of(bucket: bytes, item: ListedVersion, info: ObjectInfo | None) -> dict[str, object]:
    """What a report can say of a version. No value contains a quote."""
    row = item.row
    cells: dict[str, object] = {
        "Bucket": _encoded(bucket),
        "Key": _encoded(item.name),
        "VersionId": "" if item.version == NULL else item.version,
        "IsLatest": str(item.latest).lower(),
        "IsDeleteMarker": str(item.delete_marker).lower(),
        "LastModifiedDate": iso_date(microseconds(row.timestamp)),
    }
    if item.delete_marker:
        return cells
    metadata, envelope = (info.metadata, info.envelope) if info else ({}, None)
    if (retention := retention_of(metadata)) is not None:
        cells |= {"ObjectLockMode": retention.mode, "ObjectLockRetainUntilDate": iso_date(retention.until_us)}
    return cells | {
        "Size": row.size_bytes,
        "ETag": row.etag,
        "StorageClass": row.storage_class or STANDARD,
        "IsMultipartUploaded": str("-" in row.etag).lower(),
        "EncryptionStatus": _ENCRYPTED[envelope.encryption.mode] if envelope else "NOT-SSE",
        "BucketKeyStatus": "ENABLED" if envelope and envelope.encryption.bucket_key else "DISABLED",
        "ObjectLockLegalHoldStatus": metadata.get(LEGAL_HOLD, ""),
        "ChecksumAlgorithm": row.checksum_algorithm,
    }


def _access_cells(settings: ContainerSettings, info: ObjectInfo) -> dict[str, str]:
    """The owner, and the object's own ACL as "Working with the Object ACL field" in the User Guide describes it."""
    named = info.metadata.get(OBJECT_OWNER) or settings.creator
    owner = named.partition(" ")[0] or settings.account.removeprefix("AUTH_")
    stored = unpack_grants(info.metadata.get(ACL, ""))
    grants = stored if WITHOUT_OWNER in stored else (*stored, Grant(owner, FULL_CONTROL))
    shown = [_grant(grant) for grant in grants if grant != WITHOUT_OWNER]
    acl = orjson.dumps({"version": "2022-11-10", "status": "AVAILABLE", "grants": shown})
    return {"ObjectOwner": _encoded(owner.encode()), "ObjectAccessControlList": b64encode(acl).decode()}


def _grant(grant: Grant) -> dict[str, str]:
    if grant.grantee in _GROUPS:
        return {"uri": _GROUPS[grant.grantee], "permission": grant.permission, "type": "Group"}
    return {"canonicalId": grant.grantee, "permission": grant.permission, "type": "CanonicalUser"}


def _encoded(name: bytes) -> str:
    """URL-encoded as at AWS. A leading minus or space is encoded too: a spreadsheet would read a formula."""
    text = quote_plus(name, safe="/")
    return {"-": "%2D", "+": "%20"}.get(text[0], text[0]) + text[1:]
