"""Multipart uploads: begin, upload parts, list, abort. Completing is `proxy.s3.objects.completion`.

The life of an upload in the store, and why nothing of it can be lost or left, is in `proxy.s3.objects.upload_store`.
Here are the requests: their parameters, their checks, their documents.

Checksums: an upload that was begun with an algorithm has it on every part. A part that comes without is given one here, so
that the completed object's can always be made; a part that brings another is refused.

Encryption is decided when the upload begins and holds for all parts. A customer's key comes again with each.

Source: API_CreateMultipartUpload, API_UploadPart, API_UploadPartCopy, API_ListParts, API_ListMultipartUploads,
API_AbortMultipartUpload of the Amazon S3 API Reference.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from urllib.parse import quote_from_bytes

from proxy.concurrency import for_each
from proxy.http.message import HeaderList, Response
from proxy.s3.acls import Acls
from proxy.s3.body.checksums import S3_ALGORITHMS
from proxy.s3.body.digests import DigestingBody, default_type, possible_types, request_algorithm
from proxy.s3.call import Call
from proxy.s3.dates import iso_date
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.grants import owner_of
from proxy.s3.listing import count_parameter, owner_element, text_parameter, url_encoding
from proxy.s3.objects.copying import Copying, checksum_elements, copy_answer, opened_copy, parse_copy_source
from proxy.s3.objects.objects import DEGRADED, check_length, checksum_headers, part_number_parameter
from proxy.s3.objects.upload_admission import recorded_headers
from proxy.s3.objects.upload_store import (
    ALGORITHM,
    CHECKSUM_TYPE,
    INITIATOR,
    OF_CIPHERTEXT,
    Part,
    Upload,
    UploadStore,
    modified_us,
    newest_attempts,
)
from proxy.s3.request.encryption import (
    customer_key,
    encryption_headers,
    wanted_encryption,
)
from proxy.s3.request.headers import object_metadata
from proxy.s3.request.locks import lock_metadata
from proxy.s3.request.ranges import parse_copy_range
from proxy.s3.request.storage_class import requested_storage
from proxy.s3.settings import COPY_BYTES_MAX, PART_NUMBER_MAX, S3Settings
from proxy.s3.slow import SlowAnswers
from proxy.s3.xml import CONTENT_TYPE, document, element, escape
from proxy.store.bucket_settings.grants import OBJECT_OWNER
from proxy.store.encryption.data_keys import unlocked
from proxy.store.envelope import Ciphertext, Encryption, Envelope
from proxy.store.model import BodySource, Metadata, ObjectInfo, PutObjectRequest
from proxy.store.policies.policy import STANDARD
from proxy.store.store import ObjectStore
from proxy.store.streams import looked_up_again
from proxy.store.upload_names import initiated_us, parts_container, split_marker


class Multipart:
    """The operations on uploads in progress."""

    def __init__(
        self, store: ObjectStore, uploads: UploadStore, copying: Copying, slow: SlowAnswers, settings: S3Settings
    ) -> None:
        self._store = store
        self._uploads = uploads
        self._copying = copying
        self._slow = slow
        self._settings = settings
        self._acls = Acls(store)

    # --------------------------------------------------------------------------------------------------- begin and end

    async def create(self, call: Call) -> Response:
        """The S3 operation CreateMultipartUpload."""
        content_type, metadata = object_metadata(call.headers)
        metadata |= lock_metadata(call.settings, call.headers, self._store.now_us)
        metadata |= await self._acls.of_object(call.user, call.settings, call.headers)
        storage = await requested_storage(self._store, call.settings, call.headers)
        algorithm, checksum_type = chosen_checksum(call.headers)
        if algorithm:
            metadata |= {ALGORITHM: algorithm, CHECKSUM_TYPE: checksum_type}
        metadata |= recorded_headers(call.headers)
        metadata[INITIATOR] = f"{call.user.id} {call.user.display_name}"
        metadata.update(call.replica.items)
        if call.replica.ciphertext is not None:
            metadata[OF_CIPHERTEXT] = "1"
        envelope = await self._new_envelope(call)
        upload_id = await self._uploads.create(
            call.account, call.bucket, call.key, content_type, metadata, envelope, storage
        )
        headers: HeaderList = [CONTENT_TYPE, *encryption_headers(envelope, call.headers, written=True)]
        if algorithm:
            headers.append((b"x-amz-checksum-algorithm", algorithm.upper().encode()))
            headers.append((b"x-amz-checksum-type", checksum_type.encode()))
        content = (
            f"<Bucket>{escape(call.bucket_text)}</Bucket><Key>{escape(call.key_text)}</Key>"
            f"<UploadId>{upload_id.decode()}</UploadId>"
        )
        return Response(200, headers, document("InitiateMultipartUploadResult", content))

    async def _new_envelope(self, call: Call) -> Envelope | None:
        if call.replica.ciphertext is not None:
            return call.replica.ciphertext.envelope
        key = await self._store.keys.for_write(call.account, wanted_encryption(call.headers), call.settings.encryption)
        return None if key is None else key.envelope

    async def abort(self, call: Call) -> Response:
        """AbortMultipartUpload: removes the upload and its parts. A completion under way goes first."""
        await self._uploads.abort(await self.upload_of(call))
        return Response(204)

    async def upload_of(self, call: Call) -> Upload:
        """The upload that the query names. Raises NoSuchUpload."""
        upload_id = call.parameters.get("uploadId", "")
        found = None
        if upload_id.isascii() and upload_id.isalnum():
            found = await self._uploads.find(call.account, call.bucket, call.key, upload_id.encode())
        if found is None:
            raise no_such_upload(upload_id)
        return found

    # ----------------------------------------------------------------------------------------------------------- parts

    async def upload_part(self, call: Call) -> Response:
        number = _part_number(call)
        check_length(call)
        md5 = call.content_md5
        upload = await self.upload_of(call)
        encryption = _part_encryption(call, upload)
        given = request_algorithm(call.headers)
        if given and upload.algorithm and given != upload.algorithm:
            raise S3Error(
                "InvalidRequest",
                f"Checksum Type mismatch occurred, expected checksum Type: {upload.algorithm}, actual checksum Type: "
                f"{given}",
            )
        body: BodySource = call.body
        late = call.late_metadata
        if upload.algorithm and not given:
            body = digesting = DigestingBody(body, upload.algorithm)
            late = digesting.checksum_metadata
        info = await self._store_part(upload, number, body, late, md5, encryption, call.replica.ciphertext)
        headers: HeaderList = [(b"etag", b'"' + info.etag.encode() + b'"')]
        headers += [pair for pair in checksum_headers(info.metadata) if pair[0] != b"x-amz-checksum-type"]
        headers += encryption_headers(info.envelope, call.headers)
        if info.consistency.degraded:
            headers.append(DEGRADED)
        return Response(200, headers)

    async def upload_part_copy(self, call: Call) -> Response:
        """UploadPartCopy: a part out of another object, or out of a range of one."""
        return await self._slow.answer(call, partial(looked_up_again, partial(self._upload_part_copy, call)))

    async def _upload_part_copy(self, call: Call) -> Response:
        """Copy from the source as it is now. Raises Overwritten."""
        number = _part_number(call)
        source = parse_copy_source(call.headers[b"x-amz-copy-source"])
        upload = await self.upload_of(call)
        encryption = _part_encryption(call, upload)
        _, opened = await self._copying.open_source(call, source)
        size_bytes = opened.info.size_bytes
        try:
            range_value = call.headers.get(b"x-amz-copy-source-range")
            start, stop = (0, size_bytes) if range_value is None else parse_copy_range(range_value, size_bytes)
            if stop - start > COPY_BYTES_MAX:
                raise S3Error("InvalidRequest", f"A part is copied from at most {COPY_BYTES_MAX} bytes.")
        except S3Error:
            await opened.aclose()
            raise
        async with opened_copy(opened, start, stop, upload.algorithm) as (body, late):
            info = await self._store_part(upload, number, body, late, None, encryption)
        response = copy_answer("CopyPartResult", opened.info, info)
        response.headers += encryption_headers(info.envelope, call.headers)
        return response

    async def _store_part(
        self,
        upload: Upload,
        number: int,
        body: BodySource,
        late: Callable[[], Metadata] | None,
        md5: bytes | None,
        encryption: Encryption | None,
        ciphertext: Ciphertext | None = None,
    ) -> ObjectInfo:
        await self._uploads.ensure_parts(upload)
        name = self._uploads.new_part_name(upload, number)
        request = PutObjectRequest(
            expected_md5=md5,
            late_metadata=late,
            encryption=encryption,
            storage=upload.part_storage,
            ciphertext=ciphertext,
        )
        info = await self._store.put_object(upload.account, parts_container(upload.bucket), name, body, request)
        if not await self._uploads.settle_part(upload, name):
            raise no_such_upload(upload.upload_id.decode())
        return info

    async def part_checksums(self, upload: Upload, parts: list[Part], key: bytes | None = None) -> dict[int, Metadata]:
        """The checksum metadata of each part, by number. Parts with a customer's key show it only with that `key`."""
        found: dict[int, Metadata] = {}
        container = parts_container(upload.bucket)

        async def fetch(part: Part) -> None:
            info = await self._store.head_object(upload.account, container, part.name)
            found[part.number] = (info if key is None else unlocked(info, key)).metadata

        await for_each([part for part in parts if part.algorithm], fetch, self._settings.part_concurrency)
        return found

    # -------------------------------------------------------------------------------------------------------- listings

    async def list_parts(self, call: Call) -> Response:
        max_parts = count_parameter(call.parameters, "max-parts")
        after = count_parameter(call.parameters, "part-number-marker", PART_NUMBER_MAX)
        if not call.parameters.get("part-number-marker"):
            after = 0
        upload = await self.upload_of(call)
        parts = newest_attempts(await self._uploads.attempts(upload, after, max_parts))
        truncated = len(parts) > max_parts > 0
        parts = parts[:max_parts]
        checksums = await self.part_checksums(upload, parts, customer_key(call.headers))
        next_marker = parts[-1].number if parts else 0
        rows = "".join(
            f"<Part><PartNumber>{part.number}</PartNumber><LastModified>{iso_date(modified_us(part))}</LastModified>"
            f"<ETag>&quot;{part.etag}&quot;</ETag><Size>{part.size_bytes}</Size>"
            f"{checksum_elements(checksums.get(part.number, {}), with_type=False)}</Part>"
            for part in parts
        )
        content = (
            f"<Bucket>{escape(call.bucket_text)}</Bucket><Key>{escape(call.key_text)}</Key>"
            f"<UploadId>{upload.upload_id.decode()}</UploadId>{_people(call, upload.marker.metadata)}"
            f"{_storage_class(upload.marker)}<PartNumberMarker>{after}</PartNumberMarker>"
            f"<NextPartNumberMarker>{next_marker}</NextPartNumberMarker><MaxParts>{max_parts}</MaxParts>"
            f"<IsTruncated>{'true' if truncated else 'false'}</IsTruncated>{_checksum_choice(upload.marker.metadata)}{rows}"
        )
        return Response(200, [CONTENT_TYPE], document("ListPartsResult", content))

    async def list_uploads(self, call: Call) -> Response:
        """The S3 operation ListMultipartUploads."""
        request = parse_list_uploads(call.parameters)
        created = (await self._store.head_container(call.account, call.bucket, totals=False)).timestamp
        entries: list[tuple[bytes, bytes] | bytes] = []
        left: set[bytes] = set()  # by an earlier bucket of this name

        async def check(name: bytes) -> None:
            if not await self._uploads.find(call.account, call.bucket, *split_marker(name)):
                left.add(name)

        marker, truncated = request.start(), True
        while truncated and len(entries) <= request.max_uploads:
            items, truncated = await self._uploads.list_markers(call.account, call.bucket, request.prefix, marker)
            older = [item.name for item in items if item.timestamp < created]
            await for_each(older, check, self._settings.part_concurrency)
            for item in items:
                key, upload_id = split_marker(item.name)
                if item.name in left:
                    marker = max(marker, item.name)
                    continue
                rolled = request.rolled_up(key)
                if rolled is None:
                    entries.append((key, upload_id))
                elif not entries or entries[-1] != rolled:
                    entries.append(rolled)
                marker = item.name if rolled is None else rolled + b"\xff"
                if len(entries) > request.max_uploads:
                    break
        page = entries[: request.max_uploads]
        described: dict[bytes, ObjectInfo] = {}

        async def fetch(entry: tuple[bytes, bytes] | bytes) -> None:
            if not isinstance(entry, bytes):
                upload = await self._uploads.find(call.account, call.bucket, *entry)
                if upload is not None:
                    described[entry[1]] = upload.marker

        await for_each(page, fetch, self._settings.part_concurrency)
        content = _render_uploads(call, request, page, len(entries) > len(page) > 0, described)
        return Response(200, [CONTENT_TYPE], document("ListMultipartUploadsResult", content))


