"""Get- and PutBucketLogging. `proxy.reports.access_logs` writes the logs.

Source: BucketLoggingStatus in botocore's model of S3.
"""

from __future__ import annotations

from typing import Final

from proxy.http.message import Response
from proxy.s3.buckets.shapes import Shape, read
from proxy.s3.buckets.stored_documents import check_destination, load, save, shown
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error
from proxy.s3.settings import XML_BODY_BYTES_MAX
from proxy.store.bucket_settings.settings import LOGGING
from proxy.store.store import ObjectStore

_ROOT: Final = "BucketLoggingStatus"
_SHAPE: Final[Shape] = {
    "LoggingEnabled?": {
        "TargetBucket": str,
        "TargetGrants?": {},
        "TargetPrefix": str,
        "TargetObjectKeyFormat?": {
            "SimplePrefix?": {},
            "PartitionedPrefix?": {"PartitionDateSource?": ("EventTime", "DeliveryTime")},
        },
    }
}


class AccessLogging:
    def __init__(self, store: ObjectStore) -> None:
        self._store = store

    def operations(self) -> dict[str, Operation]:
        return {"GetBucketLogging": self.get, "PutBucketLogging": self.put}

    async def get(self, call: Call) -> Response:
        """The S3 operation GetBucketLogging."""
        return shown(_ROOT, await load(self._store, call, LOGGING))

    async def put(self, call: Call) -> Response:
        """PutBucketLogging; the empty document ends it."""
        configuration = read(await call.document(_ROOT, XML_BODY_BYTES_MAX), _SHAPE)
        if enabled := configuration.get("LoggingEnabled"):
            if len(enabled.get("TargetObjectKeyFormat", ())) > 1:
                raise S3Error("MalformedXML", "Choose either SimplePrefix or PartitionedPrefix.")
            bucket, prefix = enabled["TargetBucket"], enabled["TargetPrefix"]
            await check_destination(self._store, call, bucket, prefix, "InvalidTargetBucketForLogging")
        await save(self._store, call, LOGGING, configuration)
        return Response(200)
