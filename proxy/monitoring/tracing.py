"""OpenTelemetry traces of a proxy's requests, sent by OTLP over HTTP.

Problem: a span costs more than a small GET does, and most clusters want none.

Idea: no code on the data path knows of tracing. Where it is configured, this module is imported and wraps the request
handler and the store's operations. A request's span continues the client's trace (W3C `traceparent`) and ends with the
last byte of the response. The SDK exports from a thread, and drops spans when its queue is full.

Invariant: no span holds a query string or a header's value, because these carry signatures and keys.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, ParamSpec, TypeVar

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.sampling import ParentBasedTraceIdRatio
from opentelemetry.trace import Span, SpanKind, StatusCode, get_current_span, use_span
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from proxy.forwarding import host_of
from proxy.http.message import Handler, Request, Response, ResponseStream
from proxy.monitoring.metrics import METHODS
from proxy.store.model import InsufficientStorage, Unavailable
from proxy.store.store import ObjectStore

P = ParamSpec("P")
T = TypeVar("T")

EXPORT_TIMEOUT_S: Final = 3
_PROBES: Final = (b"/healthcheck", b"/metrics")
_STORE_OPERATIONS: Final = (
    *("put_object", "put_manifest", "update_object", "copy_object", "delete_object"),
    *("head_object", "open_object", "read_object", "list_objects"),
    *("create_container", "head_container", "update_container", "delete_container", "list_containers"),
)


class Tracing:
    """The tracer of one process. `ratio` is the share of requests that are traced when the client has not decided."""

    def __init__(self, endpoint: str, ratio: float, instance: str) -> None:
        resource = Resource.create({"service.name": "ringstead-proxy", "service.instance.id": instance})
        self._provider = TracerProvider(ParentBasedTraceIdRatio(ratio), resource, shutdown_on_exit=False)
        url = endpoint.rstrip("/").removesuffix("/v1/traces") + "/v1/traces"
        self._provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(url, timeout=EXPORT_TIMEOUT_S)))
        self._tracer = self._provider.get_tracer("ringstead")

    def close(self) -> None:
        """Send the spans that wait. Blocks."""
        self._provider.shutdown()

    def handler(self, handle: Handler) -> Handler:
        """The handler, with a span for each request."""

        async def traced(request: Request) -> Response:
            if request.path in _PROBES:
                return await handle(request)
            span = self._begin(request)
            try:
                with use_span(span, record_exception=False, set_status_on_exception=False):
                    response = await handle(request)
            except BaseException as error:
                _fail(span, type(error).__name__)
                span.end()
                raise
            if span.is_recording():
                _finish(span, request, response)
            return response

        return traced

    def instrument(self, store: ObjectStore) -> None:
        """Give the store's operations spans below that of their request. Call it before anything uses the store."""
        for name in _STORE_OPERATIONS:
            setattr(store, name, self._child(f"store.{name}", getattr(store, name)))

    def _begin(self, request: Request) -> Span:
        carrier = {
            name: request.headers[name.encode()].decode("latin-1")
            for name in ("traceparent", "tracestate")
            if name.encode() in request.headers
        }
        known = request.method in METHODS
        attributes = {
            "http.request.method": request.method if known else "_OTHER",
            "url.path": request.path.decode("latin-1"),
            "ringstead.transaction_id": request.transaction_id,
        }
        parent = TraceContextTextMapPropagator().extract(carrier)
        return self._tracer.start_span(request.method if known else "HTTP", parent, SpanKind.SERVER, attributes)

    def _child(self, name: str, operation: Callable[P, Awaitable[T]]) -> Callable[P, Awaitable[T]]:
        async def traced(*args: P.args, **kwargs: P.kwargs) -> T:
            if not get_current_span().is_recording():
                return await operation(*args, **kwargs)
            with self._tracer.start_as_current_span(
                name, record_exception=False, set_status_on_exception=False
            ) as span:
                try:
                    return await operation(*args, **kwargs)
                except (Unavailable, InsufficientStorage) as error:  # a missing object is an answer, not a failure
                    _fail(span, type(error).__name__)
                    raise

        return traced


def _finish(span: Span, request: Request, response: Response) -> None:
    span.set_attribute("http.response.status_code", response.status)
    span.set_attribute("url.scheme", request.scheme)
    span.set_attribute("client.address", host_of(request.client))
    if request.caller is not None:
        span.set_attribute("user.name", request.caller.full_name)
    if response.status >= 500:
        _fail(span, str(response.status))
    if isinstance(response.body, (bytes, memoryview)):
        span.end()
    else:
        response.body = _TracedStream(response.body, span)


def _fail(span: Span, kind: str) -> None:
    span.set_attribute("error.type", kind)
    span.set_status(StatusCode.ERROR)


class _TracedStream:
    """A `ResponseStream` that ends a span when it is closed."""

    def __init__(self, stream: ResponseStream, span: Span) -> None:
        self._stream = stream
        self._span = span

    async def read(self) -> bytes | memoryview:
        try:
            return await self._stream.read()
        except Exception as error:
            _fail(self._span, type(error).__name__)
            raise

    async def aclose(self) -> None:
        self._span.end()
        await self._stream.aclose()
