"""CompleteMultipartUpload: from parts to an object.

Problem: the client names parts and etags; the answer must be an object of exactly those, once, also when the client asks
twice because the first answer was lost, when two clients ask at once, and when this proxy dies at any line.

Idea: claim the upload, choose the parts (pure), make the manifest, write it, remove the marker, delete what was not chosen.
Until the manifest is written nothing has changed and a failure gives the claim back. After it the object exists and says
which upload it came from, so a repeated request finds it and gets the same answer.

The manifest is written under the object's lock, and the claim is renewed while that is held (`Fence`). So a completion
that has lost its claim stores nothing, however long it has stalled.

A write that fails may have stored its manifest all the same. With versioning, a retry then makes a second version from the
same upload. Versions that share parts are found by their etag (proxy.store.writes.part_owners), so the renewal pins the etag
in the marker, and a retry with other parts is refused.

The etag is the MD5 of the parts' MD5s, "-", and their number. The checksum is either of the parts' checksums likewise
(COMPOSITE) or that of the whole object, combined from the parts' without reading them (FULL_OBJECT). An upload that was
begun without an algorithm may still end with a checksum: it is verified, and kept, if the parts came with that algorithm.

Source: API_CompleteMultipartUpload of the Amazon S3 API Reference; "Checking object integrity" of the User Guide.

Invariants:
- The object's parts are attempts that were stored whole and that the request named, in ascending order of their numbers.
- Success is answered only for a manifest that a majority has.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from xml.etree.ElementTree import Element

from proxy.http.message import HeaderList, Response
from proxy.s3.body.digests import checksum_matches, combined_checksum, given_checksums, possible_types
from proxy.s3.call import Call
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.objects.copying import checksum_elements
from proxy.s3.objects.multipart import Multipart, no_such_upload
from proxy.s3.objects.objects import DEGRADED
from proxy.s3.objects.upload_store import OF_CIPHERTEXT, UPLOAD_ID, Fence, Part, Upload, UploadStore
from proxy.s3.request.conditions import write_conditions
from proxy.s3.request.encryption import (
    customer_key,
    encryption_headers,
)
from proxy.s3.request.headers import written_version
from proxy.s3.settings import PART_BYTES_MIN, PART_NUMBER_MAX, UPLOAD_SIZE_BYTES_MAX, XML_LONG_BODY_BYTES_MAX
from proxy.s3.slow import SlowAnswers
from proxy.s3.xml import CONTENT_TYPE, child_text, children, document, escape
from proxy.store.encryption.data_keys import unlocked
from proxy.store.model import (
    Conditions,
    Manifest,
    NoSuchObject,
    ObjectInfo,
    PutObjectRequest,
    Segment,
    StoreError,
    Unavailable,
)
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_certainly
from proxy.store.sites.changes import ChangeKind
from proxy.store.store import ObjectStore
from proxy.store.upload_names import etag_of_parts, parts_container
from proxy.store.version_names import NULL, stored_name

_OTHER_PARTS = (
    "An earlier request may have completed this upload with other parts. Repeat that one, or abort the upload."
)


class _NotOnMajority(Unavailable):
    """The upload's manifest was found, but its write had failed."""


@dataclass(frozen=True, slots=True)
class NamedPart:
    """A part as the request names it."""

    number: int
    etag: str
    checksums: Mapping[str, str] = field(default_factory=dict)
    """By algorithm ("crc32"), in base64."""