@dataclass(frozen=True, slots=True)
class ListUploadsRequest:
    """A listing of uploads as a client asked for it."""

    prefix: bytes
    delimiter: bytes
    key_marker: bytes
    upload_id_marker: str
    max_uploads: int
    url: bool

    def rolled_up(self, key: bytes) -> bytes | None:
        """The common prefix that the key is listed under; None where it is listed itself."""
        if not self.delimiter:
            return None
        at = key.find(self.delimiter, len(self.prefix))
        return None if at < 0 else key[: at + len(self.delimiter)]

    def start(self) -> bytes:
        """The marker's name behind which the page begins."""
        if not self.key_marker:
            return b""
        if self.rolled_up(self.key_marker) == self.key_marker:
            return self.key_marker + b"\xff"  # behind all that the prefix covers: no key holds that byte
        return self.key_marker + b"\x00" + (self.upload_id_marker.encode() if self.upload_id_marker else b"\xff")


def parse_list_uploads(parameters: Mapping[str, str]) -> ListUploadsRequest:
    """ListMultipartUploads. An upload-id-marker without a key-marker is ignored. Raises InvalidArgument."""
    key_marker = text_parameter(parameters, "key-marker")
    upload_id_marker = parameters.get("upload-id-marker", "") if key_marker else ""
    if not upload_id_marker.isascii():
        raise invalid_argument("upload-id-marker", upload_id_marker.encode("utf-8", "replace").decode())
    return ListUploadsRequest(
        text_parameter(parameters, "prefix"),
        text_parameter(parameters, "delimiter"),
        key_marker,
        upload_id_marker,
        count_parameter(parameters, "max-uploads"),
        url_encoding(parameters),
    )


