"""Multipart uploads, for the browser's uploads and for large copies. Every part has a CRC32."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from proxy.s3.errors import S3Error
from proxy.s3.settings import PART_NUMBER_MAX, UPLOAD_SIZE_BYTES_MAX
from proxy.s3.xml import document, element
from ringstead.api.console.buckets.client import BucketClient

PART_BYTES: Final = 8 << 20
Part = tuple[str, str]
"""ETag and CRC32."""


def part_bytes_for(size_bytes: int) -> int:
    """The size of all parts but the last. It depends on nothing else, so a resumed upload has the same."""
    if size_bytes > UPLOAD_SIZE_BYTES_MAX:
        raise S3Error("EntityTooLarge", "An object has at most 5 TiB.")
    return max(PART_BYTES, -(-size_bytes // PART_NUMBER_MAX))


def condition(replace: bool) -> dict[str, str]:
    """The parameters that allow or forbid overwriting an object."""
    return {} if replace else {"if-none-match": "*"}


async def begin(bucket: BucketClient, key: str, headers: Mapping[str, str]) -> str:
    answer = await bucket.ask("POST", key, {"uploads": "", "x-amz-checksum-algorithm": "CRC32", **headers})
    return answer.xml.findtext("UploadId", "")


async def stored_parts(bucket: BucketClient, key: str, upload: str) -> dict[int, Part]:
    parts: dict[int, Part] = {}
    while True:
        root = (
            await bucket.ask("GET", key, {"uploadId": upload, "part-number-marker": str(max(parts, default=0))})
        ).xml
        for node in root.findall("Part"):
            parts[int(node.findtext("PartNumber", ""))] = (
                node.findtext("ETag", ""),
                node.findtext("ChecksumCRC32", ""),
            )
        if root.findtext("IsTruncated") != "true":
            return parts


async def complete(bucket: BucketClient, key: str, upload: str, parts: Iterable[Part], *, replace: bool) -> None:
    """Assemble the object from parts 1, 2, 3 and so on."""
    content = "".join(
        f"<Part><PartNumber>{number}</PartNumber>{element('ETag', etag)}{element('ChecksumCRC32', crc32)}</Part>"
        for number, (etag, crc32) in enumerate(parts, 1)
    )
    await bucket.ask(
        "POST", key, {"uploadId": upload, **condition(replace)}, document("CompleteMultipartUpload", content)
    )