class Completion:
    def __init__(self, store: ObjectStore, uploads: UploadStore, multipart: Multipart, slow: SlowAnswers) -> None:
        self._store = store
        self._uploads = uploads
        self._multipart = multipart
        self._slow = slow

    async def complete(self, call: Call) -> Response:
        """The S3 operation CompleteMultipartUpload."""
        named = parse_parts(await self._document(call))
        conditions = write_conditions(call.headers)

        async def work() -> Response:
            try:
                info = await self._complete(call, named, conditions)
            except S3Error as error:
                if error.code != "NoSuchUpload":
                    raise
                info = await self._completed_before(call, named)
            return _answer(call, info)

        return await self._slow.answer(call, work)

    async def _document(self, call: Call) -> Element:
        try:
            return await call.document("CompleteMultipartUpload", XML_LONG_BODY_BYTES_MAX)
        except S3Error as error:
            if error.code == "MissingRequestBodyError":
                raise S3Error("MalformedXML", "You must specify at least one part") from None
            raise

    async def _complete(self, call: Call, named: Sequence[NamedPart], conditions: Conditions) -> ObjectInfo:
        """Complete an upload that is in progress. Raises NoSuchUpload where it is not."""
        upload = await self._multipart.upload_of(call)
        if upload.claimed:
            with suppress(S3Error, _NotOnMajority):  # the object may be there already, and only the marker be left
                info = await self._completed_before(call, named)
                if conditions.imported is None:  # whoever stored it may have died before the event
                    await self._store.events.written(
                        ObjectName(call.account, call.bucket, call.key), info, created=True
                    )
                with suppress(StoreError):
                    await self._uploads.finish(upload)
                return info
        claimed = await self._uploads.claim(upload)
        fence = Fence(self._uploads, claimed, etag_of_parts([part.etag for part in named]))
        try:
            attempts = await self._uploads.attempts(claimed, certain=True)
            parts = choose_parts(named, attempts)
            etag, size_bytes = etag_of_parts([part.etag for part in parts]), sum(part.size_bytes for part in parts)
            if upload.pinned_etag not in ("", etag):
                raise S3Error("InvalidPart", _OTHER_PARTS, fields=(("UploadId", upload.upload_id.decode()),))
            check_size(call.headers.get(b"x-amz-mp-object-size"), size_bytes)
            request = replace(await self._request(call, claimed, named, parts, conditions), confirm=fence.confirm)
            manifest = _manifest(claimed, parts)
            info = await self._store.put_manifest(
                call.account, call.bucket, call.key, manifest, etag, size_bytes, request
            )
        except BaseException:
            await self._uploads.give_back(fence.claimed)
            raise
        chosen = {part.name for part in parts}
        with suppress(StoreError):  # the object is there; what cannot be tidied up now is found by the next request
            await self._uploads.end(fence.claimed, [part for part in attempts if part.name not in chosen])
        return info

    async def _request(
        self, call: Call, upload: Upload, named: Sequence[NamedPart], parts: Sequence[Part], conditions: Conditions
    ) -> PutObjectRequest:
        """The object's metadata, checksum and encryption."""
        # A customer's key is needed only for checksums, which are encrypted with it.
        key = customer_key(call.headers)
        is_sealed = OF_CIPHERTEXT in upload.marker.metadata
        with_key = key is not None or (not is_sealed and any(part.algorithm for part in parts))
        encryption = upload.encryption(key) if with_key else None
        envelope = None if with_key else upload.marker.envelope
        metadata = upload.object_metadata | await self._checksum(call, upload, named, parts)
        metadata[UPLOAD_ID] = upload.upload_id.decode()
        return PutObjectRequest(
            upload.marker.content_type,
            metadata,
            conditions,
            encryption=encryption,
            envelope=envelope,
            storage=upload.marker.storage,
        )

    async def _completed_before(self, call: Call, named: Sequence[NamedPart]) -> ObjectInfo:
        """The object that this upload became already. Raises NoSuchUpload."""
        upload_id = call.parameters["uploadId"]
        try:
            info = await self._store.head_object(call.account, call.bucket, call.key)
        except NoSuchObject:
            raise no_such_upload(upload_id) from None
        if info.metadata.get(UPLOAD_ID) != upload_id:
            raise no_such_upload(upload_id)
        if info.etag != etag_of_parts([part.etag for part in named]):
            raise S3Error("InvalidPart", fields=(("UploadId", upload_id),))
        await self._make_sure(ObjectName(call.account, call.bucket, call.key), info)
        key = customer_key(call.headers)
        return info if key is None else unlocked(info, key)

    async def _make_sure(self, target: ObjectName, info: ObjectInfo) -> None:
        """Make sure that an earlier request's manifest is on a majority, and listed. Call it before acknowledging that."""
        stored = stored_name(target, info.version or NULL) or target
        found = await find_certainly(self._store.cluster, stored.key)
        if found.entry is None or found.entry.timestamp != info.timestamp or found.undecided:
            raise _NotOnMajority("the completed object does not have enough replicas yet; retry")
        await self._store.list_again(stored.key)
        await self._store.changes.add(target, info, ChangeKind.CREATED)

    async def _checksum(
        self, call: Call, upload: Upload, named: Sequence[NamedPart], parts: Sequence[Part]
    ) -> dict[str, str]:
        """The object's checksum metadata. Raises BadDigest and InvalidPart where the request says otherwise."""
        given = given_checksums(call.headers)
        kind = call.headers.get(b"x-amz-checksum-type", b"").decode("latin-1").upper()
        algorithm = upload.algorithm or next(iter(given), "")
        if not algorithm:
            return {}
        if upload.algorithm and kind not in ("", upload.checksum_type):
            raise S3Error(
                "InvalidRequest",
                f"The upload was created using the {upload.checksum_type} checksum mode. The complete request must use the "
                "same checksum mode.",
            )
        stored = await self._multipart.part_checksums(upload, list(parts), customer_key(call.headers))
        values: list[tuple[str, int]] = []
        for wanted, part in zip(named, parts, strict=True):
            value = stored.get(part.number, {}).get(f"checksum:{algorithm}")
            if value is None and not upload.algorithm:
                return {}  # nobody asked for it before the parts came: there is nothing to compare it with
            if value is None or wanted.checksums.get(algorithm, value) != value:
                raise _invalid_part(upload, part.number, part.etag)
            values.append((value, part.size_bytes))
        if upload.algorithm:
            kinds = [upload.checksum_type]
        else:
            kinds = sorted(possible_types(algorithm) & ({kind} if kind else {"COMPOSITE", "FULL_OBJECT"}))
        for one in kinds:
            whole = combined_checksum(algorithm, one, values)
            if checksum_matches(given.get(algorithm, whole), whole):
                return {f"checksum:{algorithm}": whole, "checksum:type": one}
        raise S3Error("BadDigest", f"The {algorithm} you specified did not match the calculated checksum.")


