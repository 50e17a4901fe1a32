"""Multipart uploads in progress, as objects of the store.

Problem: an upload lives for minutes to weeks, is driven by several connections at once, and ends in exactly one of two
ways. Its parts, once the upload is completed, are the object; deleting one of them then is data loss.

Idea: the upload *is* its marker (names in `proxy.store.upload_names`): its metadata is what the object will have, its body
who is completing it. Completing begins by claiming the marker with a conditional write, so of two completions, or of a
completion and an abort, one proceeds and the other is told to try again. A claim whose proxy died is taken over after
`completion_s_max`. Whatever fails gives the claim back. A claim only keeps requests out of each other's way: what stops a
completion that has lost it is `Fence`.

When an upload ends with parts to spare, it is noted (proxy.store.writes.leftover_segments), then the marker goes, then they
do. If whoever ends the upload dies, or a device is away, the expirer deletes the rest.

A marker names the creation of the bucket that it was begun in. Once that creation is deleted the upload is over, whether or
not the name has a new bucket. It is removed only when a majority holds that deletion: one on a minority may be undone.

Invariants:
- A part is deleted only on the proof of `proxy.store.writes.part_owners`.
- Nothing of an upload is visible outside these containers until its manifest is written.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import trio

from proxy.concurrency import for_each
from proxy.s3.errors import S3Error
from proxy.s3.objects.stray_parts import sweep_page
from proxy.s3.settings import S3Settings
from proxy.store.encryption.data_keys import customer_data_key
from proxy.store.envelope import Encryption, Envelope
from proxy.store.listings.catalogs import is_live, items_of
from proxy.store.model import (
    Conditions,
    ContainerNotEmpty,
    ListedObject,
    ListQuery,
    Metadata,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    PreconditionFailed,
    PutObjectRequest,
    StoreError,
    Unavailable,
)
from proxy.store.names import CONTAINER, ObjectName, container_key
from proxy.store.policies.policy import STORAGE_POLICY, Storage, unpack_policy
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.store.upload_names import UPLOAD_ID as UPLOAD_ID
from proxy.store.upload_names import (
    PartName,
    attempt_random_bytes,
    marker_key,
    marker_name,
    new_upload_id,
    part_bound,
    part_name,
    part_prefix,
    parts_container,
    split_marker,
    split_part,
    upload_random_bytes,
    uploads_container,
)
from proxy.store.writes.leftover_segments import Leftover, Take
from storage_node.device.files.catalog import FIRST_CREATED
from storage_node.timestamp import microseconds
from storage_node.wire.operations import Catalog

ALGORITHM = "sys:upload-algorithm"
CHECKSUM_TYPE = "sys:upload-checksum-type"
INITIATOR = "sys:upload-initiator"
OF_CIPHERTEXT = "sys:upload-ciphertext"
"""Its parts come encrypted from another site, and its marker has the envelope of the whole object."""
_PINNED_ETAG = "sys:upload-etag"
_BUCKET_CREATED = "sys:upload-bucket-created"
_OF_THE_UPLOAD = frozenset((ALGORITHM, CHECKSUM_TYPE, INITIATOR, OF_CIPHERTEXT, _PINNED_ETAG, _BUCKET_CREATED))

_DROP_BATCH = 100
"""Parts that are deleted between two chances to stop."""
_PAGE = 1000
_OPEN = b""
_CLAIM_RANDOM_BYTES = 16
_GIVE_BACK_S = 5.0
_CLAIMED_WAIT_S = 0.05
"""Between two looks at an upload that is being ended."""


@dataclass(frozen=True, slots=True)
class Upload:
    """An upload in progress."""

    account: str
    bucket: bytes
    key: bytes
    upload_id: bytes
    marker: ObjectInfo

    @property
    def target(self) -> ObjectName:
        """The object that it will become."""
        return ObjectName(self.account, self.bucket, self.key)

    @property
    def bucket_created(self) -> int:
        """A timestamp at which its bucket existed: the creation, or for a marker that does not say, the marker's own."""
        return int(self.marker.metadata.get(_BUCKET_CREATED, self.marker.timestamp))

    def outlived(self, bucket: Catalog | None) -> bool:
        """Whether the bucket that it was begun in has been deleted, by this catalog. A deletion that was undone is none."""
        if bucket is None or bucket.deleted_timestamp < self.bucket_created:
            return False
        first = items_of(bucket).get(FIRST_CREATED) if is_live(bucket) else None
        return first is None or int(first) > self.bucket_created

    @property
    def algorithm(self) -> str:
        """The checksum that its parts have ("crc32"); "" where none was chosen."""
        return self.marker.metadata.get(ALGORITHM, "")

    @property
    def checksum_type(self) -> str:
        """FULL_OBJECT or COMPOSITE; "" where there is no checksum."""
        return self.marker.metadata.get(CHECKSUM_TYPE, "")

    @property
    def pinned_etag(self) -> str:
        """The etag of the object that an earlier completion may have stored; "" if none got that far."""
        return self.marker.metadata.get(_PINNED_ETAG, "")

    def with_pin(self, etag: str) -> Upload:
        """The upload as the next write of its marker will store it."""
        metadata = {name: value for name, value in self.marker.metadata.items() if name != _PINNED_ETAG}
        return replace(self, marker=replace(self.marker, metadata=metadata | ({_PINNED_ETAG: etag} if etag else {})))

    @property
    def object_metadata(self) -> dict[str, str]:
        """What the completed object will have."""
        return {name: value for name, value in self.marker.metadata.items() if name not in _OF_THE_UPLOAD}

    @property
    def part_storage(self) -> Storage:
        """How its parts are stored. Their container is internal and has no policy; the class is the manifest's alone."""
        return Storage(self.marker.storage.policy)

    def encryption(self, customer_key: bytes | None) -> Encryption | None:
        """How its parts are encrypted. Raises EncryptionRefused unless it was begun with this key, or both are none."""
        customer_data_key(self.marker, customer_key)
        envelope = self.marker.envelope
        return None if envelope is None else replace(envelope.encryption, customer_key=customer_key)

    @property
    def claimed(self) -> bool:
        """Whether somebody is completing it, or was."""
        return self.marker.size_bytes > 0


