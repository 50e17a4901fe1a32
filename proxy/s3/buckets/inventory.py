"""The operations on a bucket's inventory configurations. `proxy.reports.inventory` writes the reports.

Each configuration is an item of the bucket's metadata, and a row in a table that tells the daemon where to look. The row is
written first: one without a configuration is dropped later, while the reverse would never be noticed. It becomes due when
the configuration is stored.

Source: InventoryConfiguration in botocore's model of S3.
"""

from __future__ import annotations

import re
from typing import Final

import orjson

from proxy.http.message import Response
from proxy.s3.buckets.shapes import Document, Shape, read
from proxy.s3.buckets.stored_documents import check_destination, check_upgraded, load, save, shown
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.request.encryption import parse_key_id
from proxy.s3.settings import XML_BODY_BYTES_MAX
from proxy.store.envelope import Encryption, Mode
from proxy.store.listings.row_table import RowTable
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore

INVENTORY: Final = "sys:inventory:"
"""Followed by the configuration's id."""
SCHEDULE: Final = b"\x00inventories"
"""The table. A row is called /ACCOUNT/BUCKET/ID, and holds when its next report is due, in microseconds since 1970."""
SETTLE_US: Final = 600_000_000
"""A row without its configuration stays so long: the proxy may be about to store that, by a clock that is behind."""
BUCKET_ARN: Final = "arn:aws:s3:::"
CONFIGURATIONS_MAX: Final = 100
_FIELDS_OF_FORMAT_3: Final = (
    "BucketKeyStatus", "ObjectAccessControlList", "ObjectOwner", "LifecycleExpirationDate",
    "ObjectLockEventHoldStatus", "ObjectLockEventHoldDuration", "IntelligentTieringReferenceDate",
)  # fmt: skip
FIELDS: Final = (
    "Size", "LastModifiedDate", "ETag", "StorageClass", "IsMultipartUploaded", "ReplicationStatus", "EncryptionStatus",
    "ObjectLockRetainUntilDate", "ObjectLockMode", "ObjectLockLegalHoldStatus", "IntelligentTieringAccessTier",
    "ChecksumAlgorithm", *_FIELDS_OF_FORMAT_3,
)  # fmt: skip
"""The optional columns, in the order of a report."""
_ROOT: Final = "InventoryConfiguration"
_SHAPE: Final[Shape] = {
    "Id": str,
    "IsEnabled": ("true", "false"),
    "Destination": {
        "S3BucketDestination": {
            "AccountId?": str,
            "Bucket": str,
            "Format": ("CSV", "ORC", "Parquet"),
            "Prefix?": str,
            "Encryption?": {"SSE-S3?": {}, "SSE-KMS?": {"KeyId": str}},
        }
    },
    "Filter?": {"Prefix": str},
    "IncludedObjectVersions": ("All", "Current"),
    "OptionalFields?": {"Field*": FIELDS},
    "Schedule": {"Frequency": ("Daily", "Weekly")},
}


class InventorySettings:
    def __init__(self, store: ObjectStore) -> None:
        self._store = store

    def operations(self) -> dict[str, Operation]:
        return {
            "GetBucketInventoryConfiguration": self.get,
            "PutBucketInventoryConfiguration": self.put,
            "DeleteBucketInventoryConfiguration": self.delete,
        }

    async def get(self, call: Call) -> Response:
        """One configuration; without an id, all of them."""
        if "id" not in call.parameters:
            found = list((await self._all(call)).values())
            return shown("ListInventoryConfigurationsResult", {_ROOT: found, "IsTruncated": "false"})
        configuration = await load(self._store, call, INVENTORY + _id_of(call))
        if not configuration:
            raise S3Error("NoSuchConfiguration")
        return shown(_ROOT, configuration)

    async def put(self, call: Call) -> Response:
        """Set one. Its first report is due at once."""
        store, name = self._store, _id_of(call)
        configuration = read(await call.document(_ROOT, XML_BODY_BYTES_MAX), _SHAPE)
        if configuration["Id"] != name:
            raise invalid_argument("id", name, "The id in the URL and the Id in the document differ.")
        destination = configuration["Destination"]["S3BucketDestination"]
        if destination["Format"] != "CSV":
            raise S3Error("NotImplemented", f"The format {destination['Format']} is not implemented; use CSV.")
        bucket = destination["Bucket"].removeprefix(BUCKET_ARN)
        await check_destination(store, call, bucket, folder_of(call.bucket, configuration), "InvalidArgument")
        for field in configuration.get("OptionalFields", {}).get("Field", ()):
            if field in _FIELDS_OF_FORMAT_3:
                check_upgraded(store, f"The field {field}")
        if (encryption := encryption_of(configuration)) is not None:
            check_upgraded(store, "An inventory's Encryption")
            await store.keys.for_write(call.account, encryption)
        if len((await self._all(call)).keys() | {INVENTORY + name}) > CONFIGURATIONS_MAX:
            raise S3Error("InvalidRequest", f"A bucket may have {CONFIGURATIONS_MAX} inventory configurations at most.")
        schedule, row = RowTable(store.containers, SCHEDULE), ObjectName(call.account, call.bucket, name.encode()).key
        await schedule.put(row, b"%d" % (store.now_us() + SETTLE_US))
        await save(store, call, INVENTORY + name, configuration)
        if configuration["IsEnabled"] == "true":
            await schedule.put(row, b"%d" % store.now_us())
        return Response(200)

    async def delete(self, call: Call) -> Response:
        """Remove an inventory configuration. Its reports stay."""
        await save(self._store, call, INVENTORY + _id_of(call), {})
        return Response(204)

    async def _all(self, call: Call) -> dict[str, Document]:
        metadata = (await self._store.head_container(call.account, call.bucket)).metadata
        return {item: orjson.loads(metadata[item]) for item in sorted(metadata) if item.startswith(INVENTORY)}


def folder_of(bucket: bytes, configuration: Document) -> str:
    """How the keys of a configuration's reports begin."""
    prefix = configuration["Destination"]["S3BucketDestination"].get("Prefix", "").rstrip("/")
    return "".join(f"{name}/" for name in (prefix, bucket.decode(), configuration["Id"]) if name)


def encryption_of(configuration: Document) -> Encryption | None:
    """How its reports are encrypted; None: by their bucket's default. Raises MalformedXML, InvalidArgument."""
    chosen = configuration["Destination"]["S3BucketDestination"].get("Encryption", {})
    if len(chosen) > 1:
        raise S3Error("MalformedXML", "Choose either SSE-S3 or SSE-KMS.")
    if "SSE-KMS" in chosen:
        return Encryption(Mode.KMS, parse_key_id(chosen["SSE-KMS"]["KeyId"]))
    return Encryption(Mode.S3) if chosen else None


def _id_of(call: Call) -> str:
    name = call.parameters.get("id", "")
    if not re.fullmatch(r"[A-Za-z0-9._-]{1,64}", name):
        raise S3Error("InvalidArgument", "An id has 1 to 64 letters, digits, dots, dashes or underscores.")
    return name
