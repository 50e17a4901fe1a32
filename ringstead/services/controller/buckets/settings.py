"""Checks and changes a bucket's settings, with the parsers and operations of S3 and Swift."""

from __future__ import annotations

import hmac
import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple
from xml.etree.ElementTree import Element

from proxy.access import bucket_policy
from proxy.access.conditions import MalformedPolicy
from proxy.s3 import xml
from proxy.s3.buckets import cors, encryption, lifecycle, object_lock, shapes, versioning, website
from proxy.s3.errors import S3Error
from proxy.s3.request.headers import TAGGING
from proxy.s3.request.tags import tags_in
from proxy.s3.settings import BUCKET_TAG_COUNT_MAX
from proxy.store.bucket_settings.cors import RULES
from proxy.store.bucket_settings.lifecycle import LIFECYCLE
from proxy.store.bucket_settings.object_lock import OBJECT_LOCK
from proxy.store.bucket_settings.settings import POLICY, READ_ACL, SUSPENDED, VERSIONING, WRITE_ACL
from proxy.store.bucket_settings.websites import website_of
from proxy.store.envelope import ENCRYPTION
from proxy.store.model import Metadata
from proxy.swift.metadata import catalog_changes
from proxy.swift.settings import SwiftSettings
from ringstead.services.controller.buckets.client import Client, refusals

_HEADER: Final = re.compile(r"x-container-(read|write)|x-(container|account)-meta-[^\x00-\x20:\x7f]+")


class _Setting(NamedTuple):
    """`item` is its place in the bucket's metadata, and `root` the top element of its document."""

    item: str
    root: str
    read: Callable[[Element], object]
    put: str
    delete: str = ""


_S3: Final = {
    "versioning": _Setting(VERSIONING, "VersioningConfiguration", versioning.read_versioning, "PutBucketVersioning"),
    "object_lock": _Setting(
        OBJECT_LOCK, "ObjectLockConfiguration", object_lock.read_bucket_lock, "PutObjectLockConfiguration"
    ),
    "encryption": _Setting(
        ENCRYPTION,
        "ServerSideEncryptionConfiguration",
        encryption.parse,
        "PutBucketEncryption",
        "DeleteBucketEncryption",
    ),
    "lifecycle": _Setting(
        LIFECYCLE,
        "LifecycleConfiguration",
        lifecycle.read_rules,
        "PutBucketLifecycleConfiguration",
        "DeleteBucketLifecycle",
    ),
    "cors": _Setting(RULES, "CORSConfiguration", cors.read_rules, "PutBucketCors", "DeleteBucketCors"),
    "website": _Setting("", "WebsiteConfiguration", website.read_website, "PutBucketWebsite", "DeleteBucketWebsite"),
    "tags": _Setting(
        TAGGING,
        "Tagging",
        lambda root: tags_in(root[0], BUCKET_TAG_COUNT_MAX),
        "PutBucketTagging",
        "DeleteBucketTagging",
    ),
}


def digests(metadata: Metadata, key: bytes) -> dict[str, str]:
    """Return a short digest of each setting that the bucket has, by its name. They are keyed, because some are secrets."""
    items = {name: each.item for name, each in _S3.items()}
    items |= {"policy": POLICY, "x-container-read": READ_ACL, "x-container-write": WRITE_ACL}
    items |= {f"x-container-meta-{item.removeprefix('meta:')}": item for item in metadata if item.startswith("meta:")}
    texts = {name: metadata.get(item) for name, item in items.items()} | {"website": website_of(metadata)}
    return {
        name: hmac.digest(key, f"bucket setting {text!a}".encode(), "sha256")[:8].hex()
        for name, text in texts.items()
        if text
    }


def check(bucket: str, name: str, value: Any) -> None:
    """Check the value of one setting as S3 or Swift would, and change nothing. Raises S3Error or SwiftError."""
    if value is None:
        return
    try:
        if name == "policy":
            bucket_policy.parse(json.dumps(value), bucket)
        elif name in _S3:
            _S3[name].read(xml.parse(_document(name, value), _S3[name].root))
        elif _HEADER.fullmatch(name) and value.isprintable():
            catalog_changes({name.encode(): value.encode()}, name.split("-")[1].encode(), SwiftSettings())
        else:
            raise S3Error("InvalidArgument", "a key can't have spaces or colons, and a value must be one line")
    except (MalformedPolicy, xml.MalformedDocument) as error:
        raise S3Error("InvalidArgument", str(error)) from None


async def change(client: Client, bucket: str, settings: Mapping[str, Any], before: Metadata) -> None:
    """Apply the settings to the bucket; an empty value removes one, or suspends versioning.

    The headers come first, because a new policy may deny later changes.
    """
    for prefix, container in (("x-container-", bucket), ("x-account-", "")):
        if headers := {name: value or "" for name, value in settings.items() if name.startswith(prefix)}:
            await client.swift_post(container, headers)
    for name, value in settings.items():
        with refusals(f"{name} of bucket {bucket}: "):
            if name == "policy" and value:
                await client.s3("PutBucketPolicy", bucket, json.dumps(value).encode())
            elif name == "policy":
                await client.s3("DeleteBucketPolicy", bucket)
            elif name in _S3 and value:
                await client.s3(_S3[name].put, bucket, _document(name, value))
            elif name in _S3 and _S3[name].delete:
                await client.s3(_S3[name].delete, bucket)
            elif name == "versioning" and VERSIONING in before:
                await client.s3(_S3[name].put, bucket, _document(name, {"Status": SUSPENDED}))


def _document(name: str, value: Any) -> bytes:
    """Return a setting's value as the XML document that S3 takes."""
    return xml.document(_S3[name].root, shapes.render(value))
