"""The x-amz-server-side-encryption-… headers: from a request into what the store takes, and back into an answer.

Source: PutObject, GetObject, CopyObject and the multipart operations in botocore's service model (data/s3/2006-03-01).

Invariants: pure; no error repeats a customer's key, since errors are logged.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping, Sequence
from typing import Final

from proxy.forwarding import UNIX, host_of, may_hide_client
from proxy.http.message import HeaderList, Request
from proxy.networks import Network, is_within
from proxy.s3.errors import S3Error, invalid_argument, not_implemented
from proxy.store.envelope import Encryption, Envelope, Mode
from proxy.store.writes.object_commits import md5_of

KEY_ID_CHARS_MAX: Final = 256
CONTEXT_BYTES_MAX: Final = 2048
"""In base64."""

_MODE: Final = b"x-amz-server-side-encryption"
_KEY_ID: Final = _MODE + b"-aws-kms-key-id"
_CONTEXT: Final = _MODE + b"-context"
_BUCKET_KEY: Final = _MODE + b"-bucket-key-enabled"
_CUSTOMER: Final = tuple(_MODE + b"-customer-" + end for end in (b"algorithm", b"key", b"key-md5"))
COPY_SOURCE: Final = tuple(name.replace(b"x-amz-", b"x-amz-copy-source-") for name in _CUSTOMER)
ENCRYPTION_HEADERS: Final = frozenset((_MODE, _KEY_ID, _CONTEXT, _BUCKET_KEY, *_CUSTOMER, *COPY_SOURCE))
_READS: Final = frozenset(("GetObject", "HeadObject", "GetObjectAttributes"))


def check_encryption(
    request: Request, operation: str, headers: Mapping[bytes, bytes], http_networks: Sequence[Network]
) -> None:
    """Refuse a customer's key that came unprotected, and a read that asks for encryption. Raises InvalidArgument."""
    if (_CUSTOMER[1] in headers or COPY_SOURCE[1] in headers) and request.scheme != "https":
        host = host_of(request.client)
        if may_hide_client(request.headers) or not (host == UNIX or is_within(host, http_networks)):
            raise _invalid(
                _CUSTOMER[1],
                "Requests with customer-provided keys (SSE-C) must use HTTPS, unless the setting "
                "customer_key_http_networks names the client.",
            )
    if operation in _READS and (_MODE in headers or _KEY_ID in headers):
        raise _invalid(_MODE, f"x-amz-server-side-encryption is for writes: {operation} decrypts without it.")


def customer_key(headers: Mapping[bytes, bytes], names: Sequence[bytes] = _CUSTOMER) -> bytes | None:
    """The key of SSE-C, or with COPY_SOURCE that of a copy's source. Raises InvalidArgument and its like."""
    algorithm, key, digest = names
    if algorithm not in headers and key not in headers and digest not in headers:
        return None
    for name in names:
        if not headers.get(name):
            raise _invalid(name, f"Requests with customer-provided keys (SSE-C) must have {name.decode()}.")
    if headers[algorithm] != b"AES256":
        raise S3Error("InvalidEncryptionAlgorithmError")
    decoded = _decode(headers[key])
    if len(decoded) != 32:
        raise _invalid(key, "The customer-provided key must be 32 bytes, in base64.")
    if _decode(headers[digest]) != md5_of(decoded):
        raise _invalid(digest, "The MD5 of the customer-provided key does not match the one that was sent.")
    return decoded


def wanted_encryption(headers: Mapping[bytes, bytes]) -> Encryption | None:
    """What a write asks for; None leaves it to the bucket. Raises InvalidArgument and its like."""
    if ENCRYPTION_HEADERS.isdisjoint(headers):
        return None
    mode = parse_mode(headers[_MODE].decode("latin-1")) if _MODE in headers else None
    for name in (_KEY_ID, _CONTEXT):
        if name in headers and mode is not Mode.KMS:
            raise _invalid(name, f"{name.decode()} requires x-amz-server-side-encryption: aws:kms.")
    bucket_key = parse_flag(headers.get(_BUCKET_KEY, b"false").decode("latin-1"))
    key = customer_key(headers)
    if mode is None:
        return None if key is None else Encryption(Mode.CUSTOMER, customer_key=key)
    if key is not None:
        raise _invalid(_MODE, "x-amz-server-side-encryption and a customer-provided key exclude each other.")
    key_id = parse_key_id(headers.get(_KEY_ID, b"").decode("latin-1"))
    return Encryption(mode, key_id, _context(headers.get(_CONTEXT, b"")), bucket_key)


def parse_mode(text: str) -> Mode:
    """AES256 or aws:kms. Raises InvalidArgument, NotImplemented."""
    if text == "aws:kms:dsse":
        raise not_implemented(_MODE.decode(), "Dual-layer encryption (aws:kms:dsse) is not implemented; use aws:kms.")
    if text not in (Mode.S3, Mode.KMS):
        raise _invalid(_MODE, "The encryption method must be AES256 or aws:kms.")
    return Mode(text)


def parse_key_id(text: str) -> str:
    """A key id that is fit for a header. Raises InvalidArgument."""
    if len(text) > KEY_ID_CHARS_MAX or not (text.isascii() and text.isprintable()):
        raise _invalid(_KEY_ID, f"A key id has at most {KEY_ID_CHARS_MAX} printable ASCII characters.")
    return text


def parse_flag(text: str) -> bool:
    """Parse the value of BucketKeyEnabled. Raises InvalidArgument."""
    if text.lower() not in ("true", "false"):
        raise _invalid(_BUCKET_KEY, "BucketKeyEnabled must be true or false.")
    return text.lower() == "true"


def encryption_headers(envelope: Envelope | None, request: Mapping[bytes, bytes], written: bool = False) -> HeaderList:
    """What an answer says of an object's encryption. A customer's key in `request` was verified before."""
    if envelope is None:
        return []
    how = envelope.encryption
    if how.mode is Mode.CUSTOMER:
        algorithm, _, digest = _CUSTOMER
        return [(name, request[name]) for name in (algorithm, digest) if name in request]
    headers = [(_MODE, how.mode.encode())]
    if how.mode is Mode.KMS:
        headers.append((_KEY_ID, how.key_id.encode()))
        if how.bucket_key:
            headers.append((_BUCKET_KEY, b"true"))
        if how.context and written:
            headers.append((_CONTEXT, how.context.encode()))
    return headers


def headers_for_policies(envelope: Envelope) -> dict[bytes, bytes]:
    """The headers that ask for this encryption, as far as a policy's conditions can see them."""
    return dict(encryption_headers(envelope, {_CUSTOMER[0]: b"AES256"}))


def _context(value: bytes) -> str:
    if not value:
        return ""
    try:
        pairs = json.loads(_decode(value)) if len(value) <= CONTEXT_BYTES_MAX else None
    except (ValueError, RecursionError):
        pairs = None
    if not isinstance(pairs, dict) or not all(isinstance(text, str) for text in pairs.values()):
        raise _invalid(
            _CONTEXT,
            f"The encryption context is a JSON object of strings, in at most {CONTEXT_BYTES_MAX} bytes of base64.",
        )
    return value.decode()


def _decode(value: bytes) -> bytes:
    """Base64; empty for what is none."""
    try:
        return base64.b64decode(value, validate=True)
    except ValueError:
        return b""


def _invalid(header: bytes, message: str) -> S3Error:
    return invalid_argument(header.decode(), "", message)
