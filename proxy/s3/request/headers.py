"""Headers of an object: from a request into the model's metadata, and back into an answer.

Problem: every PUT walks its headers and every GET writes them, so this is on the hot path; clients send header values in
UTF-8, in Latin-1 and in anything else.

Idea: one walk over the headers. Names outside x-amz- are looked up in a small table; inside, x-amz-meta- is the common
case and the rest a second table of those that carry meaning, each with a function that checks and keeps it.

Values are decoded as UTF-8 with `surrogateescape`, as the store encodes them: what is no UTF-8 survives as it came.

Invariants:
- Bytes in are bytes out, for user metadata and for the standard headers.
- Headers that ask for what this store does not do never come here: `known_headers` refuses them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import filterfalse
from typing import Final
from urllib.parse import quote

from proxy.http.dates import http_date
from proxy.http.message import HeaderList
from proxy.s3.body.checksums import S3_ALGORITHMS
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.request.known_headers import USUAL
from proxy.s3.request.locks import lock_headers
from proxy.s3.request.replicas import STATUS_HEADER
from proxy.s3.request.tags import pack_tags, parse_tag_header, unpack_tags
from proxy.s3.settings import USER_METADATA_BYTES_MAX
from proxy.store.bucket_settings.lifecycle import Candidate, Rules, Tags, ending
from proxy.store.bucket_settings.lifecycle_transitions import ARCHIVES
from proxy.store.bucket_settings.object_lock import LEGAL_HOLD, RETENTION
from proxy.store.model import REDIRECT as REDIRECT
from proxy.store.model import TAGGING as TAGGING
from proxy.store.model import Metadata, ObjectInfo
from proxy.store.replica_marks import REPLICA
from proxy.store.version_names import NULL

VERSION_ID: Final = b"x-amz-version-id"
STORAGE_CLASS: Final = b"x-amz-storage-class"

DEFAULT_CONTENT_TYPE = "binary/octet-stream"

_STANDARD: dict[bytes, str] = {
    b"cache-control": "cache-control",
    b"content-disposition": "content-disposition",
    b"content-encoding": "content-encoding",
    b"content-language": "content-language",
    b"expires": "expires",
}
_STANDARD_OUT: dict[str, bytes] = {name: header for header, name in _STANDARD.items()}
CHECKSUM_HEADERS: Final = {f"checksum:{name}": f"x-amz-checksum-{name}".encode() for name in (*S3_ALGORITHMS, "type")}
"""By the names of their items in an object's metadata."""

OVERRIDES: tuple[tuple[str, bytes], ...] = (
    ("response-cache-control", b"cache-control"),
    ("response-content-disposition", b"content-disposition"),
    ("response-content-encoding", b"content-encoding"),
    ("response-content-language", b"content-language"),
    ("response-content-type", b"content-type"),
    ("response-expires", b"expires"),
)
"""Query parameters that replace a header of the answer."""


def decode_value(value: bytes) -> str:
    """A header's value as text; bytes that are no UTF-8 as surrogates."""
    return value.decode("utf-8", "surrogateescape")


def _keep_redirect(value: bytes, metadata: dict[str, str]) -> None:
    text = decode_value(value)
    if not text.startswith(("/", "http://", "https://")) or len(value) > USER_METADATA_BYTES_MAX:
        raise invalid_argument("x-amz-website-redirect-location", text)
    metadata[REDIRECT] = text


def _keep_tagging(value: bytes, metadata: dict[str, str]) -> None:
    tags = parse_tag_header(value.decode("latin-1"))
    if tags:
        metadata[TAGGING] = pack_tags(tags)


_AMZ: dict[bytes, Callable[[bytes, dict[str, str]], None]] = {
    b"x-amz-tagging": _keep_tagging,
    b"x-amz-website-redirect-location": _keep_redirect,
}
_NEVER_STORED: Final = USUAL.difference(_STANDARD, _AMZ)


