"""MinIO's `metadata=true`: a listing with each object's metadata and tags.

Problem: `mc find --metadata` and `--tags` silently find nothing without it. It can't be refused, because `mc mirror
--preserve` and `--watch` send it to every server.

Idea: a listing's rows have no metadata, so each object of the page is read. Other listings pay nothing.

Source: ObjectInfo, StringMap and URLMap in minio-go.

Invariant: callers see only what HeadObject without a customer's key, and GetObjectTagging, would show them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final
from urllib.parse import urlencode

from proxy.access.authorization import Action, Refused, authorize
from proxy.concurrency import for_each
from proxy.s3.call import Call
from proxy.s3.request.headers import TAGGING, decode_value, object_headers
from proxy.s3.request.tags import unpack_tags
from proxy.s3.xml import element
from proxy.store.envelope import Mode
from proxy.store.listings.version_listing import ListedVersion
from proxy.store.model import ListedObject, ListedPrefix, NoSuchObject, ObjectInfo
from proxy.store.store import ObjectStore
from ringstead_common.control_characters import NOT_IN_XML

CONCURRENCY: Final = 16
_SHOWN: Final = re.compile(rb"x-amz-meta-[a-z0-9._-]+|content-[a-z]+|cache-control|expires")
"""Each name becomes that of an element, which allows fewer characters than a header's."""
_NOT_IN_XML: Final = re.compile(NOT_IN_XML)


async def listed_metadata(
    store: ObjectStore, call: Call, items: Iterable[ListedObject | ListedVersion | ListedPrefix]
) -> list[str]:
    """Further elements for each object or version of a page; no list unless asked for. Raises StoreError."""
    if call.parameters.get("metadata") != "true":
        return []
    listed = [item for item in items if not isinstance(item, ListedPrefix)]
    details = [""] * len(listed)

    async def describe(index: int) -> None:
        item = listed[index]
        with suppress(NoSuchObject):  # a delete marker, or deleted meanwhile
            details[index] = await _details(
                store, call, item.name, item.version if isinstance(item, ListedVersion) else None
            )

    await for_each(range(len(listed)), describe, CONCURRENCY)
    return details


async def _details(store: ObjectStore, call: Call, key: bytes, version: str | None) -> str:
    async def may(action: Action) -> bool:
        try:
            await authorize(store, call.who, action, call.account, call.bucket, key, None, version)
        except Refused:
            return False
        return True

    info = await store.head_object(call.account, call.bucket, key, version=version)
    needs_key = info.envelope is not None and info.envelope.encryption.mode is Mode.CUSTOMER
    details = ""
    if not needs_key and await may(Action.GET_OBJECT_VERSION if version else Action.GET_OBJECT):
        details = _user_metadata(info)
    if TAGGING in info.metadata and await may(
        Action.GET_OBJECT_VERSION_TAGGING if version else Action.GET_OBJECT_TAGGING
    ):
        details += element("UserTags", urlencode(unpack_tags(info.metadata[TAGGING])))
    return details


def _user_metadata(info: ObjectInfo) -> str:
    shown = (
        (name.decode(), decode_value(value)) for name, value in object_headers(info, False) if _SHOWN.fullmatch(name)
    )
    content = "".join(element(_spelled(name), text) for name, text in shown if not _NOT_IN_XML.search(text))
    return f"<UserMetadata>{content}</UserMetadata>"


def _spelled(name: str) -> str:
    """mc looks user metadata up by Go's canonical form of the header."""
    return "-".join(map(str.capitalize, name.split("-"))) if name.startswith("x-") else name
