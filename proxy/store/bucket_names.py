"""Who owns a bucket's name.

Problem: S3 bucket names are one name space for all users, while containers live in accounts, where two projects may use
the same name (and do, through Swift).

Idea: a claim, one stored record per bucket name in a reserved account, holding the owner's account. Of two racing creators
one gets it.

A proxy that dies between claim and container leaves a claim without a bucket. It does no harm to its owner, whose next
attempt finds it; another user may take it over once it is old and there is still no bucket behind it.

A bucket can be created again while its deletion is still about to release the name. So the creator claims once more after it
has created the container, and the deleter looks for a bucket once more after it has released.

Invariants: a name has one owner at a time; a claim is released only by its owner, after the bucket is gone.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from proxy.store.listings.catalogs import is_live
from proxy.store.model import Unavailable
from proxy.store.names import CONTAINER, RESERVED_ACCOUNT, ObjectName, container_key
from proxy.store.records.ballots import RecordChanged
from proxy.store.store import ObjectStore
from storage_node.timestamp import microseconds

CLAIMS = b"\x00buckets"
STALE_CLAIM_US = 3600 * 1_000_000
"""A claim without a bucket for so long is abandoned."""
_ATTEMPTS = 4


class BucketNames:
    """Claims on bucket names. `now_us` gives the wall clock in microseconds."""

    def __init__(self, store: ObjectStore, now_us: Callable[[], int]) -> None:
        self._store = store
        self._now_us = now_us

    async def owner(self, bucket: bytes) -> str | None:
        """The account that owns the name; None if nobody does. Raises Unavailable."""
        data = (await self._store.records.read(_claim_of(bucket))).data
        return None if data is None else data.decode()

    async def owners(self) -> set[str]:
        """The accounts that own a name. Claims of one account have one ETag, so one of them is read. Raises Unavailable."""
        samples = {etag: name for name, etag in (await self._store.records.etags(RESERVED_ACCOUNT, CLAIMS)).items()}
        return {owner for name in samples.values() if (owner := await self.owner(name.encode()))}

    async def claim(self, bucket: bytes, account: str) -> str:
        """Claim the name for `account`; the account that owns it now, which may be another. Raises Unavailable."""
        records = self._store.records
        for _ in range(_ATTEMPTS):
            claim = await records.read(_claim_of(bucket))
            if claim.data is not None:
                owner = claim.data.decode()
                is_recent = self._now_us() - microseconds(claim.timestamp) < STALE_CLAIM_US
                if owner == account or is_recent or await self._has_bucket(owner, bucket):
                    return owner
            with suppress(RecordChanged):
                await records.replace(_claim_of(bucket), claim.etag, account.encode(), "text/plain")
                return account
        raise Unavailable("other requests keep creating and deleting a bucket of this name; retry")

    async def release(self, bucket: bytes, account: str) -> None:
        """Give the name up, if it is the account's."""
        claim = await self._store.records.read(_claim_of(bucket))
        if claim.data == account.encode():
            with suppress(RecordChanged):
                await self._store.records.replace(_claim_of(bucket), claim.etag, None)

    async def release_deleted(self, bucket: bytes, account: str) -> None:
        """Give up the name of a deleted bucket, unless the account has created it again."""
        if not await self._has_bucket(account, bucket):
            await self.release(bucket, account)
            await self.claim_if_used(bucket, account)

    async def claim_if_used(self, bucket: bytes, account: str) -> None:
        """Claim the name again if the account has such a bucket. Call it after a release that may have come too late."""
        if await self._has_bucket(account, bucket):
            await self.claim(bucket, account)

    async def _has_bucket(self, account: str, bucket: bytes) -> bool:
        catalog = await self._store.certain_catalog(CONTAINER, container_key(account, bucket))
        return catalog is not None and is_live(catalog)


def _claim_of(bucket: bytes) -> ObjectName:
    return ObjectName(RESERVED_ACCOUNT, CLAIMS, bucket)
