"""The headers with which a version is written to another S3 server. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from email.errors import HeaderParseError
from email.header import decode_header, make_header
from typing import Final
from urllib.parse import quote, urlencode

from proxy.migration.sources import key_name
from proxy.s3.replica_extras import CUSTOMER_ALGORITHM
from proxy.s3.request.locks import HOLD, MODE, UNTIL, lock_headers, moment
from proxy.s3.request.tags import unpack_tags
from proxy.s3.settings import USER_METADATA_BYTES_MAX
from proxy.sites.errors import SiteError
from proxy.store.bucket_settings.object_lock import LEGAL_HOLD, RETENTION, Retention, pack_retention, retention_of
from proxy.store.bucket_settings.site_rules import Rule
from proxy.store.envelope import Mode
from proxy.store.model import REDIRECT, TAGGING, Metadata, ObjectInfo
from proxy.store.replica_marks import HEADER_ITEMS, SWIFT_ITEMS

ENCRYPTION: Final = "x-amz-server-side-encryption"
_REDIRECT: Final = "x-amz-website-redirect-location"
_USER: Final = "x-amz-meta-"
_TOKEN: Final = re.compile(r"[!#$%&'*+.^_`|~0-9a-z-]*")


def content_headers(info: ObjectInfo) -> dict[str, str]:
    """The standard headers and the user metadata. Raises SiteError."""
    headers = {"content-type": info.content_type}
    for name, value in info.metadata.items():
        if name.startswith("meta:"):
            if not _TOKEN.fullmatch(name, 5):
                raise SiteError(f"S3 has no metadata name like {name[5:69]!r}; rename that item")
            headers[_USER + name[5:]] = value
        elif name in HEADER_ITEMS or name == REDIRECT:
            headers[_REDIRECT if name == REDIRECT else name] = value
    return headers


def description_headers(info: ObjectInfo) -> dict[str, str]:
    """The headers that describe an object, including its tags."""
    headers = content_headers(info)
    if TAGGING in info.metadata:
        headers["x-amz-tagging"] = urlencode(unpack_tags(info.metadata[TAGGING]), quote_via=quote)
    return headers


def split_description(info: ObjectInfo) -> tuple[ObjectInfo, dict[str, str]]:
    """The version with the metadata that S3's headers can carry, and the rest of its description."""
    rest, room_bytes = {}, USER_METADATA_BYTES_MAX
    for name, value in info.metadata.items():
        if name.startswith("meta:"):
            room_bytes -= len((name[5:] + value).encode("utf-8", "surrogateescape"))
            if room_bytes < 0 or not _TOKEN.fullmatch(name, 5):
                rest[name] = value
        elif name in SWIFT_ITEMS:
            rest[name] = value
    if rest:
        info = replace(info, metadata={name: value for name, value in info.metadata.items() if name not in rest})
    return info, rest


def storage_headers(info: ObjectInfo, rule: Rule) -> dict[str, str]:
    """Storage class and encryption. What is encrypted here is encrypted there, with that server's keys."""
    headers = {"x-amz-storage-class": rule.storage_class} if rule.storage_class else {}
    if info.customer_envelope is not None:
        headers[CUSTOMER_ALGORITHM.decode()] = "AES256"
    elif info.envelope is not None:
        encryption = info.envelope.encryption
        headers[ENCRYPTION] = encryption.mode.value
        if encryption.mode is Mode.KMS and (key := rule.kms_key or key_name(encryption.key_id)):
            headers[f"{ENCRYPTION}-aws-kms-key-id"] = key
        if encryption.context:
            headers[f"{ENCRYPTION}-context"] = encryption.context
    return headers


def headers_of_locks(locks: Metadata) -> dict[str, str]:
    """A retention is rounded up to whole seconds."""
    if (retention := retention_of(locks)) is not None:
        locks = {
            **locks,
            RETENTION: pack_retention(retention._replace(until_us=-(-retention.until_us // 10**6) * 10**6)),
        }
    return {name.decode(): value.decode() for name, value in lock_headers(locks)}


def locks_in(headers: Mapping[str, str]) -> dict[str, str]:
    """The locks that a response's headers state."""
    locks = {LEGAL_HOLD: headers.get(HOLD.decode(), "")}
    if (mode := headers.get(MODE.decode(), "")).isalpha() and (until_us := moment(headers.get(UNTIL.decode(), ""))):
        locks[RETENTION] = pack_retention(Retention(mode, until_us))
    return locks


def has_same_content_headers(info: ObjectInfo, headers: Mapping[str, str]) -> bool:
    """Whether a response describes an object as `content_headers` does, and as encrypted if the original is.

    Expires and the redirect are left out, because MinIO rewrites the first and drops the second.
    """

    def compared(found: Mapping[str, str]) -> dict[str, str]:
        names = (name for name in found if name.startswith(_USER) or name in (*HEADER_ITEMS, "content-type"))
        return {name: _decoded(found[name]) for name in names if name != "expires"}

    return compared(content_headers(info)) == compared(headers) and (info.envelope is None or ENCRYPTION in headers)


def _decoded(value: str) -> str:
    """AWS returns text that is not ASCII as RFC 2047 has it."""
    try:
        return str(make_header(decode_header(value))) if value.startswith("=?") else value.strip()
    except (HeaderParseError, LookupError, UnicodeError):
        return value
