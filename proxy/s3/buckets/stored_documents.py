"""Configurations that a bucket keeps as JSON in its metadata (see `shapes`), and the buckets that they write to."""

from __future__ import annotations

from typing import Final

import orjson

from proxy.access.authorization import Action, Refused, authorize
from proxy.http.message import Response
from proxy.s3.buckets.changes import change_settings
from proxy.s3.buckets.shapes import Document, render
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.request.names import check_bucket
from proxy.s3.xml import CONTENT_TYPE, document
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.data_format import has_format_3
from proxy.store.model import NoSuchContainer
from proxy.store.store import ObjectStore

PREFIX_BYTES_MAX: Final = 512
"""The length of the prefix of logs and reports: the rest of their keys must fit behind it."""


async def load(store: ObjectStore, call: Call, item: str) -> Document:
    """The configuration as it is now; empty if there is none."""
    info = await store.head_container(call.account, call.bucket)
    loaded: Document = orjson.loads(info.metadata.get(item) or "{}")
    return loaded


async def save(store: ObjectStore, call: Call, item: str, configuration: Document) -> None:
    """Store a configuration; an empty one removes it."""
    await change_settings(store, call, {item: orjson.dumps(configuration).decode() if configuration else ""})


def check_upgraded(store: ObjectStore, feature: str) -> None:
    """Refuse a feature while a node may run release 0.2, which would ignore it. Raises InvalidRequest."""
    if not has_format_3(store.cluster):
        raise S3Error("InvalidRequest", f"{feature} can be set after `ringstead upgrade finish`.")


def shown(root: str, configuration: Document) -> Response:
    """The answer to a GET."""
    return Response(200, [CONTENT_TYPE], document(root, render(configuration)))


async def check_destination(store: ObjectStore, call: Call, bucket: str, prefix: str, code: str) -> ContainerSettings:
    """The settings of a bucket of the same project that the caller may write to. Raises `code`, AccessDenied."""
    if len(prefix.encode()) > PREFIX_BYTES_MAX:
        raise S3Error(
            "InvalidArgument", f"The keys would begin with more than {PREFIX_BYTES_MAX} bytes; shorten the prefix."
        )
    missing = S3Error(code, f"The project has no bucket {bucket[:64]!r} to write to. Create it first.")
    if not bucket:
        raise missing
    name = check_bucket(bucket.encode())
    try:
        return await authorize(store, call.who, Action.PUT_OBJECT, call.account, name, f"{prefix}*".encode())
    except NoSuchContainer:
        raise missing from None
    except Refused as refused:
        raise S3Error("AccessDenied", f"You may not write to the bucket {bucket}.") from refused
