"""Changes of a bucket's settings, which lie in its metadata together with its tags.

A change is written even if a read shows it already, and waits even then. The read may have seen a failed attempt on one
replica, or an attempt whose own wait has not ended.
"""

from __future__ import annotations

from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.store.model import Metadata, NameInvalid
from proxy.store.store import ObjectStore


async def change_settings(store: ObjectStore, call: Call, changes: Metadata, settle_s: float = 0.0) -> None:
    """Set these, and remove those that are "". Raises InvalidRequest where there is no room for them.

    `settle_s`: then wait until no proxy uses older settings, which takes this long at most (`Catalogs.recall`).
    """
    try:
        await store.update_container(call.account, call.bucket, changes)
    except NameInvalid as error:  # by what the devices say of metadata that is too long
        message = "The bucket's settings and tags are longer than 64 KiB together."
        raise S3Error("InvalidRequest", message) from error
    await store.catalogs.recall(call.account, call.bucket, settle_s)
