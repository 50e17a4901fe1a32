"""DELETE ?multipart-manifest=delete: a static large object goes together with its segments.

Problem: the manifest is the only record of its segments. Whoever deletes it first and dies leaves orphans.

Idea: the segments go first, then nested manifests from the innermost, and the object last. So the same request can delete
what a failure has left. A segment that the caller may not delete is reported and keeps nothing else from going, as in Swift.

With `async=yes` the answer is that of a plain DELETE. Swift queues the segments for its expirer. Here they are deleted
before the answer, each only if it is still what it was when the request came. So a segment that is written later stays.

Rejected: a queue for `async=yes`. It would be a second kind of pending deletion, with a stored form and a daemon, to save a
wait that `slo_segment_count_max` bounds.

Invariants: nothing is deleted on the word of a degraded read; a manifest stays while a segment's deletion can be retried;
nothing is deleted outside the request's account, wherever a symbolic link leads.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from proxy.access.authorization import Action
from proxy.concurrency import for_each
from proxy.http.message import Response
from proxy.store.bucket_settings.object_lock import check_deletion
from proxy.store.model import (
    Conditions,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    PreconditionFailed,
    Segment,
    StoreError,
    Unavailable,
)
from proxy.store.names import ObjectName
from proxy.store.reads.conditions import check_write
from proxy.store.reads.symlinks import symlink_of
from proxy.swift.call import Call, Service, authorized
from proxy.swift.errors import SwiftError, translated
from proxy.swift.objects.bulk import Deletion, Tally, check_acceptable, delete_each, outcome, summarized, summary
from proxy.swift.objects.preconditions import write_conditions
from proxy.swift.objects.static_large import is_static, shown
from proxy.swift.paths import quote_name
from proxy.swift.subrequests import derived_call, subrequest
from proxy.swift.summaries import says_yes, status_line

_NAMES_MAX = 20_000
"""Objects that one request deletes."""
_CONDITIONS = (b"if-match", b"if-unmodified-since")
_NOT_A_MANIFEST = "Not an SLO manifest"
_UNREADABLE = "Unable to load SLO manifest or segment."


async def delete_manifest(service: Service, call: Call) -> Response:
    """200 with a summary, as bulk deletes have it. With `async=yes`: 204; 400, 404."""
    if says_yes(call, "async"):
        return await _delete_without_summary(service, call)
    try:
        check_acceptable(call)
    except SwiftError as error:
        return summary(call, Tally(), status_line(error.status))
    return await summarized(service, call, partial(_delete_and_count, service, call))


def _own(call: Call) -> Deletion:
    version = {"version-id": call.parameters["version-id"]} if "version-id" in call.parameters else {}
    return _deletion(ObjectName(call.account, call.container, call.name))._replace(parameters=version)


async def _with_conditions(service: Service, call: Call, own: Deletion) -> Deletion:
    """The manifest's deletion under the request's conditions, which protect what is written while the segments go.

    They were checked against the large object. A link to it has another etag, and a version does not change.
    """
    headers = {name: call.headers[name] for name in _CONDITIONS if name in call.headers}
    if not headers or own.parameters:
        return own
    stored = await service.store.head_object(*own.target, raw_manifest=True)
    return own if symlink_of(stored.metadata) else own._replace(headers=headers)


def _deletion(name: ObjectName) -> Deletion:
    return Deletion(b"/%b/%b" % (name.container, name.name), name)


def _name(segment: Segment) -> ObjectName:
    return ObjectName(segment.account, segment.container, segment.name)


def _may_be_manifest(segment: Segment) -> bool:
    """Release 0.2 stored no details: there the etag tells that a segment is a large object of either kind."""
    return segment.details.static_large if segment.details else "-" in segment.etag


async def _read_manifest(service: Service, call: Call, manifest: Deletion) -> ObjectInfo:
    """A static large object, as the caller may read it. Raises SwiftError 400, and as a HEAD."""
    head = derived_call(call, "HEAD", manifest.target, None, {**manifest.parameters, "multipart-manifest": "get"})
    await service.perform(service, head)
    if head.found is None or not is_static(head.found):
        raise SwiftError(400, _NOT_A_MANIFEST)
    if head.found.consistency.degraded:
        raise Unavailable("too few devices that should have this manifest answer; retry")
    return head.found


def _segments(call: Call, info: ObjectInfo) -> list[Segment]:
    """The segments in the request's account. The parts of an S3 upload go with their object by themselves."""
    if info.manifest is None or info.manifest.owned:
        return []
    return [segment for segment in info.manifest.stored_segments if segment.account == call.account]


def _check_deletable(service: Service, call: Call, info: ObjectInfo) -> None:
    """Check, before any segment goes, that no condition or lock keeps the manifest.

    Raises PreconditionFailed, ObjectLocked.
    """
    check_write(write_conditions(call.headers), shown(info))
    if "version-id" in call.parameters:
        check_deletion(info.metadata, service.store.now_us(), bypass=False)


# -------------------------------------------------------------------------------------------------------- with a summary


async def _delete_and_count(service: Service, call: Call) -> Response:
    tally, own = Tally(), _own(call)
    try:
        info = await _read_manifest(service, call, own)
    except Exception as error:
        _count_unread(tally, own, error)
        return outcome(service, call, tally)
    _check_deletable(service, call, info)
    own = await _with_conditions(service, call, own)
    try:
        rounds = await _collect(service, call, info, tally)
    except SwiftError as error:
        return summary(call, Tally(), status_line(error.status), error.message)
    for deletions in (*rounds, [own]):
        await delete_each(service, call, deletions, tally)
        if tally.unavailable:
            break
    return outcome(service, call, tally)


