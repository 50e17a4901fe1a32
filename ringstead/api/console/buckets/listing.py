"""Pages of a bucket's names. A page costs what it returns, however many names the folder has."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass
from datetime import datetime
from typing import Final
from urllib.parse import quote, unquote, unquote_plus
from xml.etree.ElementTree import Element

from ringstead.api.console.buckets.client import BucketClient

PAGE_NAMES: Final = 50
_KINDS: Final = {"CommonPrefixes": "folder", "Contents": "object", "Version": "object", "DeleteMarker": "delete marker"}


@dataclass(frozen=True, slots=True)
class ListingEntry:
    """A folder, an object, or a version of one."""

    key: str
    kind: str
    size_bytes: int = 0
    modified_s: float = 0.0
    version: str = ""
    latest: bool = True


async def list_page(
    bucket: BucketClient,
    prefix: str,
    cursor: str = "",
    *,
    versions: bool = False,
    recursive: bool = False,
    limit: int = PAGE_NAMES,
) -> tuple[list[ListingEntry], str]:
    """Entries by name, and the cursor of the next page, which is empty after the last."""
    version, _, marker = cursor.partition(":")
    parameters = {"prefix": prefix, "max-keys": str(limit), "encoding-type": "url"}
    parameters |= {"versions": ""} if versions else {"list-type": "2"}
    optional = {"key-marker" if versions else "continuation-token": unquote(marker), "version-id-marker": version}
    optional["delimiter"] = "" if recursive else "/"
    root = (await bucket.ask("GET", "", parameters | {name: text for name, text in optional.items() if text})).xml
    entries = sorted((_entry(node) for node in root if node.tag in _KINDS), key=lambda entry: entry.key)
    marker = root.findtext("NextContinuationToken") or unquote_plus(root.findtext("NextKeyMarker", ""))
    return entries, marker and f"{root.findtext('NextVersionIdMarker', '')}:{quote(marker)}"


async def walk(bucket: BucketClient, prefix: str) -> AsyncGenerator[list[ListingEntry], None]:
    """Everything below a prefix, page by page."""
    cursor = ""
    while True:
        entries, cursor = await list_page(bucket, prefix, cursor, recursive=True, limit=1000)
        yield entries
        if not cursor:
            return


def _entry(node: Element) -> ListingEntry:
    modified = node.findtext("LastModified")
    return ListingEntry(
        unquote_plus(node.findtext("Key") or node.findtext("Prefix") or ""),
        _KINDS[node.tag],
        int(node.findtext("Size", "0")),
        datetime.fromisoformat(modified).timestamp() if modified else 0.0,
        node.findtext("VersionId", ""),
        node.findtext("IsLatest") != "false",
    )
