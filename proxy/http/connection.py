"""One client's connection: requests one after the other, each answered before the next is read.

Problem: responses in order, bounded memory, all of RFC 9112 that clients use, and some ten microseconds a request.

Idea: a plain loop. Read a head, parse it, call the handler, send the response, discard what the handler left unread.
Everything rare (errors, streams, lingering) is in functions of its own, so that the usual path is short. Pipelined
requests wait in the buffer and in the kernel; nothing is read while a request is being served.

Rejected: a reader task and a writer task per connection, with queues between: two wake-ups a request, and unbounded
buffers or flow control to write.

Invariants:
- Every request that was parsed gets exactly one response, or the connection is closed.
- A response stream is closed exactly once, whatever happens.
- After anything doubtful (malformed framing, an unread body, a response that broke) the connection is not used again.
- No client sees a trace-back; every 500 is logged with the transaction id that the client got.
"""

from __future__ import annotations

import time
from typing import Final, TypeAlias

import structlog
import trio

from proxy.http import stages
from proxy.http.body import NO_BODY, ChunkedBody, LengthBody, NoBody
from proxy.http.client_socket import HEAD_READ_BYTES, ClientGone, ClientSocket, ReadsTooSlowly, TooSlow
from proxy.http.head import HEAD_END, HttpError, RequestHead, check_partial
from proxy.http.message import (
    BodyError,
    BodyTimeout,
    BodyTooLarge,
    ClientDisconnected,
    Request,
    Response,
    ResponseStream,
)
from proxy.http.responses import BODILESS, CHUNKED_END, framing, render_head, render_last, sends_body
from proxy.http.service import Relay, Service
from proxy.http.timeouts import Wait
from proxy.http.tls_socket import HandshakeFailed, Tls, TlsClientSocket, choose_socket

log = structlog.get_logger("proxy.http")

JOIN_BYTES_MAX: Final = 32 * 1024
"""Up to this a body is copied behind its head and sent with it; above, the kernel gathers the two."""
REQUEST_BUDGET_BYTES: Final = 32 * 1024
"""What one request counts as, in the budget that makes busy connections step back."""
CLOSE_S: Final = 5.0
"""The time for a response stream's `aclose` when the connection's task is being cancelled."""
CLIENT_GONE: Final = 499
"""In the access log: nobody was there to answer."""

AnyBody: TypeAlias = LengthBody | ChunkedBody | NoBody


class ResponseBroken(Exception):
    """A response could not be sent to its end; its client must not take it for whole."""

    def __init__(self, message: str, *, announced: bool = False) -> None:
        super().__init__(message)
        self.announced = announced
        """The head has told the length, so an ordinary end of the connection shows that bytes are missing."""


