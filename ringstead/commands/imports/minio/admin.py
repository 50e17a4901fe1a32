"""The reads of MinIO's admin API that an import needs: quotas, and the files of a bucket.

Source: GetBucketQuotaConfigHandler and InspectDataHandler in MinIO's cmd/.
"""

from __future__ import annotations

import itertools
import json
import tempfile
from contextlib import closing
from typing import IO, Any, Final
from zipfile import BadZipFile, ZipFile

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from urllib3.exceptions import HTTPError

from ringstead.commands.imports.endpoints import Endpoint, S3Failure
from ringstead.commands.imports.minio.drives import META, Hints, search_archive

INSPECTED_VERSIONS_MAX: Final = 20_000
"""MinIO holds all names in memory for the search, and sends small objects along with their metadata."""
ARCHIVE_BYTES_MAX: Final = 1024**3
_ADMIN: Final = "/minio/admin/v3"
_SEALED_BYTES: Final = 16 * 1024 + 16


def is_minio(source: Endpoint) -> bool:
    """Whether the server is MinIO. A reverse proxy may have replaced its name. Raises S3Failure."""
    name = source.ask("list_buckets")["ResponseMetadata"]["HTTPHeaders"].get("server", "").lower()
    return "minio" in name or (name not in ("amazons3", "ringstead") and refuses_like_minio(source))


def refuses_like_minio(source: Endpoint) -> bool:
    """Whether a failed HEAD has MinIO's own header for the reason. Raises S3Failure."""
    with closing(source.send("HEAD", "/ringstead-import-probe/key")) as answer:
        return "x-minio-error-code" in answer.headers


def quota_bytes(source: Endpoint, bucket: str) -> int | None:
    """A bucket's quota; 0 if it has none, None if MinIO does not tell. Raises S3Failure."""
    with closing(source.send("GET", f"{_ADMIN}/get-bucket-quota", {"bucket": bucket})) as answer:
        try:
            found = json.loads(answer.read(64 * 1024))
            if answer.status != 200:
                return 0 if found.get("Code") == "XMinioAdminNoSuchQuotaConfiguration" else None
            return int(found.get("size") or found.get("quota") or 0) if found.get("quotatype") == "hard" else 0
        except (HTTPError, ValueError, AttributeError):
            return None


def inspect_bucket(source: Endpoint, bucket: str) -> Hints:
    """Have MinIO search its own drives for hidden keys, as `mc support inspect` does."""
    asked = {"volume": bucket, "file": f"**/*/{META}"}
    try:
        with closing(source.send("GET", f"{_ADMIN}/inspect-data", asked)) as answer, tempfile.TemporaryFile() as file:
            if answer.status != 200:
                return Hints(doubt=f"its admin API answers {answer.status} (the keys need admin:InspectData)")
            _decrypt(answer, file)
            with ZipFile(file) as archive:
                return search_archive(archive, bucket)
    except (S3Failure, HTTPError, OSError, ValueError, InvalidTag, BadZipFile) as error:
        return Hints(doubt=f"the search by its admin API failed: {str(error) or 'the answer is damaged'}")


def _decrypt(answer: Any, file: IO[bytes]) -> None:
    """The answer is a version byte, a key, and numbered pieces in AES-GCM, of which the last is flagged."""

    def nonce(number: int) -> bytes:
        return bytes(8) + number.to_bytes(4, "little")

    cipher = AESGCM(answer.read(33)[1:])
    tag, piece = cipher.encrypt(nonce(0), b"", None), answer.read(_SEALED_BYTES)
    for number in itertools.count(1):
        following = answer.read(_SEALED_BYTES)
        file.write(cipher.decrypt(nonce(number), piece, (b"\x00" if following else b"\x80") + tag))
        if not following:
            return
        if file.tell() > ARCHIVE_BYTES_MAX:
            raise ValueError("the metadata is larger than 1 GiB")
        piece = following
