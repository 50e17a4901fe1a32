"""Condition keys whose values are in a request's XML body: tags, retention, legal hold, grants, a bucket's location.

Problem: a request is authorized before its operation reads the body.

Idea: these bodies are short. They are read ahead, kept for the operation, and translated into the headers that say the same.
A caller whom no body could help is refused before that (`Refused.final`).

Invariant: policies and operation read a document with the same functions. So one that gives no values here because it is
malformed is refused by the operation, after the authorization.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

import trio

from proxy.access.facts import grants_as_headers, tags_as_headers
from proxy.access.operations import X_LOCATION, Headers
from proxy.s3.acls import ACL_HEADERS, written_grants
from proxy.s3.buckets.object_lock import read_legal_hold, read_retention
from proxy.s3.call import Call
from proxy.s3.dates import iso_date
from proxy.s3.errors import S3Error
from proxy.s3.request.headers import TAGGING
from proxy.s3.request.locks import HOLD, MODE, UNTIL
from proxy.s3.request.tags import pack_tags, parse_tag_document, tags_in
from proxy.s3.settings import BUCKET_TAG_COUNT_MAX, XML_BODY_BYTES_MAX, XML_THREAD_BYTES_MIN
from proxy.s3.xml import MalformedDocument, children, parse
from proxy.store.streams import BytesBody

_LAST_DATE_US: Final = 253_402_300_799_000_000
"""The end of the year 9999. Rounding or a time zone can move a date beyond it."""


async def read_ahead(call: Call) -> None:
    """Set `call.implied` from the body. Raises S3Error for a body that is too long or fails its checksum."""
    translate = _TRANSLATIONS[call.operation]
    if translate is _grants and not ACL_HEADERS.isdisjoint(call.headers):
        return  # the operation ignores the body
    text = await call.whole_body(XML_BODY_BYTES_MAX)
    call.body = BytesBody(text)
    with suppress(S3Error, MalformedDocument):
        is_short = len(text) < XML_THREAD_BYTES_MIN
        call.implied = translate(text) if is_short else await trio.to_thread.run_sync(translate, text)


def _tags(text: bytes) -> Headers:
    return tags_as_headers({TAGGING: pack_tags(parse_tag_document(text))})


def _retention(text: bytes) -> Headers:
    retention = read_retention(parse(text, "Retention"), now_us=0)
    if retention is None:
        return {}
    return {MODE: retention.mode.encode(), UNTIL: iso_date(min(retention.until_us, _LAST_DATE_US)).encode()}


def _legal_hold(text: bytes) -> Headers:
    return {HOLD: read_legal_hold(parse(text, "LegalHold")).encode()}


def _grants(text: bytes) -> Headers:
    grants = written_grants(parse(text, "AccessControlPolicy"))
    return grants_as_headers((f"{kind}={value}", permission) for kind, value, permission in grants)


def _new_bucket(text: bytes) -> Headers:
    root = parse(text, "CreateBucketConfiguration")
    locations = [child.text for child in children(root, "LocationConstraint") if child.text]
    found = {X_LOCATION: ",".join(locations).encode()} if locations else {}
    for child in children(root, "Tags"):
        found |= tags_as_headers({TAGGING: pack_tags(tags_in(child, BUCKET_TAG_COUNT_MAX))})
    return found


_TRANSLATIONS: Final[Mapping[str, Callable[[bytes], Headers]]] = {
    "CreateBucket": _new_bucket,
    "PutBucketAcl": _grants,
    "PutObjectAcl": _grants,
    "PutObjectLegalHold": _legal_hold,
    "PutObjectRetention": _retention,
    "PutObjectTagging": _tags,
}
