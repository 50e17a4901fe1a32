"""The header by which `ringstead import` marks its requests (see proxy.store.imported).

    x-amz-ringstead-import: object    a write that gives way to a client's deletion; a listing of what is stored here alone
    x-amz-ringstead-import: ID        a write, or a delete marker, that becomes the version with this id

An id says when its version was written, so choosing one writes history: only those who manage the bucket may.
HeadBucket answers the header with the bucket's state, which also tells the import that this server understands it.
ListBuckets answers it with the storage classes that have a policy, separated by commas.
"""

from __future__ import annotations

from typing import Final

from proxy.s3.errors import invalid_argument
from proxy.store.bucket_settings.settings import MIGRATED, SOURCE
from proxy.store.model import Metadata
from proxy.store.version_names import parse_id

IMPORT: Final = b"x-amz-ringstead-import"
QUERY: Final = b"x-amz-ringstead-import-query"
"""See proxy.s3.objects.import_queries."""
YES: Final = "yes"
OBJECT: Final = b"object"
READY: Final = "ready"
READ_THROUGH: Final = "read-through"
FINISHED: Final = "finished"


def imported_timestamp(value: bytes) -> int:
    """`Conditions.imported` for a value of the header. Raises InvalidArgument."""
    timestamp = parse_id(value.decode("latin-1"))
    if not timestamp and value != OBJECT:
        raise invalid_argument(IMPORT.decode(), value.decode("latin-1"), "Expected 'object' or a version id.")
    return timestamp


def import_state(metadata: Metadata) -> str:
    """READY, READ_THROUGH or FINISHED, from a bucket's metadata."""
    return READ_THROUGH if SOURCE in metadata else FINISHED if MIGRATED in metadata else READY