@dataclass(frozen=True, slots=True)
class Part:
    """One attempt at a part that was stored whole."""

    number: int
    name: bytes
    etag: str
    size_bytes: int
    timestamp: int
    algorithm: str
    """The algorithm of its checksum, in capitals as listings have it; "" for none."""


class Fence:
    """Keeps a completion that has lost its claim from storing anything.

    `confirm` belongs in the manifest's `PutObjectRequest`. It runs while the object is locked, and the devices refuse the
    manifest once that lock is gone.
    """

    def __init__(self, uploads: UploadStore, claimed: Upload, etag: str) -> None:
        self._uploads = uploads
        self._etag = etag
        self.claimed = claimed
        """The claim as it was written last."""

    async def confirm(self) -> None:
        """Renew the claim and pin the etag. Raises as `UploadStore.claim`."""
        self.claimed = await self._uploads.pin(self.claimed, self._etag)


class UploadStore:
    """Uploads and their parts. `now_us` is the wall clock, `random_bytes` gives so many random bytes."""

    def __init__(
        self,
        store: ObjectStore,
        settings: S3Settings,
        now_us: Callable[[], int],
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._store = store
        self._settings = settings
        self._now_us = now_us
        self._random_bytes = random_bytes

    # -------------------------------------------------------------------------------------------------------- uploads

    async def create(
        self,
        account: str,
        bucket: bytes,
        key: bytes,
        content_type: str,
        metadata: Metadata,
        envelope: Envelope | None = None,
        storage: Storage | None = None,
    ) -> bytes:
        """Begin an upload; its id. Raises NoSuchContainer if the bucket is not there.

        The marker remembers `storage`, or else the bucket's policy, for the parts and the manifest.
        """
        info = await self._store.head_container(account, bucket, totals=False)
        storage = storage or Storage(unpack_policy(info.metadata.get(STORAGE_POLICY, "")))
        if not info.consistency.degraded:
            metadata = {**metadata, _BUCKET_CREATED: str(info.timestamp)}
        upload_id = new_upload_id(self._now_us(), self._random_bytes(upload_random_bytes()))
        container = uploads_container(bucket)
        request = PutObjectRequest(content_type, metadata, envelope=envelope, storage=storage, exempt=True)
        try:
            await self._store.put_object(account, container, marker_name(key, upload_id), BytesBody(_OPEN), request)
        except NoSuchContainer:
            await self._store.create_container(account, container, {})
            await self._store.create_container(account, parts_container(bucket), {})
            await self._store.put_object(account, container, marker_name(key, upload_id), BytesBody(_OPEN), request)
        return upload_id

    async def find(self, account: str, bucket: bytes, key: bytes, upload_id: bytes) -> Upload | None:
        """The upload; None where it is not in progress. Raises NoSuchContainer if the bucket is not there."""
        upload = await self.find_marker(account, bucket, key, upload_id)
        if upload is not None:
            known = self._store.cached_settings(account, bucket)
            if known is not None and known.created <= upload.bucket_created:
                return upload
            if not upload.outlived(await self._store.certain_catalog(CONTAINER, container_key(account, bucket))):
                return upload
        await self._store.head_container(account, bucket, totals=False)
        return None

    async def find_marker(self, account: str, bucket: bytes, key: bytes, upload_id: bytes) -> Upload | None:
        """The upload, even if its bucket was deleted; None if it has no marker."""
        try:
            marker = await self._store.head_object(account, uploads_container(bucket), marker_name(key, upload_id))
        except (NoSuchObject, NoSuchContainer):
            return None
        return Upload(account, bucket, key, upload_id, marker)

    async def bucket_catalog(self, account: str, bucket: bytes) -> Catalog | None:
        """The bucket's creation and deletion, for ending its uploads. Raises Unavailable while a deletion is in doubt."""
        return await self._store.catalogs.settled_catalog(CONTAINER, container_key(account, bucket))

    async def claim(self, upload: Upload) -> Upload:
        """Take the upload for ending it. Raises SlowDown while another holds it, NoSuchUpload if it is over."""
        if upload.claimed and not self._claim_is_old(upload):
            raise S3Error("SlowDown", "Another request is completing this upload. Please try again.")
        return await self._rewrite(upload, self._random_bytes(_CLAIM_RANDOM_BYTES))

    async def pin(self, claimed: Upload, etag: str) -> Upload:
        """Record that an object with this etag is about to be stored, and renew the claim. Raises as `claim`."""
        return await self._rewrite(claimed.with_pin(etag), self._random_bytes(_CLAIM_RANDOM_BYTES))

    def _claim_is_old(self, upload: Upload) -> bool:
        """Whether whoever claimed the upload counts as dead. A wrong clock can only make a completion fail."""
        now_us = self._now_us()  # 0 in a daemon that does not know the majority's time
        return now_us > 0 and abs(now_us - upload.marker.modified_us) >= self._settings.completion_s_max * 1_000_000

    async def give_back(self, upload: Upload) -> None:
        """Let go of a claim after a failure; what cannot be let go of is taken over later."""
        with trio.move_on_after(_GIVE_BACK_S) as scope:
            scope.shield = True
            try:
                await self._rewrite(upload, _OPEN)
            except (S3Error, StoreError):
                return

    async def _rewrite(self, upload: Upload, body: bytes) -> Upload:
        """The marker with another body, if it is still the one that `upload` was read from."""
        marker = upload.marker
        request = PutObjectRequest(
            marker.content_type,
            marker.metadata,
            _unchanged(marker),
            envelope=marker.envelope,
            storage=marker.storage,
            exempt=True,
        )
        name = marker_name(upload.key, upload.upload_id)
        try:
            written = await self._store.put_object(
                upload.account, uploads_container(upload.bucket), name, BytesBody(body), request
            )
        except NoSuchObject:
            raise S3Error("NoSuchUpload", fields=(("UploadId", upload.upload_id.decode()),)) from None
        except PreconditionFailed:
            raise S3Error("SlowDown", "Another request is completing this upload. Please try again.") from None
        return Upload(upload.account, upload.bucket, upload.key, upload.upload_id, written)

    async def end(self, upload: Upload, unused: Sequence[Part] = ()) -> bool:
        """Remove the marker of an upload that is claimed; False if the claim was lost.

        If any parts may be `unused`, all that no manifest names are deleted, now or later. Raises StoreError where it is not
        known whether the marker is gone.
        """
        noted = await self._note(upload, upload.marker.timestamp) if unused else None
        if not await self._remove_marker(upload):
            return False
        if noted is not None:
            await self._clear(upload, noted)
        return True

    async def discard(self, upload: Upload, take: Take = trio.lowlevel.checkpoint) -> None:
        """Remove an upload that has outlived its bucket, whoever holds its claim. Raises StoreError."""
        noted = await self._note(upload, upload.marker.timestamp)
        await self.drop(upload.account, uploads_container(upload.bucket), marker_name(upload.key, upload.upload_id))
        await self._clear(upload, noted, take)

    async def _note(self, upload: Upload, timestamp: int) -> Leftover:
        leftover = Leftover(marker_key(upload.target, upload.upload_id), timestamp)
        await self._store.leftover_segments.note_segments(leftover, ())
        return leftover

    async def _clear(self, upload: Upload, noted: Leftover, take: Take = trio.lowlevel.checkpoint) -> None:
        """Delete the unused parts of an upload that has ended, if that can be done now. Otherwise the expirer does."""
        with suppress(StoreError):
            unused = await self._store.leftover_segments.unused(noted)
            if unused is not None:
                names = [segment.name for segment in unused]
                for start in range(0, len(names), _DROP_BATCH):
                    await take()
                    await self.drop_parts(upload.account, upload.bucket, names[start : start + _DROP_BATCH])
                await self._store.leftover_segments.forget(noted)

    async def _remove_marker(self, upload: Upload) -> bool:
        """Delete the marker as it was claimed; False if somebody else has changed it."""
        try:
            await self._store.delete_object(
                upload.account,
                uploads_container(upload.bucket),
                marker_name(upload.key, upload.upload_id),
                _unchanged(upload.marker),
            )
        except (PreconditionFailed, NoSuchObject, NoSuchContainer):
            return False
        return True

    async def abort(self, upload: Upload) -> bool:
        """Remove an upload and its parts; False if another ended it first. Raises SlowDown while one is completing it."""
        claimed = await self.claim(upload)
        try:
            return await self.finish(claimed)
        except BaseException:
            await self.give_back(claimed)
            raise

    async def finish(self, claimed: Upload) -> bool:
        """Remove a claimed upload with all parts but those that its object consists of, if it has become one.

        False if the claim was lost. Raises StoreError.
        """
        return await self.end(claimed, await self.attempts(claimed))

    async def parts_in_use(self, upload: Upload) -> set[bytes]:
        """The parts that the key's object and its listed versions consist of now. Raises Unavailable."""
        return await self._store.leftover_segments.owners.in_use(upload.target)

    # ---------------------------------------------------------------------------------------------------------- parts

    async def ensure_parts(self, upload: Upload) -> None:
        """Create the container for parts if it is missing: the deletion of an earlier bucket may have taken it."""
        try:
            await self._store.ensure_container(upload.account, parts_container(upload.bucket))
        except NoSuchContainer:
            await self._store.create_container(upload.account, parts_container(upload.bucket), {})

    def new_part_name(self, upload: Upload, number: int) -> bytes:
        """A name for a new attempt at a part."""
        random = self._random_bytes(attempt_random_bytes())
        return part_name(upload.key, upload.upload_id, number, self._now_us(), random)

    async def attempts(
        self, upload: Upload, after_number: int = 0, number_count: int | None = None, *, certain: bool = False
    ) -> list[Part]:
        """The attempts at the parts behind number `after_number`, by number and then by age.

        With `number_count` no more than are needed to know so many numbers in full, and whether there are others.
        `certain`: raises Unavailable unless a majority lists them.
        """
        container = parts_container(upload.bucket)
        prefix = part_prefix(upload.key, upload.upload_id)
        marker = part_bound(upload.key, upload.upload_id, after_number) if after_number else b""
        found: list[Part] = []
        numbers: set[int] = set()
        truncated = True
        while truncated and (number_count is None or len(numbers) <= number_count):
            query = ListQuery(prefix=prefix, marker=marker, limit=_PAGE)
            try:
                page = await self._store.list_objects(upload.account, container, query)
            except NoSuchContainer:
                break
            if certain and page.container.consistency.degraded:
                raise Unavailable("too few replicas of the listing of parts answer; retry")
            for item in page.items:
                name = split_part(item.name) if isinstance(item, ListedObject) else None
                if isinstance(item, ListedObject) and name is not None:
                    found.append(_part(item, name))
                    numbers.add(name.number)
            truncated, marker = page.truncated, page.next_marker
        return found

    async def settle_part(self, upload: Upload, part: bytes) -> bool:
        """Find out whether the upload of a newly stored part is still there, or was completed with it.

        If not, the part is deleted, now or later. Whoever holds the upload's claim may have listed its parts before this
        one came, so it is waited for.
        """
        while found := await self.find(upload.account, upload.bucket, upload.key, upload.upload_id):
            if not found.claimed or self._claim_is_old(found):
                return True
            await trio.sleep(_CLAIMED_WAIT_S)
        await self._clear(upload, await self._note(upload, self._store.cluster.clock.stamp()))
        return part in await self.parts_in_use(upload)

    async def drop_parts(self, account: str, bucket: bytes, names: Iterable[bytes]) -> None:
        """Delete these attempts. The caller has to know that no manifest can name them."""
        container = parts_container(bucket)
        await for_each(names, lambda name: self.drop(account, container, name), self._settings.part_concurrency)

    async def drop_all(self, account: str, bucket: bytes, take: Take = trio.lowlevel.checkpoint) -> None:
        """Delete what a deleted bucket has left: its uploads, stray parts, and their containers. Raises StoreError.

        Uploads and objects of a newer bucket of that name are not touched.
        """
        catalog = await self.bucket_catalog(account, bucket)
        if catalog is None:
            return
        marker, truncated = b"", True
        while truncated:
            items, truncated = await self.list_markers(account, bucket, b"", marker)
            for item in items:
                marker = item.name
                await take()
                upload = await self.find_listed(account, bucket, item.name)
                if upload is not None and upload.outlived(catalog):
                    await self.discard(upload, take)
        if is_live(catalog):
            return
        marker = b""
        while self._store.leftover_segments.owners.reaches_every_device():
            swept = await sweep_page(self._store, account, bucket, marker, take, self._settings.part_concurrency)
            if not (marker := swept.next_marker):
                break
        with suppress(ContainerNotEmpty):
            # The markers' container goes last: the aborter finds the bucket by it.
            for container in (parts_container(bucket), uploads_container(bucket)):
                catalog = await self.bucket_catalog(account, bucket)
                if catalog is not None and not is_live(catalog):
                    with suppress(NoSuchContainer):
                        await self._store.delete_container(account, container)

    async def find_listed(self, account: str, bucket: bytes, name: bytes) -> Upload | None:
        """`find_marker` for a listed marker. Removes the row of one that was deleted."""
        upload = await self.find_marker(account, bucket, *split_marker(name))
        if upload is None:
            await self._store.list_again(ObjectName(account, uploads_container(bucket), name).key)
        return upload

    async def drop(self, account: str, container: bytes, name: bytes) -> None:
        """Delete a marker or a part, if it is there."""
        try:
            await self._store.delete_object(account, container, name)
        except (NoSuchObject, NoSuchContainer):
            return

    async def list_markers(
        self, account: str, bucket: bytes, prefix: bytes, marker: bytes
    ) -> tuple[list[ListedObject], bool]:
        """The next markers behind `marker`, by key and then by age, and whether there are more behind them."""
        try:
            query = ListQuery(prefix=prefix, marker=marker, limit=_PAGE)
            page = await self._store.list_objects(account, uploads_container(bucket), query)
        except NoSuchContainer:
            return [], False
        return [item for item in page.items if isinstance(item, ListedObject)], page.truncated


def newest_attempts(parts: Iterable[Part]) -> list[Part]:
    """The last stored attempt of each part, ordered by part number."""
    newest: dict[int, Part] = {}
    for part in parts:
        held = newest.get(part.number)
        if held is None or part.timestamp > held.timestamp:
            newest[part.number] = part
    return [newest[number] for number in sorted(newest)]


def modified_us(part: Part) -> int:
    """Return when the part was stored, in microseconds since 1970."""
    return microseconds(part.timestamp)


def _unchanged(marker: ObjectInfo) -> Conditions:
    """Return conditions that match only this very write of the marker.

    Its etag is not enough: all unclaimed markers have the same.
    """
    return Conditions(if_match=(marker.etag,), if_state=(marker.timestamp, marker.meta_timestamp))


def _part(item: ListedObject, name: PartName) -> Part:
    return Part(name.number, item.name, item.etag, item.size_bytes, item.timestamp, item.checksum_algorithm)