def _render_uploads(
    call: Call,
    request: ListUploadsRequest,
    page: list[tuple[bytes, bytes] | bytes],
    truncated: bool,
    described: Mapping[bytes, ObjectInfo],
) -> str:
    def name(raw: bytes) -> str:
        return quote_from_bytes(raw, safe="/") if request.url else escape(raw.decode())

    parts = [
        (
            f"<Bucket>{escape(call.bucket_text)}</Bucket><KeyMarker>{name(request.key_marker)}</KeyMarker>"
            f"{element('UploadIdMarker', request.upload_id_marker)}<Prefix>{name(request.prefix)}</Prefix>"
        )
    ]
    if request.delimiter:
        parts.append(f"<Delimiter>{name(request.delimiter)}</Delimiter>")
    if request.url:
        parts.append("<EncodingType>url</EncodingType>")
    if truncated and page:
        last = page[-1]
        key, upload_id = (last, b"") if isinstance(last, bytes) else last
        parts.append(f"<NextKeyMarker>{name(key)}</NextKeyMarker>")
        parts.append(f"<NextUploadIdMarker>{upload_id.decode()}</NextUploadIdMarker>")
    parts.append(f"<MaxUploads>{request.max_uploads}</MaxUploads>")
    parts.append(f"<IsTruncated>{'true' if truncated else 'false'}</IsTruncated>")
    for entry in page:
        if isinstance(entry, bytes) or entry[1] not in described:
            continue
        key, upload_id = entry
        marker = described[upload_id]
        parts.append(
            f"<Upload><Key>{name(key)}</Key><UploadId>{upload_id.decode()}</UploadId>{_people(call, marker.metadata)}"
            f"{_storage_class(marker)}<Initiated>{iso_date(initiated_us(upload_id))}</Initiated>"
            f"{_checksum_choice(marker.metadata)}</Upload>"
        )
    parts += [
        f"<CommonPrefixes><Prefix>{name(entry)}</Prefix></CommonPrefixes>" for entry in page if isinstance(entry, bytes)
    ]
    return "".join(parts)


