"""Which x-amz-… headers a request may have.

Problem: each of these headers asks for something: a lock, encryption, a condition. If the server overlooks one that
it does not know, the answer is 200 and the client believes that it was done. AWS adds new ones every year.

Idea: a list of those that are honoured somewhere in this package, or that change nothing here; every other is refused by
name, before the operation begins. The operation does not matter: a header that S3 gives no meaning for an operation is
ignored there, as at AWS. MinIO's headers are judged by `minio_extensions`.

Source: the headers in the service model of botocore 1.45.2 (data/s3/2006-03-01), and what SDKs add to every request.

Invariant: the usual request costs one comparison of sets.
"""

from __future__ import annotations

from collections.abc import Mapping

from proxy.s3.errors import not_implemented
from proxy.s3.request.encryption import ENCRYPTION_HEADERS
from proxy.s3.request.minio_extensions import MINIO_HEADERS, check_header

_HONOURED = (
    "acl", "bucket-object-lock-enabled", "bypass-governance-retention", "content-sha256", "copy-source",
    "copy-source-if-match", "copy-source-if-modified-since", "copy-source-if-none-match",
    "copy-source-if-unmodified-since", "copy-source-range", "date", "decoded-content-length", "expected-bucket-owner",
    "grant-full-control", "grant-read", "grant-read-acp", "grant-write", "grant-write-acp", "max-parts",
    "if-match-last-modified-time", "if-match-size",
    "metadata-directive", "mp-object-size", "object-attributes", "object-lock-legal-hold", "object-lock-mode",
    "object-lock-retain-until-date", "object-ownership", "part-number-marker", "sdk-checksum-algorithm",
    "source-expected-bucket-owner", "storage-class", "tagging", "tagging-directive", "trailer",
    "website-redirect-location", "ringstead-import", "ringstead-replica", "ringstead-import-query",
)  # fmt: skip
_WITHOUT_EFFECT = (
    # About the client, or the way that the request took.
    "api-version", "cf-id", "region-set", "security-token", "user-agent",
    # Leave to do what nothing here forbids: no requester pays, no MFA delete, no policy, no destinations.
    "confirm-remove-self-bucket-access", "mfa", "request-payer",
    "skip-destination-validation",
    # Ask for more in an answer, if there is more: the state of restores; a digest behind the body.
    "optional-object-attributes", "te",
)  # fmt: skip
_KNOWN = frozenset(b"x-amz-" + name.encode() for name in _HONOURED + _WITHOUT_EFFECT) | ENCRYPTION_HEADERS
_PREFIXES = (b"x-amz-meta-", b"x-amz-checksum-")
"""Any name may follow: user metadata; checksums, whose algorithms `payload` knows."""
_NEUTRAL: dict[bytes, tuple[bytes, ...]] = {
    b"x-amz-bucket-namespace": (b"global",),
    b"x-amz-object-annotation-directive": (b"COPY", b"EXCLUDE"),
    b"x-amz-transition-default-minimum-object-size": (b"all_storage_classes_128K", b"varies_by_storage_class"),
}
"""Headers that are accepted with a value that asks for what is so anyway."""
USUAL = _KNOWN | frozenset(
    (
        b"accept", b"accept-encoding", b"accept-language", b"amz-sdk-invocation-id", b"amz-sdk-request", b"authorization",
        b"cache-control", b"connection", b"content-encoding", b"content-length", b"content-md5", b"content-type", b"date",
        b"expect", b"host", b"if-match", b"if-none-match", b"range", b"transfer-encoding", b"user-agent",
        b"x-amz-checksum-crc32", b"x-amz-checksum-crc64nvme", b"x-amz-checksum-mode", b"x-amz-checksum-sha256",
        b"x-forwarded-for", b"x-forwarded-host", b"x-forwarded-proto", b"x-real-ip",
    )
)  # fmt: skip
"""Nearly all names that clients send. Code that searches headers by prefix sorts these out once, at import."""


def check_known(headers: Mapping[bytes, bytes], operation: str = "") -> None:
    """Refuse a header that asks for what this store does not do. Raises NotImplemented."""
    if USUAL.issuperset(headers):
        return
    for name, value in headers.items():
        if name.startswith(MINIO_HEADERS):
            check_header(name, headers, operation)
        if name[:6] != b"x-amz-" or name in _KNOWN or name.startswith(_PREFIXES) or value in _NEUTRAL.get(name, ()):
            continue
        raise not_implemented(name.decode("latin-1"))
