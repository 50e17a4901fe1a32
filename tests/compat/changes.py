"""Changes of existing objects, which format 4 orders by ballots. One release makes them, and another checks them."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import pytest
from botocore.exceptions import ClientError

Ask = Callable[..., Any]
"""Sends one S3 request, given the name of boto3's method and its arguments."""
LOCKED_UNTIL = datetime(2099, 1, 1, tzinfo=UTC)
TAGS = [{"Key": "state", "Value": "changed"}]


def body(text: str) -> bytes:
    """Bytes that compress well, and are too many to be stored inline."""
    return hashlib.sha256(text.encode()).digest() * 4200


def make_changes(ask: Ask, bucket: str) -> None:
    """Create a bucket with object lock, and change its objects in every way."""
    ask("create_bucket", Bucket=bucket, ObjectLockEnabledForBucket=True)

    def put(key: str, text: str = "", **options: object) -> dict[str, str]:
        version = ask("put_object", Bucket=bucket, Key=key, Body=body(text or key), **options)["VersionId"]
        return {"Bucket": bucket, "Key": key, "VersionId": version}

    ask("put_object_tagging", **put("tagged", Tagging="state=new"), Tagging={"TagSet": TAGS})
    retained = put("retained")
    for until in (LOCKED_UNTIL.replace(year=2098), LOCKED_UNTIL):
        ask("put_object_retention", **retained, Retention={"Mode": "COMPLIANCE", "RetainUntilDate": until})
    ask("put_object_legal_hold", **put("held"), LegalHold={"Status": "ON"})
    released = put("released", ObjectLockLegalHoldStatus="ON")
    ask("put_object_legal_hold", **released, LegalHold={"Status": "OFF"})
    ask("delete_object", **released)
    older, _, newest = [put("pruned", text) for text in ("older", "pruned", "newest")]
    ask("delete_object", **older)
    ask("delete_object", **newest)
    etag = ask("head_object", **put("conditional", "first", IfNoneMatch="*"))["ETag"]
    put("conditional", IfMatch=etag)
    put("hidden")
    ask("delete_object", Bucket=bucket, Key="hidden")


def check_changes(ask: Ask, bucket: str) -> None:
    """The bucket is as `make_changes` left it, and its locks hold."""
    listing = ask("list_object_versions", Bucket=bucket)
    keys = [version["Key"] for version in listing["Versions"]]
    assert keys == ["conditional", "conditional", "held", "hidden", "pruned", "retained", "tagged"]
    assert [(marker["Key"], marker["IsLatest"]) for marker in listing["DeleteMarkers"]] == [("hidden", True)]
    for key in set(keys) - {"hidden"}:
        assert ask("get_object", Bucket=bucket, Key=key)["Body"].read() == body(key), key
    assert ask("get_object_tagging", Bucket=bucket, Key="tagged")["TagSet"] == TAGS
    retention = ask("get_object_retention", Bucket=bucket, Key="retained")["Retention"]
    assert retention == {"Mode": "COMPLIANCE", "RetainUntilDate": LOCKED_UNTIL}
    for version in listing["Versions"]:
        if version["Key"] in ("held", "retained"):
            with pytest.raises(ClientError, match="AccessDenied"):
                ask("delete_object", Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])