def parse_parts(root: Element) -> list[NamedPart]:
    """The parts that a CompleteMultipartUpload document names. Raises MalformedXML, InvalidPartOrder.

    A client that sent a part twice may name it twice in a row: the last one counts.
    """
    named: list[NamedPart] = []
    for node in children(root, "Part"):
        number, etag = child_text(node, "PartNumber"), child_text(node, "ETag")
        number = (number or "").strip()
        if not (number.isascii() and number.isdigit() and len(number) <= 5) or etag is None:
            raise S3Error("MalformedXML")
        if not 1 <= int(number) <= PART_NUMBER_MAX:
            raise invalid_argument("PartNumber", number, f"PartNumber must be between 1 and {PART_NUMBER_MAX}")
        checksums = {
            child.tag.rpartition("}")[2][8:].lower(): (child.text or "").strip()
            for child in node
            if isinstance(child.tag, str) and child.tag.rpartition("}")[2].startswith("Checksum")
        }
        part = NamedPart(int(number), etag.strip().strip('"').lower(), checksums)
        if named and named[-1].number == part.number:
            named[-1] = part
        else:
            named.append(part)
    if not named or len(named) > PART_NUMBER_MAX:
        raise S3Error("MalformedXML")
    if any(one.number > other.number for one, other in itertools.pairwise(named)):
        raise S3Error("InvalidPartOrder")
    return named


def choose_parts(named: Sequence[NamedPart], attempts: Sequence[Part]) -> list[Part]:
    """The stored attempt for each part that was named: the newest of that number, and of that etag.

    Raises InvalidPart, EntityTooSmall, EntityTooLarge.
    """
    by_number: dict[int, Part] = {}
    wanted = {part.number: part.etag for part in named}
    for part in attempts:
        if wanted.get(part.number) == part.etag:
            held = by_number.get(part.number)
            if held is None or part.timestamp > held.timestamp:
                by_number[part.number] = part
    chosen: list[Part] = []
    for part_named in named:
        found = by_number.get(part_named.number)
        if found is None:
            fields = (("PartNumber", str(part_named.number)), ("ETag", part_named.etag))
            raise S3Error("InvalidPart", fields=fields)
        chosen.append(found)
    for part in chosen[:-1]:
        if part.size_bytes < PART_BYTES_MIN:
            raise S3Error(
                "EntityTooSmall",
                fields=(
                    ("ProposedSize", str(part.size_bytes)),
                    ("MinSizeAllowed", str(PART_BYTES_MIN)),
                    ("PartNumber", str(part.number)),
                    ("ETag", part.etag),
                ),
            )
    return chosen


def check_size(announced: bytes | None, size_bytes: int) -> None:
    """Check a completed upload's size.

    Raises EntityTooLarge, or InvalidRequest where x-amz-mp-object-size says otherwise.
    """
    if size_bytes > UPLOAD_SIZE_BYTES_MAX:
        raise S3Error(
            "EntityTooLarge",
            fields=(("ProposedSize", str(size_bytes)), ("MaxSizeAllowed", str(UPLOAD_SIZE_BYTES_MAX))),
        )
    if announced is None:
        return
    if not announced.isdigit() or len(announced) > 20:
        raise invalid_argument("x-amz-mp-object-size", announced.decode("latin-1"))
    if int(announced) != size_bytes:
        raise S3Error(
            "InvalidRequest",
            f"The provided 'x-amz-mp-object-size' header value {int(announced)} does not match what was computed: "
            f"{size_bytes}",
        )


def _manifest(upload: Upload, parts: Sequence[Part]) -> Manifest:
    container = parts_container(upload.bucket)
    return Manifest(
        tuple(Segment(upload.account, container, part.name, part.size_bytes, part.etag) for part in parts), owned=True
    )


def _invalid_part(upload: Upload, number: int, etag: str) -> S3Error:
    fields = (("UploadId", upload.upload_id.decode()), ("PartNumber", str(number)), ("ETag", etag))
    return S3Error("InvalidPart", fields=fields)


def _answer(call: Call, info: ObjectInfo) -> Response:
    host = call.headers.get(b"host", b"").decode("latin-1")
    path = call.request.path.decode("latin-1")
    content = (
        f"<Location>{escape(f'{call.request.scheme}://{host}{path}')}</Location>"
        f"<Bucket>{escape(call.bucket_text)}</Bucket><Key>{escape(call.key_text)}</Key>"
        f"<ETag>&quot;{info.etag}&quot;</ETag>{checksum_elements(info.metadata)}"
    )
    headers: HeaderList = [CONTENT_TYPE]
    headers += written_version(info)
    headers += encryption_headers(info.envelope, call.headers)
    if info.consistency.degraded:
        headers.append(DEGRADED)
    return Response(200, headers, document("CompleteMultipartUploadResult", content))
