"""Object lock: the bucket's default, and the retention and legal hold of versions.

A lock is on versions, so a bucket that has it keeps versions for good. Who may change or get around a lock is decided by
`proxy.store.bucket_settings.object_lock`; here documents and headers are read and shown.

Source: API_PutObjectLockConfiguration, API_PutObjectRetention, API_PutObjectLegalHold and their reads in the Amazon S3 API
Reference.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final
from xml.etree.ElementTree import Element

from proxy.http.message import Response
from proxy.s3.access import may_bypass
from proxy.s3.buckets.changes import change_settings
from proxy.s3.buckets.shapes import Shape, read
from proxy.s3.call import Call, Operation
from proxy.s3.dates import iso_date
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.request.locks import check_lockable, moment
from proxy.s3.settings import XML_BODY_BYTES_MAX
from proxy.s3.xml import CONTENT_TYPE, child_text, children, document, element
from proxy.store.bucket_settings.object_lock import (
    LEGAL_HOLD,
    MODES,
    OBJECT_LOCK,
    RETENTION,
    BucketLock,
    Retention,
    check_retention,
    pack_bucket_lock,
    pack_retention,
    retention_of,
    unpack_bucket_lock,
)
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING, versioning_of
from proxy.store.model import Metadata, ObjectInfo
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore

_ROOT: Final = "ObjectLockConfiguration"
_SHAPE: Final[Shape] = {
    "ObjectLockEnabled?": str,
    "Rule?": {"DefaultRetention?": {"Mode?": str, "Days?": str, "Years?": str}},
}
"""Any other element, such as DefaultEventHold, would promise a protection that nothing gives."""
_DAYS_MAX: Final = 36_500
_YEARS_MAX: Final = 100


class ObjectLocks:
    """The operations on locks. `now_us` is the wall clock, in microseconds."""

    def __init__(self, store: ObjectStore, settle_s: float, now_us: Callable[[], int]) -> None:
        self._store = store
        self._settle_s = settle_s
        self._now_us = now_us

    def operations(self) -> dict[str, Operation]:
        return {
            "GetObjectLegalHold": self.get_legal_hold,
            "GetObjectLockConfiguration": self.get_configuration,
            "GetObjectRetention": self.get_retention,
            "PutObjectLegalHold": self.put_legal_hold,
            "PutObjectLockConfiguration": self.put_configuration,
            "PutObjectRetention": self.put_retention,
        }

    async def get_configuration(self, call: Call) -> Response:
        """The S3 operation GetObjectLockConfiguration."""
        info = await self._store.head_container(call.account, call.bucket)
        lock = unpack_bucket_lock(info.metadata.get(OBJECT_LOCK, ""))
        if lock is None:
            raise S3Error("ObjectLockConfigurationNotFoundError", fields=(("BucketName", call.bucket_text),))
        content = element("ObjectLockEnabled", "Enabled")
        if lock.mode:
            length = element("Days", str(lock.days)) if lock.days else element("Years", str(lock.years))
            content += f"<Rule><DefaultRetention>{element('Mode', lock.mode)}{length}</DefaultRetention></Rule>"
        return Response(200, [CONTENT_TYPE], document(_ROOT, content))

    async def put_configuration(self, call: Call) -> Response:
        """PutObjectLockConfiguration: also turns locks on, where versions are kept."""
        lock = read_bucket_lock(await call.document(_ROOT, XML_BODY_BYTES_MAX))
        metadata = (await self._store.containers.confirmed_container(call.account, call.bucket)).metadata
        if versioning_of(metadata) != ENABLED:
            raise S3Error("InvalidBucketState", "Object lock requires the bucket's versioning to be Enabled.")
        await change_settings(
            self._store, call, {VERSIONING: ENABLED, OBJECT_LOCK: pack_bucket_lock(lock)}, self._settle_s
        )
        return Response(200)

    async def get_retention(self, call: Call) -> Response:
        """The S3 operation GetObjectRetention."""
        retention = retention_of((await self._version(call)).metadata)
        if retention is None:
            raise S3Error("NoSuchObjectLockConfiguration", fields=(("Key", call.key_text),))
        content = element("Mode", retention.mode) + element("RetainUntilDate", iso_date(retention.until_us))
        return Response(200, [CONTENT_TYPE], document("Retention", content))

    async def put_retention(self, call: Call) -> Response:
        """The S3 operation PutObjectRetention."""
        check_lockable(call.settings)
        root = await call.document("Retention", XML_BODY_BYTES_MAX)
        new = read_retention(root, self._now_us())
        bypass = await may_bypass(self._store, call, call.key)

        def change(info: ObjectInfo, device_us: int) -> Metadata:
            check_retention(info.metadata, new, device_us, bypass=bypass)
            others = {name: value for name, value in info.metadata.items() if name != RETENTION}
            return others if new is None else {**others, RETENTION: pack_retention(new)}

        target = ObjectName(call.account, call.bucket, call.key)
        changed = await self._store.change_held(target, call.version, change)
        await self._store.events.written(target, changed, created=False)
        return Response(200)

    async def get_legal_hold(self, call: Call) -> Response:
        """The S3 operation GetObjectLegalHold."""
        status = (await self._version(call)).metadata.get(LEGAL_HOLD)
        if status is None:
            raise S3Error("NoSuchObjectLockConfiguration", fields=(("Key", call.key_text),))
        return Response(200, [CONTENT_TYPE], document("LegalHold", element("Status", status)))

    async def put_legal_hold(self, call: Call) -> Response:
        """The S3 operation PutObjectLegalHold."""
        check_lockable(call.settings)
        status = read_legal_hold(await call.document("LegalHold", XML_BODY_BYTES_MAX))

        def change(info: ObjectInfo, _: int) -> Metadata:
            return {**info.metadata, LEGAL_HOLD: status}

        await self._store.change_held(ObjectName(call.account, call.bucket, call.key), call.version, change)
        return Response(200)

    async def _version(self, call: Call) -> ObjectInfo:
        info = await self._store.head_object(call.account, call.bucket, call.key, version=call.version)
        check_lockable(call.settings)
        return info


def read_bucket_lock(root: Element) -> BucketLock:
    """An ObjectLockConfiguration. Raises MalformedXML, InvalidRetentionPeriod, NotImplemented."""
    read(root, _SHAPE)
    if (child_text(root, "ObjectLockEnabled") or "").strip() != "Enabled":
        raise _malformed("ObjectLockEnabled is Enabled.")
    defaults = [default for rule in children(root, "Rule") for default in children(rule, "DefaultRetention")]
    if not defaults:
        if next(children(root, "Rule"), None) is not None:
            raise _malformed("A Rule has a DefaultRetention.")
        return BucketLock()
    mode = (child_text(defaults[0], "Mode") or "").strip()
    days, years = child_text(defaults[0], "Days"), child_text(defaults[0], "Years")
    if mode not in MODES or (days is None) == (years is None) or len(defaults) > 1:
        raise _malformed("A DefaultRetention needs a Mode, GOVERNANCE or COMPLIANCE, and either Days or Years.")
    text, most = (days, _DAYS_MAX) if days is not None else (years or "", _YEARS_MAX)
    text = text.strip()
    if not (text.isascii() and text.removeprefix("-").isdigit()):
        raise _malformed("Days and Years are whole numbers.")
    if len(text) > 9 or not 1 <= int(text) <= most:
        raise S3Error("InvalidRetentionPeriod", f"Default retention period must be from 1 to {most}")
    return BucketLock(mode, int(text), 0) if days is not None else BucketLock(mode, 0, int(text))


def read_legal_hold(root: Element) -> str:
    """The status in a LegalHold. Raises MalformedXML."""
    status = (child_text(root, "Status") or "").strip()
    if status not in ("ON", "OFF"):
        raise _malformed("The Status of a legal hold must be ON or OFF.")
    return status


def read_retention(root: Element, now_us: int) -> Retention | None:
    """A Retention; None for an empty one, which takes it away. Raises MalformedXML, InvalidArgument."""
    if not len(root):
        return None
    read(root, {"Mode?": str, "RetainUntilDate?": str})
    mode, until = (child_text(root, "Mode") or "").strip(), (child_text(root, "RetainUntilDate") or "").strip()
    until_us = moment(until)
    if mode not in MODES or until_us is None:
        raise _malformed("A Retention needs a Mode, GOVERNANCE or COMPLIANCE, and a RetainUntilDate.")
    if until_us <= now_us:
        raise invalid_argument("RetainUntilDate", until, "The retain until date must be in the future!")
    return Retention(mode, until_us)


def _malformed(message: str) -> S3Error:
    return S3Error("MalformedXML", message)
