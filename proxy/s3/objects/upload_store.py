"""Multipart uploads in progress, as objects of the store.

Problem: an upload lives for minutes to weeks, is driven by several connections at once, and ends in exactly one of two
ways. Its parts, once the upload is completed, are the object; deleting one of them then is data loss.

Idea: the upload *is* its marker (names in `proxy.store.upload_names`): its metadata is what the object will have, its body
who is completing it. Completing begins by claiming the marker with a conditional write, so of two completions, or of a
completion and an abort, one proceeds and the other is told to try again. A claim whose proxy died is taken over after
`completion_s_max`. Whatever fails gives the claim back.

Parts that nobody will need (attempts that were not chosen, all parts of an aborted upload) are noted under the marker
(proxy.store.leftover_segments), then the marker goes, then they do: if whoever ends the upload dies, the expirer
deletes the rest.

Invariants:
- A part is deleted only after the marker of its upload, and only if it is in no manifest.
- Nothing of an upload is visible outside these containers until its manifest is written.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import trio

from proxy.concurrency import for_each
from proxy.s3.errors import S3Error
from proxy.s3.settings import S3Settings
from proxy.store.encryption.data_keys import customer_data_key
from proxy.store.entry import unpack_manifest
from proxy.store.envelope import Encryption, Envelope
from proxy.store.leftover_segments import Leftover
from proxy.store.model import (
    Conditions,
    ListedObject,
    ListQuery,
    Metadata,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    PreconditionFailed,
    PutObjectRequest,
    Segment,
    StoreError,
)
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_certainly
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.store.upload_names import (
    PartName,
    attempt_random_bytes,
    marker_name,
    new_upload_id,
    part_bound,
    part_name,
    part_prefix,
    parts_container,
    split_part,
    upload_random_bytes,
    uploads_container,
)
from proxy.store.version_names import versions_container
from storage_node.timestamp import microseconds

ALGORITHM = "sys:upload-algorithm"
CHECKSUM_TYPE = "sys:upload-checksum-type"
INITIATOR = "sys:upload-initiator"
UPLOAD_ID = "sys:upload-id"
"""On the completed object: which upload made it, so that a repeated completion is recognised."""
_PINNED_ETAG = "sys:upload-etag"
_OF_THE_UPLOAD = frozenset((ALGORITHM, CHECKSUM_TYPE, INITIATOR, _PINNED_ETAG))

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
    def algorithm(self) -> str:
        """The checksum that its parts have ("crc32"); "" where none was chosen."""
        return self.marker.metadata.get(ALGORITHM, "")

    @property
    def checksum_type(self) -> str:
        """FULL_OBJECT or COMPOSITE; "" where there is no checksum."""
        return self.marker.metadata.get(CHECKSUM_TYPE, "")

    @property
    def pinned_etag(self) -> str:
        """Of the version that an earlier completion may have stored; "" if none got that far."""
        return self.marker.metadata.get(_PINNED_ETAG, "")

    def with_pin(self, etag: str) -> Upload:
        """The upload as the next write of its marker will store it."""
        metadata = {name: value for name, value in self.marker.metadata.items() if name != _PINNED_ETAG}
        return replace(self, marker=replace(self.marker, metadata=metadata | ({_PINNED_ETAG: etag} if etag else {})))

    @property
    def object_metadata(self) -> dict[str, str]:
        """What the completed object will have."""
        return {name: value for name, value in self.marker.metadata.items() if name not in _OF_THE_UPLOAD}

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
    """Of its checksum, in capitals as listings have it; "" for none."""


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
    ) -> bytes:
        """Begin an upload; its id. Raises NoSuchContainer if the bucket is not there."""
        await self._store.head_container(account, bucket)
        upload_id = new_upload_id(self._now_us(), self._random_bytes(upload_random_bytes()))
        container = uploads_container(bucket)
        request = PutObjectRequest(content_type, metadata, envelope=envelope)
        try:
            await self._store.put_object(account, container, marker_name(key, upload_id), BytesBody(_OPEN), request)
        except NoSuchContainer:
            await self._store.create_container(account, container, {})
            await self._store.create_container(account, parts_container(bucket), {})
            await self._store.put_object(account, container, marker_name(key, upload_id), BytesBody(_OPEN), request)
        return upload_id

    async def find(self, account: str, bucket: bytes, key: bytes, upload_id: bytes) -> Upload | None:
        """The upload; None where it is not in progress. Raises NoSuchContainer if the bucket is not there."""
        try:
            marker = await self._store.head_object(account, uploads_container(bucket), marker_name(key, upload_id))
        except (NoSuchObject, NoSuchContainer):
            await self._store.head_container(account, bucket)
            return None
        return Upload(account, bucket, key, upload_id, marker)

    async def claim(self, upload: Upload) -> Upload:
        """Take the upload for ending it. Raises SlowDown while another holds it, NoSuchUpload if it is over."""
        if upload.claimed and not self._claim_is_old(upload):
            raise S3Error("SlowDown", "Another request is completing this upload. Please try again.")
        return await self._rewrite(upload, self._random_bytes(_CLAIM_RANDOM_BYTES))

    async def pin(self, claimed: Upload, etag: str) -> Upload:
        """Record that a version with this etag is about to be stored, and renew the claim. Raises as `claim`."""
        return await self._rewrite(claimed.with_pin(etag), self._random_bytes(_CLAIM_RANDOM_BYTES))

    def _claim_is_old(self, upload: Upload) -> bool:
        """Whether whoever claimed the upload counts as dead."""
        return self._now_us() - upload.marker.modified_us >= self._settings.completion_s_max * 1_000_000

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
            marker.content_type, marker.metadata, Conditions(if_match=(marker.etag,)), envelope=marker.envelope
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
        """Remove the marker of an upload that is claimed, and parts that nobody will need; False if the claim was lost.

        Raises StoreError where it is not known whether the marker is gone. Parts that can't be removed now go later.
        """
        container = parts_container(upload.bucket)
        noted = None
        if unused:
            segments = [Segment(upload.account, container, part.name, part.size_bytes, part.etag) for part in unused]
            key = ObjectName(
                upload.account, uploads_container(upload.bucket), marker_name(upload.key, upload.upload_id)
            ).key
            noted = Leftover(key, upload.marker.timestamp)
            await self._store.leftover_segments.note_segments(noted, segments)
        if not await self._remove_marker(upload):
            if noted is not None:
                await self._store.leftover_segments.forget(noted)
            return False
        if noted is not None:
            with suppress(StoreError):
                await self.drop_parts(upload.account, upload.bucket, [part.name for part in unused])
                await self._store.leftover_segments.forget(noted)
        return True

    async def _remove_marker(self, upload: Upload) -> bool:
        """Delete the marker as it was claimed; False if somebody else has changed it."""
        try:
            await self._store.delete_object(
                upload.account,
                uploads_container(upload.bucket),
                marker_name(upload.key, upload.upload_id),
                Conditions(if_match=(upload.marker.etag,)),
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
        attempts = await self.attempts(claimed)
        used = await self.parts_in_use(claimed)
        return await self.end(claimed, [part for part in attempts if part.name not in used])

    async def parts_in_use(self, upload: Upload) -> set[bytes]:
        """The parts that the key's object and versions consist of: the upload's, if a completion died before its end."""
        used: set[bytes] = set()
        for key in await self._keys_of_object(upload):
            version = await find_certainly(self._store.cluster, key)
            if version.entry is not None and not version.entry.deleted and version.entry.manifest:
                used.update(
                    segment.name for segment in unpack_manifest(await self._store.read_version(version)).segments
                )
        return used

    async def _keys_of_object(self, upload: Upload) -> set[bytes]:
        """Where the upload's object may be stored: under the plain name, or as any multipart version."""
        target = ObjectName(upload.account, upload.bucket, upload.key)
        keys = {target.key}
        beside = versions_container(upload.bucket)
        marker, truncated = b"", True
        with suppress(NoSuchContainer):
            while truncated:
                query = ListQuery(upload.key + b"\x00", marker=marker, limit=_PAGE)
                page = await self._store.list_objects(upload.account, beside, query)
                rows = [row for row in page.items if isinstance(row, ListedObject) and "-" in row.etag]
                keys.update(
                    ObjectName(upload.account, beside, row.name).key for row in rows if row.name != query.prefix
                )
                marker, truncated = page.next_marker, page.truncated
            keys.add((await self._store.versions.newest(target, certain=True)).key)  # its row may be missing
        return keys

    # ---------------------------------------------------------------------------------------------------------- parts

    def new_part_name(self, upload: Upload, number: int) -> bytes:
        """A name for a new attempt at a part."""
        random = self._random_bytes(attempt_random_bytes())
        return part_name(upload.key, upload.upload_id, number, self._now_us(), random)

    async def attempts(self, upload: Upload, after_number: int = 0, number_count: int | None = None) -> list[Part]:
        """The attempts at the parts behind number `after_number`, by number and then by age.

        With `number_count` no more than are needed to know so many numbers in full, and whether there are others.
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
            for item in page.items:
                name = split_part(item.name) if isinstance(item, ListedObject) else None
                if isinstance(item, ListedObject) and name is not None:
                    found.append(_part(item, name))
                    numbers.add(name.number)
            truncated, marker = page.truncated, page.next_marker
        return found

    async def settle_part(self, upload: Upload, part: bytes) -> bool:
        """After a part was stored: whether its upload is still there, or was completed with it.

        If not, the part is deleted: nobody would ever do it again. Whoever holds the upload's claim may have listed its
        parts before this one came, so it is waited for.
        """
        while found := await self.find(upload.account, upload.bucket, upload.key, upload.upload_id):
            if not found.claimed or self._claim_is_old(found):
                return True
            await trio.sleep(_CLAIMED_WAIT_S)
        try:
            info = await self._store.head_object(upload.account, upload.bucket, upload.key)
            manifest = info.manifest
        except NoSuchObject:
            manifest = None
        if manifest is not None and any(segment.name == part for segment in manifest.segments):
            return True
        await self.drop_parts(upload.account, upload.bucket, (part,))
        return False

    async def drop_parts(self, account: str, bucket: bytes, names: Iterable[bytes]) -> None:
        """Delete these attempts."""
        container = parts_container(bucket)
        await for_each(names, lambda name: self.drop(account, container, name), self._settings.part_concurrency)

    async def drop_all(self, account: str, bucket: bytes) -> None:
        """Delete everything of a bucket that is gone: uploads in progress and parts that were left."""
        for container in (uploads_container(bucket), parts_container(bucket)):
            await self._drop_container(account, container)

    async def _drop_container(self, account: str, container: bytes) -> None:
        while True:
            try:
                page = await self._store.list_objects(account, container, ListQuery(limit=_PAGE))
            except NoSuchContainer:
                return
            names = [item.name for item in page.items if isinstance(item, ListedObject)]
            if not names:
                break
            await for_each(names, lambda name: self.drop(account, container, name), self._settings.part_concurrency)
        try:
            await self._store.delete_container(account, container)
        except StoreError:
            return  # a part that was still under way; whoever creates this bucket again cleans up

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
    """Of each number the attempt that was stored last, by number."""
    newest: dict[int, Part] = {}
    for part in parts:
        held = newest.get(part.number)
        if held is None or part.timestamp > held.timestamp:
            newest[part.number] = part
    return [newest[number] for number in sorted(newest)]


def modified_us(part: Part) -> int:
    """When the part was stored, microseconds since 1970."""
    return microseconds(part.timestamp)


def _part(item: ListedObject, name: PartName) -> Part:
    return Part(name.number, item.name, item.etag, item.size_bytes, item.timestamp, item.checksum_algorithm)