def chosen_checksum(headers: Mapping[bytes, bytes]) -> tuple[str, str]:
    """The algorithm ("crc32") and type of an upload that is begun; "" for none. Raises InvalidRequest."""
    value = headers.get(b"x-amz-checksum-algorithm")
    kind = headers.get(b"x-amz-checksum-type", b"").decode("latin-1").upper()
    if value is None:
        if kind:
            raise S3Error(
                "InvalidRequest",
                "The x-amz-checksum-type header can only be used with the x-amz-checksum-algorithm header.",
            )
        return "", ""
    algorithm = value.decode("latin-1").lower()
    if algorithm not in S3_ALGORITHMS:
        raise S3Error(
            "InvalidRequest",
            "Checksum algorithm provided is unsupported. Please try again with any of the valid types.",
        )
    if not kind:
        return algorithm, default_type(algorithm)
    if kind not in ("FULL_OBJECT", "COMPOSITE"):
        raise S3Error("InvalidRequest", "Value for x-amz-checksum-type header is invalid.")
    if kind not in possible_types(algorithm):
        raise S3Error(
            "InvalidRequest", f"The {kind} checksum type cannot be used with the {algorithm} checksum algorithm."
        )
    return algorithm, kind


def no_such_upload(upload_id: str) -> S3Error:
    """There is no such upload (any more)."""
    return S3Error("NoSuchUpload", fields=(("UploadId", upload_id.encode("utf-8", "replace").decode()),))


