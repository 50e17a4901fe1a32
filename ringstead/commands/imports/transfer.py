"""One object from the source to Ringstead: its bytes, headers, tags and checksums, verified on the way.

Problem: objects have up to 5 TiB and memory has not; either server may fail amid a transfer; and a copy whose bytes differ
must never be seen by a client.

Idea: a response of the source is the body of a request to Ringstead, so a thread holds a quarter of a megabyte. The
source's etag goes along as Content-MD5, and Ringstead stores nothing that differs from it. An object that was uploaded in
parts is copied in the same parts, by several threads: so its etag, which depends on them, stays the same and proves all of
them before the upload is completed.

Some etags are no MD5 (encryption with KMS, MinIO's `--no-compat`). If an object arrives twice with the same digest, which
is not the etag, then it is the etag that says something else.

Invariants:
- A copy replaces only what the listing showed, by a conditional request: a client that writes meanwhile wins.
- All parts are of one version of the source, or the upload is aborted.
"""

from __future__ import annotations

import base64
import hashlib
import io
import itertools
import re
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Protocol
from urllib.parse import urlencode

from proxy.migration.history import SourceRow
from proxy.migration.parts import part_spans
from proxy.migration.sources import key_name
from proxy.s3.request.imports import IMPORT, OBJECT
from proxy.store.imported import DELETED_BY_CLIENT
from ringstead.commands.imports import results, streams
from ringstead.commands.imports.compare import CopiedVersion, Listed
from ringstead.commands.imports.endpoints import Endpoint, S3Failure
from ringstead.commands.imports.locks import locks_of
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.results import Refusals
from ringstead.commands.imports.streams import WHOLE_BYTES_MAX, Body
from ringstead.commands.imports.workers import Limit, Progress, Task

AS_IMPORT: Final = {IMPORT.decode(): OBJECT.decode()}
CHUNK_BYTES: Final = streams.CHUNK_BYTES
REFUSED_MAX: Final = results.REFUSED_MAX
"""The former places of these two."""
PUT_BYTES_MAX: Final = 5 * 1024**3
"""The size of one request; larger objects become multipart."""
PART_BYTES_MIN: Final = 64 * 1024**2
PARTS_MAX: Final = 10_000
_KEPT: Final = frozenset(
    {"cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"}
    | {"x-amz-website-redirect-location"}
)
_CHECKSUM: Final = re.compile(r"x-amz-checksum-(?!type$|algorithm$)([a-z0-9]+)")
_UNSTEADY: Final = "the object arrives with different content each time"
_NO_SUCH_PART: Final = (400, 416, 501)
_MD5: Final = re.compile(r"[0-9a-f]{32}")


@dataclass(frozen=True)
class Pair:
    """A bucket at the source and the one in Ringstead that it is copied to."""

    source: str
    target: str


class Damaged(Exception):
    """The bytes have another digest than the one expected."""

    def __init__(self, digest: str) -> None:
        super().__init__(digest)
        self.digest = digest


class Report(Protocol):
    """Hears how each object ended."""

    def copied(self, pair: Pair, version: Listed) -> None:
        """Note that a version is in Ringstead."""

    def vanished(self, pair: Pair, key: str) -> None:
        """Note that a key was deleted at the source before it could be copied."""

    def failed(self, job: Job, reason: str, unreadable: bool = False) -> None:
        """Note that a version is not in Ringstead. `unreadable`: the source does not give it to these keys."""


@dataclass
class Job:
    """One object or version on its way."""

    pair: Pair
    listed: Listed
    here: Listed | None
    """What the copy replaces."""
    version: SourceRow | None = None
    locks: bool = False
    encryption: bool = False
    """Whether the copy gets the source's locks, and its kind of encryption."""
    then: Callable[[bool], None] = lambda failed: None
    """Called when it has ended, with whether it failed."""
    trusted: str = ""
    """The digest with which the object arrived before, though it is not the etag."""
    by_ranges: bool = False
    """The source does not serve all of its parts by number (proxy.migration.parts)."""

    @property
    def delete_marker(self) -> bool:
        """Whether it is a delete marker, which has no bytes to copy."""
        return self.version is not None and self.version.delete_marker

    @property
    def at_source(self) -> dict[str, Any]:
        """The parameters that name it there."""
        place = {"Bucket": self.pair.source, "Key": self.listed.key}
        return place if self.version is None else {**place, "VersionId": self.version.version_id}

    @property
    def mark(self) -> Mapping[str, str]:
        """The header that makes a write an import."""
        return AS_IMPORT if self.version is None else {IMPORT.decode(): self.version.new_id}

    @property
    def condition(self) -> dict[str, str]:
        """The copy is stored only if nobody else has written the object since it was listed. Versions replace nothing."""
        if self.version is not None:
            return {}
        return {"IfNoneMatch": "*"} if self.here is None else {"IfMatch": self.here.etag}


