"""The headers of object lock: retention and legal hold of a version, asked for by a write and shown by reads.

Source: API_PutObject and API_HeadObject of the Amazon S3 API Reference.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from proxy.http.message import HeaderList
from proxy.s3.dates import iso_date
from proxy.s3.errors import S3Error, invalid_argument
from proxy.store.bucket_settings.object_lock import (
    LEGAL_HOLD,
    MODES,
    RETENTION,
    Retention,
    pack_retention,
    retention_of,
)
from proxy.store.bucket_settings.object_lock import moment as moment
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.model import Metadata
from storage_node.timestamp import wall_clock_us

MODE: Final = b"x-amz-object-lock-mode"
UNTIL: Final = b"x-amz-object-lock-retain-until-date"
HOLD: Final = b"x-amz-object-lock-legal-hold"


def check_lockable(settings: ContainerSettings) -> None:
    """Refuse a bucket whose versions can't be locked. Raises InvalidRequest."""
    if settings.object_lock is None:
        raise S3Error("InvalidRequest", "Bucket is missing Object Lock Configuration")


def lock_metadata(
    settings: ContainerSettings, headers: Mapping[bytes, bytes], now_us: Callable[[], int] = wall_clock_us
) -> dict[str, str]:
    """The retention and legal hold that a write asks for. Raises InvalidArgument, InvalidRequest."""
    mode, until, hold = headers.get(MODE), headers.get(UNTIL), headers.get(HOLD)
    if mode is until is hold is None:
        return {}
    metadata: dict[str, str] = {}
    if (mode is None) != (until is None):
        message = f"{MODE.decode()} and {UNTIL.decode()} must both be supplied"
        raise S3Error("InvalidRequest", message)
    if mode is not None and until is not None:
        name = mode.decode("latin-1")
        if name not in MODES:
            raise invalid_argument(MODE.decode(), name, "Unknown wormMode directive.")
        until_us = moment(until.decode("latin-1"))
        if until_us is None or until_us <= now_us():
            message = (
                "The retain until date must be in the future!"
                if until_us
                else "The retain until date is not a valid date"
            )
            raise invalid_argument(UNTIL.decode(), until.decode("latin-1"), message)
        metadata[RETENTION] = pack_retention(Retention(name, until_us))
    if hold is not None:
        if hold not in (b"ON", b"OFF"):
            raise invalid_argument(HOLD.decode(), hold.decode("latin-1"), "Legal Hold must be either of 'ON' or 'OFF'")
        metadata[LEGAL_HOLD] = hold.decode()
    check_lockable(settings)
    return metadata


def lock_headers(metadata: Metadata) -> HeaderList:
    """What GET and HEAD say of a version's locks."""
    headers: HeaderList = []
    retention = retention_of(metadata)
    if retention is not None:
        headers.append((MODE, retention.mode.encode()))
        headers.append((UNTIL, iso_date(retention.until_us).encode()))
    if LEGAL_HOLD in metadata:
        headers.append((HOLD, metadata[LEGAL_HOLD].encode()))
    return headers
