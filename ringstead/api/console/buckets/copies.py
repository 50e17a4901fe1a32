"""Restoring a version, renaming and changing metadata: in S3 each is a copy.

CopyObject drops the source's ACL, redirect, encryption and storage class, and takes at most 5 GiB. Somebody who corrects a
content type expects none of that, so these are carried over and larger objects are copied in parts.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import quote, urlencode

import trio

from proxy.s3.errors import S3Error
from proxy.s3.objects.symlinks import LINK
from proxy.s3.settings import COPY_BYTES_MAX
from ringstead.api.console.buckets import multipart
from ringstead.api.console.buckets.client import Answer, BucketClient
from ringstead.api.console.buckets.signing import path_of

META: Final = "x-amz-meta-"
STANDARD: Final = ("content-type", "cache-control", "content-disposition", "content-encoding", "content-language")
_CLASS: Final = "x-amz-storage-class"
_KEPT: Final = ("x-amz-server-side-encryption", "x-amz-website-redirect-location", "expires", _CLASS)
_ABORT_S_MAX: Final = 10.0
_UNDECODED: Final = "\ufffd"
"""Stands for bytes of a header that are not UTF-8."""


def of_version(version: str) -> dict[str, str]:
    """The parameter that names a version; none for the current one."""
    return {"versionId": version} if version else {}


def tags_in(answer: Answer | None) -> dict[str, str]:
    return {tag.findtext("Key", ""): tag.findtext("Value", "") for tag in answer.xml.iter("Tag")} if answer else {}


async def copy_object(
    bucket: BucketClient,
    key: str,
    to: str,
    *,
    version: str = "",
    metadata: Mapping[str, str] | None = None,
    keep_acl: bool = True,
    whole_bytes_max: int = COPY_BYTES_MAX,
) -> str:
    """Copy onto itself or to a free name; the ETag of the source. `metadata` replaces STANDARD and META."""
    head = (await bucket.ask("HEAD", key, of_version(version))).headers
    if LINK in head:  # the copy would have the target's bytes
        raise S3Error("InvalidRequest", "This is a symbolic link. Change it with a Swift client.")
    if "x-amz-missing-meta" in head:  # the copy would lack these items
        raise S3Error("InvalidRequest", "Some of its metadata has names beyond ASCII. Change it with a Swift client.")
    acl = await _shared_acl(bucket, key, version) if keep_acl else b""
    if metadata is None:
        metadata = {name: value for name, value in head.items() if name.startswith((META, *STANDARD))}
    headers = {**metadata, **{name: value for name, value in head.items() if name.startswith(_KEPT)}}
    for name, value in headers.items():
        if _UNDECODED in value and value == head.get(name):  # the copy would have other bytes
            message = f"The value of {name.removeprefix(META)} is not UTF-8. Replace it under Edit metadata."
            raise S3Error("InvalidRequest", message)
    source = {
        "x-amz-copy-source": path_of(bucket.name, key) + (f"?versionId={quote(version)}" if version else ""),
        "x-amz-copy-source-if-match": head["etag"],
    }
    size_bytes = int(head["content-length"])
    copy = partial(_copy_whole, bucket, to, source=source, replace=to == key)
    if size_bytes > whole_bytes_max:
        copy = partial(_copy_parts, bucket, to, source=source, size_bytes=size_bytes, replace=to == key)
        # HEAD hides the tags from a user who may not read them, and the copy must not lose them.
        if tags := tags_in(await bucket.ask("GET", key, {"tagging": "", **of_version(version)})):
            headers["x-amz-tagging"] = urlencode(tags, quote_via=quote)
    try:
        await copy(headers)
    except S3Error as error:
        if error.code != "InvalidStorageClass":
            raise
        del headers[_CLASS]  # its policy was deleted, so the copy gets the bucket's
        await copy(headers)
    if acl:
        await bucket.ask("PUT", to, {"acl": ""}, acl)
    return head["etag"]


async def _shared_acl(bucket: BucketClient, key: str, version: str) -> bytes:
    """The object's ACL, if it has more than the owner's grant and the user may read it."""
    try:
        acl = await bucket.ask("GET", key, {"acl": "", **of_version(version)})
    except S3Error as error:
        if error.code != "AccessDenied":
            raise
        return b""
    owner = acl.xml.findtext("Owner/ID")
    return acl.body if any(grantee.findtext("ID") != owner for grantee in acl.xml.iter("Grantee")) else b""


async def _copy_whole(
    bucket: BucketClient, to: str, headers: Mapping[str, str], source: Mapping[str, str], *, replace: bool
) -> None:
    await bucket.ask(
        "PUT", to, {**headers, **source, **multipart.condition(replace), "x-amz-metadata-directive": "REPLACE"}
    )


async def _copy_parts(
    bucket: BucketClient,
    to: str,
    headers: Mapping[str, str],
    source: Mapping[str, str],
    size_bytes: int,
    *,
    replace: bool,
) -> None:
    upload, part_bytes = await multipart.begin(bucket, to, headers), multipart.part_bytes_for(size_bytes)
    try:
        parts = []
        for number, start in enumerate(range(0, size_bytes, part_bytes), 1):
            span = f"bytes={start}-{min(start + part_bytes, size_bytes) - 1}"
            part = {"uploadId": upload, "partNumber": str(number), "x-amz-copy-source-range": span}
            root = (await bucket.ask("PUT", to, {**source, **part})).xml
            parts.append((root.findtext("ETag", ""), root.findtext("ChecksumCRC32", "")))
        await multipart.complete(bucket, to, upload, parts, replace=replace)
    except BaseException:
        with trio.move_on_after(_ABORT_S_MAX, shield=True), suppress(S3Error):
            await bucket.ask("DELETE", to, {"uploadId": upload})
        raise