@dataclass
class Upload:
    """A multipart upload whose parts several threads copy."""

    job: Job
    version: Listed
    upload_id: str
    requests: Sequence[Mapping[str, Any]]
    """What to ask the source for, for each part; nothing for an empty one."""
    algorithm: str
    """The algorithm of the checksums that the parts have; empty for none."""
    checksum: Mapping[str, str]
    """The headers with the checksum of the whole object, if it has one."""
    comparable: bool
    """The source's etag is that of these parts."""
    parts: dict[int, dict[str, Any]] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)
    ended: bool = False


class Transfer:
    """Copies objects. `add_parts` gives tasks to other threads."""

    def __init__(
        self,
        source: Endpoint,
        target: Endpoint,
        memory: Memory,
        report: Report,
        limit: Limit,
        progress: Progress,
        add_parts: Callable[[list[Task]], None],
    ) -> None:
        self._source = source
        self._target = target
        self._memory = memory
        self._report = report
        self._limit = limit
        self._progress = progress
        self._add_parts = add_parts
        self._refusals = Refusals()

    def copy(self, job: Job) -> None:
        """Copy one object, or begin to; the report hears how it ended. Raises S3Failure where no other can be copied."""
        with _Reported(self, job):
            in_parts = "-" in job.listed.etag or job.listed.size_bytes > PUT_BYTES_MAX
            if job.delete_marker:
                self.put_marker(job)
                self._done(job, job.listed, "")
            elif not (in_parts and self._begin_upload(job)):
                self._copy_whole(job)

    # ------------------------------------------------------------------------------------------------------ in one piece

    def _copy_whole(self, job: Job) -> None:
        for count in itertools.count(1):
            try:
                version, etag = self._copy_once(job)
            except Damaged as error:
                job.trusted = error.digest
                if count > 1:  # the first time it is likely the etag that is no MD5, and so with all objects there
                    self._source.retries.pause(S3Failure("the source", "", _UNSTEADY, again=True), count)
            except S3Failure as error:
                self._source.retries.pause(error, count)
            else:
                self._done(job, version, etag)
                return

    def _copy_once(self, job: Job) -> tuple[Listed, str]:
        """The version copied, and its etag in Ringstead. Raises S3Failure, Damaged."""
        answer = self._source.once("get_object", **job.at_source, ChecksumMode="ENABLED")
        with _Body(answer, self._limit, self._progress, self._source) as body:
            version = version_of(job.listed.key, answer)
            headers = {**self._kept(job, answer), **_checksums(answer)}
            expected = job.trusted or (version.etag if _is_md5(version.etag, answer) else "")
            content: Body | bytes = body
            if version.size_bytes <= WHOLE_BYTES_MAX:
                content = body.read_all()
                if expected not in ("", body.digest):
                    raise Damaged(body.digest)
                expected = body.digest
            if expected:
                headers["Content-MD5"] = base64.b64encode(bytes.fromhex(expected)).decode()
            self._begin(job, version)
            try:
                stored = self._target.once(
                    "put_object",
                    headers,
                    Bucket=job.pair.target,
                    Key=version.key,
                    Body=content,
                    ContentLength=version.size_bytes,
                    **job.condition,
                )
            except S3Failure as error:
                body.raise_failure()
                if error.code == "BadDigest" and body.complete and body.digest != expected:
                    raise Damaged(body.digest) from error
                if error.status != 412 or not expected or not self._arrived(job, version, expected):
                    raise
                stored = {"ETag": expected}
            body.sent = True
        return version, _etag(stored)

    def _arrived(self, job: Job, version: Listed, etag: str) -> bool:
        """Whether the version is stored already: by an attempt whose answer was lost, or by a client's read."""
        if job.version is not None:
            return True  # its only condition is that its id is free
        page = self._target.ask("list_objects_v2", AS_IMPORT, Bucket=job.pair.target, Prefix=version.key, MaxKeys=1)
        return [(row["Key"], _etag(row)) for row in page.get("Contents", ())] == [(version.key, etag)]

    def put_marker(self, job: Job) -> None:
        """Store a delete marker, unless it is there. Raises S3Failure."""
        try:
            self._target.ask("delete_object", job.mark, Bucket=job.pair.target, Key=job.listed.key)
        except S3Failure as error:
            if error.status != 412:
                raise

    # ---------------------------------------------------------------------------------------------------------- in parts

    def _begin_upload(self, job: Job) -> bool:
        """Begin to copy the object in parts; False where the source does not tell them and one piece will do."""
        asked = {**job.at_source, "ChecksumMode": "ENABLED"}
        whole = self._source.ask("head_object", **asked)
        version = version_of(job.listed.key, whole)
        first = self._head_part(job, version, 1)
        count = first.get("PartsCount") or 0
        requests: list[Mapping[str, Any]] = [{"PartNumber": number} for number in range(1, count + 1)]
        if count > 1 and (job.by_ranges or not _raw(self._head_part(job, version, count))):
            job.by_ranges = True
            spans = part_spans(version.size_bytes, count, self._told_sizes(job), first["ContentLength"])
            requests = [{"Range": f"bytes={start}-{stop - 1}"} if stop > start else {} for start, stop in spans]
            count = len(requests)
        if not requests:
            if version.size_bytes <= PUT_BYTES_MAX:
                return False
            requests = [{"Range": f"bytes={start}-{stop - 1}"} for start, stop in ranges(version.size_bytes)]
        checksum = _checksums(whole)
        algorithm = next(
            (name for name in _algorithms(whole) if count and (job.by_ranges or name in _algorithms(first))), ""
        )
        headers = self._kept(job, whole)
        if algorithm:
            headers["x-amz-checksum-algorithm"] = algorithm.upper()
            headers["x-amz-checksum-type"] = whole.get("ChecksumType") or "COMPOSITE"
        self._begin(job, version)
        made = self._target.retries.call(
            lambda: self._target.once("create_multipart_upload", headers, Bucket=job.pair.target, Key=version.key)
        )
        comparable = bool(count) and _is_md5(version.etag.removesuffix(f"-{count}"), whole)
        upload = Upload(job, version, made["UploadId"], requests, algorithm, checksum, comparable)
        self._add_parts([partial(self._copy_part, upload, number) for number in range(1, len(requests) + 1)])
        return True

    def _head_part(self, job: Job, version: Listed, number: int) -> Mapping[str, Any]:
        """An answer without headers if the source does not serve this part by number."""
        asked = {**job.at_source, "ChecksumMode": "ENABLED", "PartNumber": number, "IfMatch": version.etag}
        try:
            return dict(self._source.ask("head_object", **asked))
        except S3Failure as error:
            if error.status not in _NO_SUCH_PART:
                raise
            return {"ResponseMetadata": {"HTTPHeaders": {}}}

    def _told_sizes(self, job: Job) -> list[int]:
        asked = {**job.at_source, "ObjectAttributes": ["ObjectParts"], "MaxParts": PARTS_MAX}
        try:
            answer = self._source.once("get_object_attributes", **asked)
        except S3Failure:
            return []  # not every server has it
        return [part.get("Size", 0) for part in answer.get("ObjectParts", {}).get("Parts", ())]

    def _copy_part(self, upload: Upload, number: int) -> None:
        if upload.ended:
            return
        with _Reported(self, upload.job, upload):
            try:
                part = self._source.retries.call(lambda: self._copy_part_once(upload, number))
            except S3Failure as error:
                if upload.job.by_ranges or error.server != self._source.name or error.status not in _NO_SUCH_PART:
                    raise
                if self.abort(upload):
                    upload.job.by_ranges = True
                    self._add_parts([partial(self.copy, upload.job)])
                return
            with upload.lock:
                upload.parts[number] = part
                last = len(upload.parts) == len(upload.requests)
            if last:
                self._complete(upload)

    def _copy_part_once(self, upload: Upload, number: int) -> dict[str, Any]:
        """What completes the upload of this part."""
        job = upload.job
        answer: Mapping[str, Any] = {"Body": io.BytesIO(), "ContentLength": 0}
        if request := upload.requests[number - 1]:
            answer = self._source.once(
                "get_object", **job.at_source, IfMatch=upload.version.etag, ChecksumMode="ENABLED", **request
            )
        part: dict[str, Any] = {"PartNumber": number}
        headers, checksum = {}, f"x-amz-checksum-{upload.algorithm}"
        if upload.algorithm and "PartNumber" in request:  # a range has no checksum; Ringstead computes it
            headers[checksum] = _raw(answer).get(checksum, "")
        with _Body(answer, self._limit, self._progress, self._source) as body:
            try:
                stored = self._target.once(
                    "upload_part",
                    headers,
                    Bucket=job.pair.target,
                    Key=upload.version.key,
                    UploadId=upload.upload_id,
                    PartNumber=number,
                    Body=body if answer["ContentLength"] else b"",
                    ContentLength=answer["ContentLength"],
                )
            except S3Failure:
                body.raise_failure()
                raise
            part["ETag"] = _etag(stored)
            if upload.algorithm:
                part[f"Checksum{upload.algorithm.upper()}"] = _raw(stored).get(checksum, "")
            if part["ETag"] != body.digest:
                raise S3Failure(self._target.name, "", f"part {number} arrived damaged", again=True)
            body.sent = True
        return part

    def _complete(self, upload: Upload) -> None:
        """All parts are there: compare their digest, and let clients see the object."""
        job, version = upload.job, upload.version
        parts = [upload.parts[number] for number in sorted(upload.parts)]
        digest = composite([part["ETag"] for part in parts])
        if upload.comparable and digest != version.etag and digest != job.trusted:
            if job.trusted:
                raise S3Failure("the source", "", _UNSTEADY)
            self.abort(upload)
            self._progress.add(size_bytes=-version.size_bytes)
            job.trusted = digest
            self._add_parts([partial(self.copy, job)])
            return
        complete = partial(
            self._target.once,
            "complete_multipart_upload",
            {**(upload.checksum if upload.algorithm else {}), **job.mark},
            Bucket=job.pair.target,
            Key=version.key,
            UploadId=upload.upload_id,
            MultipartUpload={"Parts": parts},
            **job.condition,
        )
        try:
            etag = _etag(self._target.retries.call(complete))
        except S3Failure as error:
            lost = error.status == 404 and job.version is None  # the answer to a completion that succeeded
            if not (lost or error.status == 412) or not self._arrived(job, version, digest):
                raise
            self.abort(upload)
            etag = digest
        upload.ended = True
        self._done(job, version, etag)

    def abort(self, upload: Upload) -> bool:
        """End an upload without an object; False if another thread did."""
        with upload.lock:
            if upload.ended:
                return False
            upload.ended = True
        with suppress(S3Failure):  # Ringstead aborts what nobody continues
            self._target.once(
                "abort_multipart_upload",
                Bucket=upload.job.pair.target,
                Key=upload.version.key,
                UploadId=upload.upload_id,
            )
        return True

    # ------------------------------------------------------------------------------------------------------------ shared

    def _kept(self, job: Job, answer: Mapping[str, Any]) -> dict[str, str]:
        """The headers that an object keeps: its description, metadata, tags, locks, encryption and storage class."""
        headers = {**kept_headers(_raw(answer)), **job.mark}
        if storage_class := answer.get("StorageClass"):  # Ringstead ignores an import's class if no policy has it
            headers["x-amz-storage-class"] = storage_class
        if int(_raw(answer).get("x-amz-tagging-count", "0")):
            found = self._source.ask("get_object_tagging", **job.at_source)
            headers["x-amz-tagging"] = urlencode([(tag["Key"], tag["Value"]) for tag in found["TagSet"]])
        if job.locks:
            headers |= locks_of(answer).headers
        if job.encryption and (mode := answer.get("ServerSideEncryption")):
            headers["x-amz-server-side-encryption"] = mode
            if key_id := answer.get("SSEKMSKeyId"):
                headers["x-amz-server-side-encryption-aws-kms-key-id"] = key_name(key_id)
        return headers

    def _begin(self, job: Job, version: Listed) -> None:
        self._memory.forget_acl(job.pair.target, version.key, job.version.new_id if job.version else "")
        if job.version is None:
            self._memory.begin(job.pair.target, version)

    def note(self, job: Job, version: Listed, etag: str) -> None:
        """Remember that it got to Ringstead: if it is missing later, a client or a rule has deleted it."""
        if job.version is None:
            self._memory.complete(job.pair.target, version, etag)
        else:
            note = CopiedVersion(job.version.identity, job.version.new_id, etag)
            self._memory.note_version(job.pair.target, version.key, note)

    def _done(self, job: Job, version: Listed, etag: str) -> None:
        self._refusals.reset()
        self.note(job, version, etag)
        self._progress.add(objects=1)
        self._report.copied(job.pair, version)
        job.then(False)

    def ended(self, job: Job, failure: S3Failure) -> None:
        """An object was not copied. Raises RingsteadError where Ringstead takes none any more, because it is full, say."""
        ours = failure.server == self._target.name
        if ours:
            self._refusals.add(failure)
        self._progress.add(objects=1)
        failed = False
        if failure.code in ("NoSuchKey", "NoSuchVersion", "404"):  # HEAD has no code
            self._report.vanished(job.pair, job.listed.key)
        elif ours and _was_deleted_by_client(failure):
            self.note(job, job.listed, job.listed.etag)
        elif not (ours and failure.status == 412):  # else somebody was quicker, and the last comparison judges that
            changed = "it was changed while it was copied; the next run compares it again"
            self._report.failed(job, changed if failure.status == 412 else str(failure), failure.forbids and not ours)
            failed = True
        job.then(failed)