class Connection:
    """Serves one client until one of the two has enough."""

    __slots__ = ("_accounted_bytes", "_handler", "_service", "wire")

    def __init__(self, service: Service, wire: ClientSocket) -> None:
        self._service = service
        self._handler = service.handler
        self._accounted_bytes = 0
        """Received, and in the access log already."""
        self.wire = wire

    async def run(self) -> None:
        """Run until the connection is closed. Raises nothing but cancellation."""
        reset = True
        try:
            try:
                relay = self._service.relay
                if tls := (relay and await self._take_greeting(relay)) or self._service.tls:
                    await self._choose_wire(tls)
                await self._serve()
            except HttpError as error:
                await self._refuse(error)
            reset = False
        except ReadsTooSlowly:
            pass  # what it has not read yet is dropped
        except TooSlow:
            reset = False
        except HandshakeFailed as error:
            self._note_failed_handshake(error)
            reset = False  # which would take back what TLS has just told the client
        except ClientGone:
            pass  # the client's end of it
        except ResponseBroken as error:  # logged where it was found
            reset = not error.announced  # a reset could take back the head and the bytes that were sent
        except Exception:
            log.exception("connection failed", client=self.wire.client)
        finally:
            self._service.counters.requests += self.wire.requests
            self.wire.close(reset)

    async def _take_greeting(self, relay: Relay) -> Tls | None:
        """Accept a relay's greeting, and return the TLS to use. None: the connection is not relayed.

        The client of a relayed connection is no address, and has none of its peer's rights.
        """
        wire = self.wire
        wire.buffer = await wire.receive(HEAD_READ_BYTES, Wait.HEAD)
        if (tls := relay.tls_for(wire.buffer)) is not None:
            wire.buffer = b""
            wire.client = f"relayed, through {wire.client}"
            self._handler = relay.handler
            await wire.send(relay.accepted)
        return tls

    async def _choose_wire(self, tls: Tls) -> None:
        """Find out whether the client speaks TLS, and agree on keys if so. Raises `HttpError`, and what waiting does."""
        wire = await choose_socket(self.wire, tls)
        if wire is None:
            raise HttpError(400, "plain HTTP is not served to this address: use https://")
        self.wire = wire
        if isinstance(wire, TlsClientSocket):
            await wire.shake_hands()

    def _note_failed_handshake(self, error: HandshakeFailed) -> None:
        service = self._service
        service.counters.refused += 1
        if service.rejection_log is not None:
            reason = f"TLS handshake failed: {error}"
            service.rejection_log("-", b"-", 400, reason, self.wire.client, service.stamps.transaction_id())

    async def _serve(self) -> None:
        """One request after the other; returns when the connection is to be closed.

        This is the hot path, and it is kept flat: the usual request (its head in one piece, its response in one piece)
        passes through no other coroutine than its handler, and the connection is parked between requests (see `leaders`).
        Raises `HttpError` for what is not a request.
        """
        wire = self.wire
        service = self._service
        parse = service.parser.parse
        handler = self._handler
        stamps = service.stamps
        has_log = service.access_log is not None
        scheme, tls_version = wire.scheme, wire.tls_version
        goes_on, crowded = True, False
        while goes_on:
            if wire.buffer or not wire.requests:
                head_bytes = await self._read_head()
            else:
                # Who has just got a response has hardly sent the next request yet: don't ask in vain, wait.
                await wire.wait_request(crowded)
                head_bytes = self._take_head() or await self._read_head()
            if not head_bytes:
                return
            events_before = service.request_events
            in_cohort = service.cohorts and wire.waits.in_cohort
            if in_cohort:
                await stages.enter(stages.PARSE)
            service.request_events += 1
            if has_log:
                started_s = time.perf_counter()
                sent_before = wire.sent_bytes
            head = parse(head_bytes)
            wire.requests += 1
            wire.budget -= REQUEST_BUDGET_BYTES
            body = self._body(head) if head.content_length or head.chunked else NO_BODY
            transaction_id = stamps.transaction_id()
            request = Request(
                head.method,
                head.target,
                head.headers,
                body,
                wire.client,
                transaction_id,
                scheme,
                tls_version,
                in_cohort,
            )
            status = CLIENT_GONE
            try:
                if in_cohort:
                    await stages.enter(stages.AUTHENTICATE)
                response = await handler(request)
                content = response.body
                status = response.status
                if status >= 400:
                    self._log_rejection(request, status, getattr(response, "reason", ""))
                if (
                    head.is_plain
                    and (body is NO_BODY or body.finished)
                    and type(content) is bytes
                    and len(content) <= JOIN_BYTES_MAX
                    and (status == 200 or status not in BODILESS)
                    and not response.close
                    and not service.stopping
                ):
                    if head.method == "HEAD":
                        data = render_head(
                            response, framing(response, "HEAD", True), b"", stamps, request.transaction_id
                        )
                    else:
                        length_line = b"Content-Length: %d\r\n" % len(content)
                        data = render_head(response, length_line, b"", stamps, request.transaction_id) + content
                    if in_cohort:
                        await stages.enter(stages.SEND)
                    sent = wire.give(data)
                    if sent < len(data):
                        await wire.send_rest(data, sent)
                    if in_cohort:
                        await stages.enter(stages.ACCOUNT)
                else:
                    goes_on = await self._respond(request, head, body, response)
            except (ClientGone, TooSlow, ResponseBroken):
                raise
            except Exception as error:
                status, goes_on = await self._respond_to_failure(request, head, body, error)
            finally:
                service.request_events += 1
                crowded = service.cohorts and service.request_events - events_before > 2 * stages.COHORT_MIN
                if has_log:
                    self._log_access(
                        head.method,
                        request.target,
                        status,
                        sent_before,
                        started_s,
                        request.transaction_id,
                        request.account,
                    )

    def _log_access(
        self,
        method: str,
        target: bytes,
        status: int,
        sent_before: int,
        started_s: float,
        transaction_id: str,
        account: str = "",
    ) -> None:
        """Tell the owner of a request that is over."""
        wire = self.wire
        access_log = self._service.access_log
        assert access_log is not None
        used_bytes = wire.received_bytes - len(wire.buffer)
        received_bytes = used_bytes - self._accounted_bytes
        self._accounted_bytes = used_bytes
        duration_s = time.perf_counter() - started_s
        sent_bytes = wire.sent_bytes - sent_before
        if account:
            self._service.meter(account, method, received_bytes, sent_bytes)
        access_log(method, target, status, received_bytes, sent_bytes, duration_s, transaction_id)

    def _log_rejection(self, request: Request, status: int, reason: str) -> None:
        """Tell the owner why a request was turned down."""
        if self._service.rejection_log is not None:
            self._service.rejection_log(
                request.method, request.target, status, reason, request.client, request.transaction_id
            )

    def _take_head(self) -> bytes:
        """The head, if it has come in one piece; else b"". All else that came is in the buffer."""
        wire = self.wire
        try:
            data = wire.take(HEAD_READ_BYTES)
        except BlockingIOError:
            return b""
        end = data.find(HEAD_END) + 4
        if end > 4 and data[0] != 13:
            wire.buffer = data[end:]
            return data[:end]
        wire.buffer = data
        return b""

    def _body(self, head: RequestHead) -> AnyBody:
        """The body of a request that has one."""
        if head.chunked:
            return ChunkedBody(self.wire, self._service.limits.body_bytes_max, head.expects_continue)
        assert head.content_length is not None
        return LengthBody(self.wire, head.content_length, head.expects_continue)

    async def _read_head(self) -> bytes:
        """One whole head; b"" when the client has closed. Raises `HttpError`, `TooSlow` (idle), `ClientGone`."""
        wire = self.wire
        limits = self._service.limits
        if wire.budget < 0:
            await wire.step_back()
        buffer = wire.buffer
        searched = 0
        wait = Wait.REQUEST if wire.requests else Wait.HEAD
        while True:
            if buffer.startswith(b"\r\n"):
                buffer = _without_empty_lines(buffer)
                searched = 0
            if buffer:
                end = buffer.find(HEAD_END, searched)
                if end >= 0:
                    end += 4
                    wire.buffer = buffer[end:]
                    return buffer[:end] if end < len(buffer) else buffer
                if buffer != b"\r":
                    check_partial(buffer, limits)
                searched = max(0, len(buffer) - 3)
                wait = Wait.HEAD
            wire.buffer = buffer
            try:
                data = await wire.receive(HEAD_READ_BYTES, wait)
            except TooSlow:
                if not buffer:
                    raise
                raise HttpError(408, "the request's head did not arrive in time") from None
            if not data:
                if buffer:
                    raise HttpError(400, "the connection ended within a request's head")
                return b""
            buffer = buffer + data if buffer else data

    async def _respond_to_failure(
        self, request: Request, head: RequestHead, body: AnyBody, error: Exception
    ) -> tuple[int, bool]:
        """Answer a request whose handler, or whose response's beginning, raised: status, and whether to go on."""
        http_error = self._explain(error, request)
        if http_error is None:
            return CLIENT_GONE, False
        response = self._service.render_error(http_error, request.transaction_id)
        if response.status != 500:  # that was logged with its trace-back
            self._log_rejection(request, response.status, http_error.message)
        return response.status, await self._respond(request, head, body, response)

    def _explain(self, error: Exception, request: Request) -> HttpError | None:
        """What to tell the client of an error; None when it has gone. Logs what is our own fault."""
        cause = _find(error, BodyError)
        if isinstance(cause, ClientDisconnected):
            return None
        counters = self._service.counters
        if cause is not None:
            counters.refused += 1
            status = 408 if isinstance(cause, BodyTimeout) else 413 if isinstance(cause, BodyTooLarge) else 400
            return HttpError(status, str(cause))
        if isinstance(error, HttpError):
            counters.refused += 1
            return error
        counters.failed += 1
        log.error(
            "request failed", transaction_id=request.transaction_id, method=request.method,
            path=request.path.decode("latin-1"), client=request.client, exc_info=error,
        )  # fmt: skip
        return HttpError(500, "internal error; search the proxy's log for the transaction id")

    async def _refuse(self, error: HttpError) -> None:
        """Answer what never became a request."""
        service = self._service
        wire = self.wire
        service.counters.refused += 1
        transaction_id = service.stamps.transaction_id()
        sent_before = wire.sent_bytes
        started_s = time.perf_counter()
        wire.buffer = b""
        response = service.render_error(error, transaction_id)
        if service.rejection_log is not None:
            service.rejection_log("-", b"-", response.status, error.message, wire.client, transaction_id)
        await wire.send(render_last(response, service.stamps, transaction_id))
        if service.access_log is not None:
            self._log_access("-", b"-", response.status, sent_before, started_s, transaction_id)
        await wire.linger(service.limits.linger_bytes_max)

    async def _respond(self, request: Request, head: RequestHead, body: AnyBody, response: Response) -> bool:
        """Send the response and see to the rest of the request. False: the connection is to be closed.

        Raises what the response's stream raises before anything was sent, `HeaderInjection` likewise; and `ResponseBroken`,
        `ClientGone` and `TooSlow` later.
        """
        content = response.body
        if isinstance(content, (bytes, memoryview)):
            rendered, keep_alive = self._render(request, head, body, response)
            if not content or not sends_body(head.method, response.status):
                await self.wire.send(rendered)
            elif len(content) <= JOIN_BYTES_MAX:
                await self.wire.send(rendered + content)
            else:
                await self.wire.send_parts(rendered, content)
        else:
            try:
                keep_alive = await self._respond_with_stream(request, head, body, response, content)
            finally:
                await self._close_stream(content, request)
        return await self._discard_body(body, keep_alive)

    async def _discard_body(self, body: AnyBody, keep_alive: bool) -> bool:
        """Drop what is unread of an answered request. False: the connection is to be closed."""
        limits = self._service.limits
        if keep_alive and (body.finished or await body.drain(limits.drain_bytes_max)):
            return True
        if not body.finished:
            await self.wire.linger(limits.linger_bytes_max)
        return False

    def _render(self, request: Request, head: RequestHead, body: AnyBody, response: Response) -> tuple[bytes, bool]:
        """The response's head, and whether the connection goes on after it."""
        service = self._service
        framing_line = framing(response, head.method, head.is_http11)
        keep_alive = (
            head.keep_alive
            and not response.close
            and not service.stopping
            and body.can_be_drained(service.limits.drain_bytes_max)
            # Without framing, the connection's end is the body's.
            and (framing_line != b"" or not sends_body(head.method, response.status))
        )
        connection_line = b"Connection: close\r\n"
        if keep_alive:
            connection_line = b"" if head.is_http11 else b"Connection: keep-alive\r\n"
        rendered = render_head(response, framing_line, connection_line, service.stamps, request.transaction_id)
        return rendered, keep_alive

    async def _respond_with_stream(
        self, request: Request, head: RequestHead, body: AnyBody, response: Response, stream: ResponseStream
    ) -> bool:
        """A response with a streamed body: True where the connection goes on. The caller closes the stream."""
        wire = self.wire
        if not sends_body(head.method, response.status):
            rendered, keep_alive = self._render(request, head, body, response)
            await wire.send(rendered)
            return keep_alive
        # Before the head: what goes wrong with the first piece can still be told properly. And a handler that sends the
        # request's body back reads it to its end only here.
        first = await stream.read()
        rendered, keep_alive = self._render(request, head, body, response)
        try:
            await self._send_stream(rendered, first, stream, response.length, head.is_http11)
        except (ClientGone, TooSlow):
            raise
        except Exception as error:
            if _find(error, ClientDisconnected) is None:
                self._service.counters.failed += 1
                log.error(
                    "response broke off", transaction_id=request.transaction_id, method=request.method,
                    path=request.path.decode("latin-1"), client=request.client, exc_info=error,
                )  # fmt: skip
            announced = response.length is not None and not isinstance(error, ResponseBroken)
            raise ResponseBroken(str(error), announced=announced) from error
        return keep_alive

    async def _close_stream(self, stream: ResponseStream, request: Request) -> None:
        """Close a response's stream, even while the connection is being cancelled. What that raises changes nothing."""
        with trio.CancelScope(shield=True, deadline=trio.current_time() + CLOSE_S):
            try:
                await stream.aclose()
            except Exception as error:
                log.error("a response's stream did not close", transaction_id=request.transaction_id, exc_info=error)

    async def _send_stream(
        self, head: bytes, piece: bytes | memoryview, stream: ResponseStream, length: int | None, is_http11: bool
    ) -> None:
        """The head and a streamed body, from its first piece on. Raises `ResponseBroken` where it is not whole."""
        wire = self.wire
        chunked = length is None and is_http11
        sent_bytes = 0
        while piece:
            sent_bytes += len(piece)
            if length is not None and sent_bytes > length:
                raise ResponseBroken(f"the response's stream is longer than {length} bytes")
            if chunked:
                await wire.send_parts(head, b"%x\r\n" % len(piece), piece, b"\r\n")
            elif head:
                await wire.send_parts(head, piece)
            else:
                await wire.send(piece)
            head = b""
            piece = await stream.read()
        if length is not None and sent_bytes < length:
            raise ResponseBroken(f"the response's stream ended after {sent_bytes} of {length} bytes")
        if chunked:
            await wire.send(head + CHUNKED_END)
        elif head:
            await wire.send(head)


def _find(error: BaseException, kind: type[BodyError]) -> BodyError | None:
    """The error, or the first one of that kind in a group of them."""
    if isinstance(error, kind):
        return error
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            found = _find(inner, kind)
            if found is not None:
                return found
    return None


def _without_empty_lines(buffer: bytes) -> bytes:
    """Remove the empty lines that some clients send behind a body (RFC 9112, section 2.2). Two are forgiven."""
    for _ in range(2):
        buffer = buffer.removeprefix(b"\r\n")
    if buffer.startswith(b"\r\n"):
        raise HttpError(400, "empty lines where a request should be")
    return buffer
