"""What MinIO's clients ask for beyond S3, and this store refuses.

Problem: these extensions ride on ordinary requests. A server that overlooks them adds a delete marker where all versions
were to go, stores an archive that was to be unpacked, or answers a subscription with a listing, and says 200.

Idea: every x-minio-… header is refused unless its effect holds anyway. So are MinIO's query parameters that have a value;
`routing` refuses all others. The error names what does the same job here. Elements of documents are refused by their
readers, and listings with metadata are carried out (`proxy.s3.buckets.listed_metadata`).

Source: the requests of minio-go (August 2026) and mc (November 2025).

Invariant: pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from proxy.s3.errors import S3Error
from proxy.s3.request.imports import IMPORT
from proxy.s3.request.replicas import REPLICA_HEADER

_SNOWBALL: Final = b"x-amz-meta-snowball-auto-extract"
MINIO_HEADERS: Final = (b"x-minio-", _SNOWBALL)
"""How their names begin."""
_HOLD_ANYWAY: Final = frozenset(
    (
        (b"x-minio-force-create", "CreateBucket"),  # creating one's own bucket again succeeds
        (b"x-minio-force-delete", "DeleteBucket"),  # the bucket goes, or the answer is BucketNotEmpty
        (_SNOWBALL, "CopyObject"),  # a copy passes on the metadata of its source, and MinIO unpacks none
    )
)
_PARAMETERS: Final = frozenset(("events", "lambdaArn", "replication-metrics"))
_ADVICE: Final = {
    "x-minio-force-delete": "To delete all versions, use `mc rm --versions --force`.",
    "x-minio-extract": "Download the ZIP file and unpack it.",
    "x-minio-fanout-list": "Upload the object once and copy it.",
    _SNOWBALL.decode(): "Upload the files one by one, or use Swift's extract-archive.",
    "events": "Send the bucket's events to a webhook with `mc event add`.",
}


def check_header(name: bytes, headers: Mapping[bytes, bytes], operation: str) -> None:
    """Refuse one of `MINIO_HEADERS` that asks for anything.

    Raises NotImplemented. An import or replica only copies metadata.
    """
    if headers[name].lower() == b"false" or (name, operation) in _HOLD_ANYWAY:
        return
    if not name.startswith(_SNOWBALL) or (
        name == _SNOWBALL and IMPORT not in headers and REPLICA_HEADER not in headers
    ):
        raise refusal(name.decode("latin-1"))


def check_parameter(name: str, operation: str) -> None:
    """Refuse a parameter of a read that makes it another operation at MinIO. Raises NotImplemented."""
    if name in _PARAMETERS and (name == "lambdaArn" or operation.startswith("List")):
        raise refusal(name)


def refusal(name: str, advice: str = "") -> S3Error:
    """NotImplemented for an extension. minio-go takes the reason from a header where there is no body, as for HEAD."""
    message = f"MinIO's extension {name[:64]} is not implemented. {advice or _ADVICE.get(name, '')}".rstrip()
    return S3Error("NotImplemented", message, headers=((b"x-minio-error-desc", message.encode("ascii", "replace")),))