def _part_encryption(call: Call, upload: Upload) -> Encryption | None:
    """The upload's encryption. Raises InvalidRequest, EncryptionRefused if the part asks for another kind."""
    if (OF_CIPHERTEXT in upload.marker.metadata) != (call.replica.ciphertext is not None):
        raise S3Error("InvalidRequest", "Ciphertext from another site and other parts can't be in one upload.")
    if call.replica.ciphertext is not None:
        return None
    encryption = upload.encryption(customer_key(call.headers))
    if encryption is None and wanted_encryption(call.headers) is not None:
        raise S3Error("InvalidRequest", "This upload is not encrypted. Ask for encryption in CreateMultipartUpload.")
    return encryption


def _part_number(call: Call) -> int:
    number, upload_id = call.parameters.get("partNumber"), call.parameters.get("uploadId")
    if number is None or not upload_id:
        missing = "partNumber" if number is None else "uploadId"
        raise invalid_argument(missing, "", f"This operation does not accept a request without {missing}")
    return part_number_parameter(number)


def _people(call: Call, metadata: Metadata) -> str:
    """Who began an upload, and who will own the object."""
    user_id, _, display_name = metadata.get(INITIATOR, "").partition(" ")
    owner = owner_of(call.user, call.account, call.settings.creator)
    if OBJECT_OWNER in metadata:
        id_, _, name = metadata[OBJECT_OWNER].partition(" ")
        owner = id_, name
    return owner_element(user_id, display_name, "Initiator") + owner_element(*owner)


def _storage_class(marker: ObjectInfo) -> str:
    return element("StorageClass", marker.storage.storage_class or STANDARD)


def _checksum_choice(metadata: Metadata) -> str:
    algorithm = metadata.get(ALGORITHM)
    if not algorithm:
        return ""
    kind = metadata.get(CHECKSUM_TYPE, "")
    return f"<ChecksumAlgorithm>{algorithm.upper()}</ChecksumAlgorithm><ChecksumType>{kind}</ChecksumType>"
