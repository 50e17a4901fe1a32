"""Members of 0.1.0's ObjectStore, Waiter and BucketRegistry."""

from __future__ import annotations

from contextlib import suppress

from old_imports.members import extension
from proxy.identity.users import User
from proxy.s3.errors import S3Error
from proxy.store.bucket_names import BucketNames
from proxy.store.entry import unpack_manifest
from proxy.store.model import Manifest, Segment, StoreError
from proxy.store.replicas.quorum import Waiter, WriteResult
from proxy.store.store import ObjectStore


@extension
class _ObjectStore(ObjectStore):
    def drop_replaced(self, result: WriteResult, keep: Manifest | None = None) -> None:
        """Delete, in the background, the parts of a multipart upload that was replaced or deleted, except those to keep."""
        if result.replaced_manifest is None:
            return
        replaced = unpack_manifest(result.replaced_manifest)
        kept = set(keep.segments if keep is not None else ())
        if replaced.owned:
            self.cluster.start_soon(_delete, self, [segment for segment in replaced.segments if segment not in kept])


async def _delete(store: ObjectStore, segments: list[Segment]) -> None:
    for segment in segments:
        with suppress(StoreError):
            await store.delete_object(segment.account, segment.container, segment.name)


@extension
class _Waiter(Waiter):
    @property
    def decided(self) -> bool:
        """Whether `decide` was called."""
        return self._decided


@extension
class _BucketRegistry(BucketNames):
    async def locate(self, bucket: bytes, user: User) -> str:
        """The account of another project's bucket, for an administrator. Raises S3's NoSuchBucket or AccessDenied."""
        owner = await self.owner(bucket)
        if owner is None or owner == user.account:
            raise S3Error("NoSuchBucket", fields=(("BucketName", bucket.decode()),))
        if not user.admin:
            raise S3Error("AccessDenied")
        await self._store.ensure_account(owner)
        return owner