class _Reported:
    """Reports what ends the copying of an object; lets pass what ends the import."""

    def __init__(self, transfer: Transfer, job: Job, upload: Upload | None = None) -> None:
        self._transfer = transfer
        self._job = job
        self._upload = upload

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        if error is None:
            return False
        first = self._upload is None or self._transfer.abort(self._upload)
        if not isinstance(error, S3Failure) or error.ends_all:
            return False
        if first:
            self._transfer.ended(self._job, error)
        return True


class _Body(Body):
    """The body of an answer to GetObject."""

    def __init__(self, answer: Mapping[str, Any], limit: Limit, progress: Progress, source: Endpoint) -> None:
        from botocore.exceptions import BotoCoreError

        def read(size_bytes: int) -> bytes:
            try:
                return bytes(answer["Body"].read(size_bytes))
            except BotoCoreError as error:
                raise source.broken(error) from error

        super().__init__(read, answer["Body"].close, answer["ContentLength"], limit, progress)


def ranges(size_bytes: int) -> list[tuple[int, int]]:
    """Cut an object whose parts are not known into byte ranges: at most as many as an upload may have."""
    part_bytes = max(PART_BYTES_MIN, -(-size_bytes // PARTS_MAX))
    return [(start, min(start + part_bytes, size_bytes)) for start in range(0, size_bytes, part_bytes)]


def composite(etags: Sequence[str]) -> str:
    """The etag of an object made of parts with these etags, as S3 computes it."""
    digests = b"".join(bytes.fromhex(etag) for etag in etags)
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(etags)}"


def kept_headers(raw: Mapping[str, str]) -> dict[str, str]:
    """Return the headers of a response that belong to the object, as text: Python's HTTP client reads UTF-8 as Latin-1."""
    kept = {}
    for name, value in raw.items():
        if name in _KEPT or name.startswith("x-amz-meta-"):
            try:
                kept[name] = value.encode("latin-1").decode()
            except UnicodeError:
                kept[name] = value
    return kept


def keeps_etag(answer: Mapping[str, Any]) -> bool:
    """Whether the copy of the object with this HEAD can have the same ETag."""
    digest, _, count = _etag(answer).partition("-")
    return _is_md5(digest, answer) and (bool(count) or answer["ContentLength"] <= PUT_BYTES_MAX)


def version_of(key: str, answer: Mapping[str, Any]) -> Listed:
    """Which version a response is of."""
    return Listed(key, _etag(answer), answer["ContentLength"], int(answer["LastModified"].timestamp()))


def _raw(answer: Mapping[str, Any]) -> Mapping[str, str]:
    headers: Mapping[str, str] = answer["ResponseMetadata"]["HTTPHeaders"]
    return headers


def _etag(answer: Mapping[str, Any]) -> str:
    return str(answer["ETag"]).strip('"')


def _algorithms(answer: Mapping[str, Any]) -> list[str]:
    return [match[1] for name in _raw(answer) if (match := _CHECKSUM.fullmatch(name))]


def _checksums(answer: Mapping[str, Any]) -> dict[str, str]:
    """The headers with an object's checksums. Those of parts' checksums (`…-3`) mean nothing without the parts."""
    found = {f"x-amz-checksum-{name}": _raw(answer)[f"x-amz-checksum-{name}"] for name in _algorithms(answer)}
    return {name: value for name, value in found.items() if "-" not in value}


def _is_md5(etag: str, answer: Mapping[str, Any]) -> bool:
    """The etag can be the object's MD5. With keys of KMS it looks like one and is none."""
    encrypted = str(answer.get("ServerSideEncryption", "")).startswith("aws:kms")
    return not encrypted and _MD5.fullmatch(etag) is not None


def _was_deleted_by_client(failure: S3Failure) -> bool:
    """Whether Ringstead has refused the write because a client deleted the object. Only the answer's text says that."""
    return DELETED_BY_CLIENT in str(failure)
