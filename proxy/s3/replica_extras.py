"""What a replica has beyond S3's headers: Swift's metadata, and the envelope of an object with a customer's key.

Problem: the other site is only a client with keys. If it could store any item or envelope, it could give itself ACLs, or
have bytes of its choice decrypted with this cluster's keys.

Idea: one word of the replica header, msgpack in base64. Items are checked against a list. An envelope travels without its
mode and key id, so the only kind that can be expressed is SSE-C.

Invariants: pure; the items are of the kinds that a Swift client with the right to write could set.
"""

from __future__ import annotations

import base64
import hashlib
import re
from typing import Final, NamedTuple
from urllib.parse import quote

import msgpack

from proxy.s3.body.checksums import S3_ALGORITHMS
from proxy.s3.errors import S3Error
from proxy.store.encryption.data_keys import SALT_BYTES
from proxy.store.envelope import Ciphertext, Encryption, Envelope, Mode
from proxy.store.model import NO_METADATA, OBJECT_SIZE_BYTES_MAX, SYMLINK, TAGGING, Metadata, ObjectInfo
from proxy.store.reads.dynamic_large import DLO, DLO_INCLUSIVE, parse_dlo
from proxy.store.reads.symlinks import symlink_of
from proxy.store.replica_marks import ROBOTS, description_of

CUSTOMER_ALGORITHM: Final = b"x-amz-server-side-encryption-customer-algorithm"
"""Comes with ciphertext, so that policies see SSE-C."""
EXTRAS_CHARS_MAX: Final = 15_000
"""With two of the longest paths it fits a header of 16 KiB."""
_KEY_CHECK_BYTES: Final = 16
_CHECKSUMS_BYTES_MAX: Final = 512
_USER_ITEM: Final = re.compile(r"meta:[^\x00-\x20:\x7f\ud800-\udfff]+")
_VALUE: Final = re.compile(r"[^\x00\r\n]*")
_ETAG: Final = re.compile(r"[0-9a-f]{32}")
_ACCOUNT: Final = re.compile(r"[\w.~%-]+", re.ASCII)
_TARGET: Final = re.compile(r"[\w.~%-]+/[\w.~%/-]+", re.ASCII)


class Extras(NamedTuple):
    items: Metadata = NO_METADATA
    ciphertext: Ciphertext | None = None
    """The ciphertext of its body. At the start of an upload only the envelope counts."""


NO_EXTRAS: Final = Extras()


def pack_extras(extras: Extras) -> str:
    """The word; empty if there is nothing."""
    sealed = None
    if (text := extras.ciphertext) is not None:
        one = text.envelope
        sealed = (text.etag, text.size_bytes, one.salt, one.key_check, one.checksum_algorithm, one.checksums)
    elif not extras.items:
        return ""
    return base64.b64encode(msgpack.packb((dict(extras.items), sealed), unicode_errors="surrogateescape")).decode()


def unpack_extras(word: str, account: str) -> Extras:
    """The reverse, for a bucket of `account`. Raises InvalidRequest."""
    try:
        items, sealed = msgpack.unpackb(base64.b64decode(word, validate=True), unicode_errors="surrogateescape")
        checked = {name: _item(name, value, account) for name, value in dict(items).items()}
        return Extras(checked, None if sealed is None else _ciphertext(sealed))
    except (ValueError, TypeError, KeyError) as error:
        raise S3Error("InvalidRequest", "The replica's metadata or envelope is not valid.") from error


def fingerprint(info: ObjectInfo) -> str:
    """Equal for a version and a faithful replica. It covers headers, metadata, a link's target and an SSE-C envelope."""
    items = {name: value.strip() for name, value in description_of(info.metadata).items() if value and name != TAGGING}
    if (link := symlink_of(info.metadata)) is not None:
        items[SYMLINK] = (link if link.names_account else link._replace(account="")).packed()
    sealed = info.customer_envelope
    keys = None if sealed is None else (sealed.salt, sealed.key_check, sealed.checksums)
    return hashlib.sha256(ascii((info.content_type.strip(), sorted(items.items()), keys)).encode()).hexdigest()


def _item(name: str, value: str, account: str) -> str:
    if name == SYMLINK:
        return _symlink(value, account)
    known = _USER_ITEM.fullmatch(name) or name in (ROBOTS, DLO, DLO_INCLUSIVE)
    if not (known and _VALUE.fullmatch(value)) or (name == DLO and parse_dlo(value) is None):
        raise ValueError(name)
    return value


def _symlink(value: str, account: str) -> str:
    """A link that names no account leads into the one that holds it."""
    link = symlink_of({SYMLINK: value})
    if link is None or tuple(map(type, link)) != (str, str, bool, str, int, str) or link.size_bytes < 0:
        raise ValueError(value)
    etags = all(_ETAG.fullmatch(etag) for etag in (link.etag, link.slo_etag) if etag)
    if (
        not (etags and _ACCOUNT.fullmatch(link.account) and _TARGET.fullmatch(link.target))
        or "%2f" in link.path.lower()
    ):
        raise ValueError(value)
    return (link if link.names_account else link._replace(account=quote(account))).packed()


def _ciphertext(fields: object) -> Ciphertext:
    match fields:
        case [str(etag), int(size_bytes), bytes(salt), bytes(key_check), str(algorithm), bytes(checksums)] if (
            _ETAG.fullmatch(etag)
            and 0 <= size_bytes <= OBJECT_SIZE_BYTES_MAX
            and (len(salt), len(key_check)) == (SALT_BYTES, _KEY_CHECK_BYTES)
            and algorithm in ("", *map(str.upper, S3_ALGORITHMS))
            and len(checksums) <= _CHECKSUMS_BYTES_MAX
        ):
            envelope = Envelope(Encryption(Mode.CUSTOMER), b"", salt, key_check, algorithm, checksums)
            return Ciphertext(envelope, etag, int(size_bytes))
    raise ValueError("not an envelope")