def object_metadata(headers: Mapping[bytes, bytes]) -> tuple[str, dict[str, str]]:
    """Content type and metadata of an object whose PUT (or CreateMultipartUpload, or REPLACE copy) has these headers."""
    metadata: dict[str, str] = {}
    user_bytes = 0
    for header in filterfalse(_NEVER_STORED.__contains__, headers):
        value = headers[header]
        if header[:6] == b"x-amz-":
            if header[:11] == b"x-amz-meta-":
                user_bytes += len(header) - 11 + len(value)
                name = "meta:" + header[11:].decode("latin-1")
            else:
                handle = _AMZ.get(header)
                if handle is not None:
                    handle(value, metadata)
                continue
        else:
            standard = _STANDARD.get(header)
            if standard is None:
                continue
            if standard == "content-encoding" and not (value := _without_aws_chunked(value)):
                continue
            name = standard
        metadata[name] = value.decode("utf-8", "surrogateescape")
    if user_bytes > USER_METADATA_BYTES_MAX:
        raise S3Error(
            "MetadataTooLarge",
            fields=(("Size", str(user_bytes)), ("MaxSizeAllowed", str(USER_METADATA_BYTES_MAX))),
        )
    content_type = headers.get(b"content-type")
    return (decode_value(content_type) if content_type else DEFAULT_CONTENT_TYPE), metadata


def _without_aws_chunked(value: bytes) -> bytes:
    """Content-Encoding without the framing of the upload, which is not part of the object."""
    if b"aws-chunked" not in value.lower():
        return value
    kept = [token.strip() for token in value.split(b",") if token.strip().lower() != b"aws-chunked"]
    return b", ".join(kept)


def object_headers(info: ObjectInfo, with_checksums: bool) -> HeaderList:
    """The headers of a GET or HEAD of this object, without its length."""
    headers: HeaderList = [
        (b"etag", f'"{info.etag}"'.encode()),
        (b"last-modified", http_date(info.modified_us)),
        (b"accept-ranges", b"bytes"),
        (b"content-type", info.content_type.encode("utf-8", "surrogateescape")),
    ]
    if info.metadata:
        _append_metadata(headers, info.metadata, with_checksums)
    if info.version:
        headers.append((VERSION_ID, info.version.encode()))
    if info.storage.storage_class:
        headers.append((STORAGE_CLASS, info.storage.storage_class.encode()))
        if info.storage.storage_class in ARCHIVES:  # without this, clients take it for unreadable
            headers.append((b"x-amz-restore", b'ongoing-request="false"'))
    return headers


def written_version(info: ObjectInfo) -> HeaderList:
    """x-amz-version-id in the answer to a write: none where it made the null version."""
    return [(VERSION_ID, info.version.encode())] if info.version not in ("", NULL) else []


def _append_metadata(headers: HeaderList, metadata: Metadata, with_checksums: bool) -> None:
    missing_count = 0
    for name, value in metadata.items():
        if (header := CHECKSUM_HEADERS.get(name)) is not None:
            if not with_checksums:
                continue
        elif name[:5] == "meta:":
            if not name.isascii():  # set through Swift; S3's clients would stop reading headers at it
                missing_count += 1
                continue
            header = b"x-amz-meta-" + name[5:].encode("utf-8")
        elif (standard := _STANDARD_OUT.get(name)) is not None:
            header = standard
        elif name == REDIRECT:
            header = b"x-amz-website-redirect-location"
        elif name in (RETENTION, LEGAL_HOLD):
            headers += lock_headers({name: value})
            continue
        elif name == REPLICA:
            headers.append((STATUS_HEADER, b"REPLICA"))
            continue
        elif name == TAGGING:
            headers.append((b"x-amz-tagging-count", b"%d" % len(unpack_tags(value))))
            continue
        else:
            continue
        headers.append((header, value.encode("utf-8", "surrogateescape")))
    if missing_count:
        headers.append((b"x-amz-missing-meta", b"%d" % missing_count))


def override_headers(headers: HeaderList, parameters: Mapping[str, str]) -> HeaderList:
    """The headers with those replaced that the query asks for by response-…"""
    for parameter, header in OVERRIDES:
        value = parameters.get(parameter)
        if value is not None:
            if not value.isprintable():
                raise invalid_argument(parameter, value)
            headers = [pair for pair in headers if pair[0] != header]
            headers.append((header, value.encode()))
    return headers


def expiration_header(rules: Rules, key: bytes, info: ObjectInfo, day_us: int) -> HeaderList:
    """x-amz-expiration of an object that a rule ends; nothing for any other."""
    found = ending(rules, Candidate(key, info.size_bytes, info.modified_us, tags_of(info.metadata)), day_us)
    if found is None:
        return []
    text = b'expiry-date="%b", rule-id="%b"' % (http_date(found.at_us), quote(found.rule.id, safe="").encode())
    return [(b"x-amz-expiration", text)]


def tags_of(metadata: Metadata) -> Tags:
    """An object's tags, as rules look at them."""
    stored = metadata.get(TAGGING)
    return frozenset(unpack_tags(stored)) if stored else frozenset()