async def _collect(service: Service, call: Call, info: ObjectInfo, tally: Tally) -> list[list[Deletion]]:
    """What a manifest is made of, in the order of deletion: plain segments, then each level of manifests from the innermost.

    Each nested manifest is read once. Raises SwiftError 400 for too many names.
    """
    plain: list[Deletion] = []
    levels: list[list[Deletion]] = []
    read: dict[ObjectName, int] = {}  # how many objects each manifest stands for
    segments, count = _segments(call, info), 0
    while segments:
        count += len(segments)
        level: list[Deletion] = []
        below: list[Segment] = []
        for segment in segments:
            deletion = _deletion(_name(segment))
            if not _may_be_manifest(segment):
                plain.append(deletion)
            elif deletion.target in read:
                tally.missing += read[deletion.target]
            else:
                nested = await _nested(service, call, segment, tally)
                read[deletion.target] = 1 + len(nested or ())
                if nested is not None:
                    level.append(deletion)
                    below += nested
            if count + len(below) > _NAMES_MAX:
                raise SwiftError(400, "Too many buffered slo segments to delete.")
        levels.append(level)
        segments = below
    return [plain, *reversed(levels)]


async def _nested(service: Service, call: Call, segment: Segment, tally: Tally) -> list[Segment] | None:
    """The segments of a manifest within a manifest. None: it is not to be deleted, and `tally` says why."""
    deletion = _deletion(_name(segment))
    try:
        return _segments(call, await _read_manifest(service, call, deletion))
    except Exception as error:
        if segment.details is None and isinstance(error, SwiftError) and error.message == _NOT_A_MANIFEST:
            return []
        _count_unread(tally, deletion, error)
        return None


def _count_unread(tally: Tally, manifest: Deletion, error: Exception) -> None:
    """Count a manifest that could not be read, in Swift's words. Raises the error if it is a defect of ours."""
    known = translated(error)
    if known is None:
        raise error
    if known.status == 404:
        tally.missing += 1
        return
    message = status_line(401) if known.status == 401 else _UNREADABLE
    tally.errors.append((quote_name(manifest.path), known.message if known.message == _NOT_A_MANIFEST else message))
    tally.unavailable |= known.status >= 500


# ------------------------------------------------------------------------------------------------------------- async=yes


async def _delete_without_summary(service: Service, call: Call) -> Response:
    asked = service.store.cluster.clock.stamp()
    own = _own(call)
    try:
        info = await _read_manifest(service, call, own)
    except (NoSuchObject, NoSuchContainer):
        raise SwiftError(404, "SLO manifest not found") from None
    segments = _segments(call, info)
    containers = sorted({segment.container for segment in segments})
    if len(containers) > 1:
        listed = ", ".join(f'"{quote_name(container)}"' for container in containers)
        raise SwiftError(400, f"All segments must be in one container. Found segments in {listed}")
    if any(map(_may_be_manifest, segments)):
        raise SwiftError(400, "No segments may be large objects.")
    names = list(dict.fromkeys(map(_name, segments)))
    action = Action.DELETE_OBJECT_VERSION if own.parameters else Action.DELETE_OBJECT
    await authorized(service, call, action, *own.target)
    for name in names:
        await authorized(service, derived_call(call, "DELETE", name), Action.DELETE_OBJECT, *name)
    _check_deletable(service, call, info)
    own = await _with_conditions(service, call, own)
    await _delete_unchanged(service, names, max(asked, info.timestamp))  # this clock may be behind the upload's
    return await subrequest(service, call, "DELETE", own.target, own.headers, own.parameters)


async def _delete_unchanged(service: Service, names: Sequence[ObjectName], asked: int) -> None:
    """Delete the objects, but none that was written after the timestamp `asked` or since it was looked up.

    All are looked up before the first is deleted, which keeps short the time in which only clocks tell the two apart.
    """
    store = service.store
    states: dict[ObjectName, tuple[int, int]] = {}
    failures: list[StoreError] = []

    async def look_up(name: ObjectName) -> None:
        with suppress(NoSuchObject, NoSuchContainer):
            info = await store.head_object(*name, raw_manifest=True)
            if info.consistency.degraded:
                raise Unavailable("too few devices that should have a segment answer; retry")
            if info.timestamp < asked:
                states[name] = info.timestamp, info.meta_timestamp

    async def delete(name: ObjectName) -> None:
        with suppress(NoSuchObject, NoSuchContainer):
            try:
                await store.delete_object(*name, Conditions(if_state=states[name]))
            except PreconditionFailed:
                if (await store.head_object(*name, raw_manifest=True)).timestamp == states[name][0]:
                    raise Unavailable("a segment is being written by others; retry") from None

    async def delete_unless_failed(name: ObjectName) -> None:
        """Keep an error for later. Raising it would cancel the other deletions halfway, and leave those listed."""
        try:
            if not failures:
                await delete(name)
        except StoreError as error:
            failures.append(error)

    await for_each(names, look_up, service.settings.slo_concurrency)
    await for_each(states, delete_unless_failed, service.settings.bulk_delete_concurrency)
    if failures:
        raise failures[0]
