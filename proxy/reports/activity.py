"""Watches the requests of all dialects for buckets with access logs or notifications.

Idea: a wrapper around a dialect's handler. Before a write it tells the store who is asking, for events. After any request to
a watched bucket it writes the log's line, and the event of a read. The dialects only note the caller in the request.

Invariant: while this process has seen no watched bucket, a request's path is not parsed again.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from urllib.parse import unquote_to_bytes

from proxy.forwarding import host_of
from proxy.http.message import Handler, Request, Response, ResponseStream, parse_query
from proxy.reports.access_logs import AccessLogs, Visit, is_copy, object_size
from proxy.s3.errors import S3Error
from proxy.s3.request.names import split_target
from proxy.s3.request.routing import SUBRESOURCES
from proxy.s3.settings import S3Settings
from proxy.store.bucket_names import BucketNames
from proxy.store.events.publisher import ORIGIN, Event, Origin
from proxy.store.model import StoreError
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.website import Websites

_READS = ("GET", "HEAD")


class Activity:
    """Makes the wrappers of one process."""

    def __init__(self, store: ObjectStore, settings: S3Settings) -> None:
        self._store = store
        self._settings = settings
        self._names = BucketNames(store, store.now_us)
        self.logs = AccessLogs(store, settings.region)

    def of_s3(self, handler: Handler) -> Handler:
        def target(request: Request) -> ObjectName:
            host = request.headers.get(b"host")
            bucket, key = split_target(host, request.path, self._settings.host_suffixes)
            return ObjectName("", bucket, key or request.form_key)

        return self._watched("REST", handler, target)

    def of_swift(self, handler: Handler) -> Handler:
        def target(request: Request) -> ObjectName:
            account, container, name = [*unquote_to_bytes(request.path).split(b"/", 4), b"", b"", b""][2:5]
            return ObjectName(account.decode("utf-8", "replace"), container, name)

        return self._watched("SWIFT", handler, target)

    def of_websites(self, websites: Websites) -> Handler:
        def target(request: Request) -> ObjectName:
            return ObjectName("", websites.bucket_of(request), unquote_to_bytes(request.path[1:]))

        return self._watched("WEBSITE", websites.handle, target)

    def _watched(self, api: str, handler: Handler, target_of: Callable[[Request], ObjectName]) -> Handler:
        watched, now_us, region = self._store.containers.watched, self._store.now_us, self._settings.region

        async def handle(request: Request) -> Response:
            begun_us = now_us() if watched else 0
            if request.method in _READS:
                response = await handler(request)
            else:
                token = ORIGIN.set(partial(origin_of, request, region))
                try:
                    response = await handler(request)
                finally:
                    ORIGIN.reset(token)
            if watched:
                with suppress(S3Error, StoreError):  # the answer stands, whatever becomes of its report
                    target = target_of(request)
                    if target.container in watched:
                        await self._report(Visit(api, target, request, response, begun_us or now_us(), now_us()))
            return response

        return handle

    async def _report(self, visit: Visit) -> None:
        request, response = visit.request, visit.response
        target = visit.target._replace(account=visit.target.account or await self._owner(visit))
        settings = self._store.containers.last_settings(target)
        if settings.logging:
            ended = partial(self.logs.add, settings.logging, visit._replace(target=target))
            if isinstance(response.body, (bytes, memoryview)):
                ended(0 if request.method == "HEAD" else len(response.body))
            else:
                response.body = _CountedStream(response.body, ended)
        if settings.notifications and target.name and _reads_object(request, response):
            name, timestamp = f"ObjectAccessed:{request.method.title()}", self._store.cluster.clock.stamp()
            event = Event(name, target, timestamp, size_bytes=object_size(request, response))
            await self._store.events.publish(event, origin_of(request, self._settings.region))

    async def _owner(self, visit: Visit) -> str:
        """Return the account of the request's bucket. Like S3, it looks in the caller's account first."""
        caller, bucket = visit.request.caller, visit.target.container
        if caller is not None and self._store.container_timestamp(caller.account, bucket):
            return caller.account
        return await self._names.owner(bucket) or ""


def _reads_object(request: Request, response: Response) -> bool:
    if request.method not in _READS or response.status not in (200, 206):
        return False
    return SUBRESOURCES.intersection(parse_query(request.query)) <= {"partNumber"}


def origin_of(request: Request, region: str) -> Origin:
    """Who sends a request, and what the events are called that it causes."""
    parameters = parse_query(request.query)
    created, updated = "Put", ""
    if is_copy(request):
        created, updated = "Copy", "ObjectCreated:Copy"
    elif request.method == "POST":
        created = "CompleteMultipartUpload" if "uploadId" in parameters else "Post"
    elif "tagging" in parameters:
        updated = f"ObjectTagging:{request.method.title()}"
    elif "acl" in parameters:
        updated = "ObjectAcl:Put"
    elif "retention" in parameters:
        updated = "ObjectRetention:Put"
    return Origin(
        principal=request.caller.full_name if request.caller else "Anonymous",
        address=host_of(request.client),
        request_id=request.transaction_id,
        region=region,
        created=f"ObjectCreated:{created}",
        updated=updated,
    )


class _CountedStream:
    """A body that reports at its end how much of it was sent (a `ResponseStream`)."""

    def __init__(self, stream: ResponseStream, ended: Callable[[int], None]) -> None:
        self._stream = stream
        self._ended = ended
        self._size_bytes = 0

    async def read(self) -> bytes | memoryview:
        piece = await self._stream.read()
        self._size_bytes += len(piece)
        return piece

    async def aclose(self) -> None:
        self._ended(self._size_bytes)
        await self._stream.aclose()
