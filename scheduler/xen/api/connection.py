"""One HTTP connection to a host of a pool: verified, with a deadline, and never asked twice by itself.

XenAPI's own binding sits on `xmlrpc.client`, whose transport does three things that a driver of other people's
machines cannot have: it waits for as long as the other side likes, it reads as much as the other side sends, and when
a kept-alive connection breaks it *sends the call again*, so that a `VM.clone` whose answer was lost is two clones.
`RpcTransport` replaces it below the binding: every wait is cut to what is left of the call's deadline, answers are
bounded, and a broken call is `NoAnswer`, for the caller to look before repeating. The harmless half of the old
behaviour stays: a connection that the other side has closed while idle is noticed before the call is sent.

A deadline by socket time-outs alone would be per read, and a host that sends a byte every second would hold a thread
for ever. So `abort` may be called from another thread: it shuts the socket down, whatever the thread inside is
waiting for.

Certificates: see `trust`. A pinned fingerprint is compared before the first byte is sent.
"""

from __future__ import annotations

import http.client
import select
import socket
import ssl
import time
import xmlrpc.client
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any

import trio
from defusedxml.xmlrpc import DefusedExpatParser

from ringstead_common.tls import client_context, unchecked_context
from scheduler.xen.api import json_rpc
from scheduler.xen.api.answers import usual_answer
from scheduler.xen.api.errors import CertificateRefused, NoAnswer, PoolUnreachable
from scheduler.xen.api.exchange import exchange
from scheduler.xen.api.settings import Address, PoolSettings
from scheduler.xen.api.trust import Trust
from storage_node.http_client import TooLong

ANSWER_BYTES_MAX = 256 << 20
"""A pool of 5,000 VMs answers its first `event.from` with some 60 MB; beyond this it is no answer but a fault."""
READ_BYTES = 256 << 10
PARSED_IN_PLACE_BYTES_MAX = 256 << 10
"""Longer answers are parsed in a thread, so that timers and other pools do not wait."""
_HEADERS = {"Content-Type": "text/xml", "User-Agent": "ringstead", "Accept-Encoding": "identity"}


class NotXenApi(Exception):
    """What came back is not XML-RPC as XenAPI speaks it. Internal: the session makes an error of it that says where
    and when."""


_BROKEN = (NotXenApi, TooLong, OSError, http.client.HTTPException, ValueError)


def trust(settings: PoolSettings) -> ssl.SSLContext:
    """The TLS context for a pool. Raises CertificateRefused if its CA file cannot be used."""
    if settings.fingerprints or not settings.verify:
        return unchecked_context()
    try:
        return client_context(ca_file=settings.ca_file)
    except (OSError, ValueError) as error:
        raise CertificateRefused(f"pool {settings.name}: cannot use the CA file {settings.ca_file}: {error}") from None


class HostConnection(http.client.HTTPConnection):
    """HTTP or HTTPS to one host. Not thread-safe, except for `abort`."""

    def __init__(
        self,
        address: Address,
        settings: PoolSettings,
        context: ssl.SSLContext,
        deadline: float,
        trust: Trust | None = None,
    ) -> None:
        """Prepare the connection.

        `deadline` is of `time.monotonic`; move it with `extend` before each exchange. Without `trust`, only the
        settings say whom to trust.
        """
        super().__init__(address.host, address.port)
        self._address = address
        self._settings = settings
        self._trust = trust or Trust(settings, context)
        self._deadline = deadline
        self._aborted = False
        self._line: socket.socket | None = None
        """The socket, also while an answer is read that ends the connection: `sock` is None then."""

    @cached_property
    def post_head(self) -> bytes:
        """The head of a call, with `%` fields for its path, and the type and length of its body."""
        host = f"[{self.host.partition('%')[0]}]" if ":" in self.host else self.host.encode("idna").decode()
        headers = {
            "Host": f"{host.replace('%', '%%')}:{self.port}",
            **_HEADERS,
            "Content-Type": "%b",
            "Content-Length": "%d",
        }
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"POST %b HTTP/1.1\r\n{lines}\r\n".encode()

    def extend(self, deadline: float) -> None:
        """A new deadline, for the next exchange."""
        self._deadline = deadline
        if self.sock is not None:
            self._arm()

    def remaining_s(self) -> float:
        """Return the seconds until the deadline. Raises TimeoutError when there is nothing left."""
        left = self._deadline - time.monotonic()
        if left <= 0 or self._aborted:
            raise TimeoutError("the call timed out")
        return left

    def _arm(self) -> None:
        assert self._line is not None
        self._line.settimeout(self.remaining_s())

    def connect(self) -> None:
        """Open the connection, and verify the host. Raises PoolUnreachable, CertificateRefused."""
        self._trust.check_scheme(self._address)
        try:
            self._open(self._trust.context)
        except ssl.SSLCertVerificationError as error:
            self._open(self._trust.fallback(self._address, error))

    def _open(self, context: ssl.SSLContext) -> None:
        pool, where = self._settings.name, self._address
        try:
            within_s = min(self.remaining_s(), self._settings.connect_timeout_s)
            raw = socket.create_connection((where.host, where.port), timeout=within_s)
        except (OSError, UnicodeError) as error:
            raise PoolUnreachable(f"pool {pool}: cannot connect to {where}: {error}") from None
        self.sock = self._line = raw  # before the handshake, so that `abort` reaches it
        try:
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if where.scheme == "https":
                raw.settimeout(min(self.remaining_s(), self._settings.connect_timeout_s))
                self.sock = self._line = secure = context.wrap_socket(raw, server_hostname=where.host)
                self._trust.check(where, context, secure.getpeercert(binary_form=True))
            self._arm()
        except (ssl.SSLCertVerificationError, CertificateRefused):
            self._hang_up()
            raise
        except OSError as error:
            self.close()
            raise PoolUnreachable(f"pool {pool}: no TLS with {where}: {error}") from None

    def _hang_up(self) -> None:
        """Close only the socket: `close` would also forget the request that `http.client` is connecting for."""
        self.sock.close()
        self.sock = None

    def is_idle(self) -> bool:
        """Whether the connection is there and silent: one that the other side closed, or that talks unasked, is not."""
        if self.sock is None or self._aborted:
            return False
        poll = select.poll()
        poll.register(self.sock, select.POLLIN)
        return not poll.poll(0)

    def abort(self) -> None:
        """Make whatever waits on this connection fail now. Any thread may call it."""
        self._aborted = True
        held = self._line
        if held is not None:
            try:
                held.shutdown(socket.SHUT_RDWR)
            except (OSError, ValueError):
                return  # already closed

    def read_answer(self, response: http.client.HTTPResponse, bytes_max: int) -> bytes:
        """The whole body. Raises NotXenApi if it is too long, and OSError or HTTPException if it breaks off."""
        pieces: list[bytes] = []
        total = 0
        while not response.isclosed():
            self._arm()
            piece = response.read1(READ_BYTES)
            if not piece:
                break
            total += len(piece)
            if total > bytes_max:
                raise NotXenApi(f"an answer of more than {bytes_max} bytes")
            pieces.append(piece)
        if response.length:
            raise http.client.IncompleteRead(b"", response.length)
        response.close()  # which is how this connection learns that it can be used again
        return b"".join(pieces)


class RpcTransport(xmlrpc.client.Transport):
    """What XenAPI's binding sends its calls through: one connection, one deadline a call, no call twice."""

    def __init__(
        self, address: Address, settings: PoolSettings, context: ssl.SSLContext, trust: Trust | None = None
    ) -> None:
        super().__init__()
        self._trust = trust
        self._address = address
        self._settings = settings
        self._context = context
        self._deadline = 0.0
        self._held: HostConnection | None = None
        self._aborted = False

    def until(self, deadline: float) -> None:
        """The deadline of the next calls, of `time.monotonic`."""
        self._deadline = deadline

    def abort(self) -> None:
        """End the call that is under way. Any thread may call it."""
        self._aborted = True
        held = self._held
        if held is not None:
            held.abort()

    def close(self) -> None:
        held = self._held
        self._held = None
        if held is not None:
            held.close()

    def getparser(self) -> tuple[Any, xmlrpc.client.Unmarshaller]:
        """An XML parser that expands no entities."""
        target = xmlrpc.client.Unmarshaller()
        return DefusedExpatParser(target), target

    # The base's signature, and its names.
    def request(self, host: Any, handler: str, request_body: Any, verbose: bool = False) -> Any:
        """One call and its answer.

        Raises PoolUnreachable and CertificateRefused when nothing was sent, NoAnswer when it was and nothing came
        back, NotXenApi.
        """
        connection = self._connected()
        try:
            connection.request("POST", handler, request_body, _HEADERS)
            response = connection.getresponse()
            body = connection.read_answer(response, ANSWER_BYTES_MAX)
        except _BROKEN as error:
            raise self._broken(error) from None
        self._check(response.status, str(response.reason), will_close=response.will_close)
        return self._parsed(body)

    @property
    def is_open(self) -> bool:
        """Whether a verified connection waits for the next call."""
        return self._held is not None and self._held.is_idle()

    async def request_in_place(self, request_body: bytes) -> Any:
        """Send a request like `request`, but without a thread, while `is_open`.

        The caller limits its time, and aborts after cancelling.
        """
        return await self._post(b"/", b"text/xml", request_body, self._parsed)

    async def request_json(self, method: str, args: Sequence[Any]) -> Any:
        """Make a call like `request_in_place` over JSON-RPC, and return its one answer."""
        call = json_rpc.write_call(method, args)
        if answer := await self._post(json_rpc.PATH, b"application/json", call, json_rpc.read_answer):
            return answer
        raise NotXenApi("no JSON-RPC")

    async def _post(self, path: bytes, media_type: bytes, request_body: bytes, parse: Callable[[bytes], Any]) -> Any:
        assert self._held is not None
        request = self._held.post_head % (path, media_type, len(request_body)) + request_body
        try:
            answer = await exchange(self._held.sock, request, ANSWER_BYTES_MAX)
        except _BROKEN as error:
            raise self._broken(error) from None
        self._check(answer.status, answer.reason.decode("latin-1"), will_close=not answer.keeps_connection)
        body = b"".join(answer.pieces)
        if len(body) > PARSED_IN_PLACE_BYTES_MAX:
            return await trio.to_thread.run_sync(parse, body, abandon_on_cancel=True)
        return parse(body)

    def _broken(self, error: Exception) -> Exception:
        """Close the connection, and say what its failure means."""
        self.close()
        where = f"pool {self._settings.name}: {self._address}"
        match error:
            case NotXenApi() | TooLong():
                return NotXenApi(str(error))
            case TimeoutError():
                return NoAnswer(f"{where} did not answer in time")
            case http.client.RemoteDisconnected():
                return NoAnswer(f"{where} closed the connection without an answer")
            case http.client.BadStatusLine() | http.client.LineTooLong() | http.client.UnknownProtocol():
                return NotXenApi(f"no HTTP but {str(error)[:80]!r}")
        return NoAnswer(f"{where} was interrupted: {error!r:.200}")

    def _check(self, status: int, reason: str, *, will_close: bool) -> None:
        if will_close:
            self.close()
        if status != 200:
            raise NotXenApi(f"HTTP status {status} {reason[:80]}")

    def _connected(self) -> HostConnection:
        if self._held is not None and not self._held.is_idle():
            self.close()
        if self._held is None:
            held = HostConnection(self._address, self._settings, self._context, self._deadline, self._trust)
            self._held = held
            if self._aborted:
                held.abort()
            try:
                held.connect()
            except BaseException:
                self.close()
                raise
        else:
            self._held.extend(self._deadline)
        return self._held

    def _parsed(self, body: bytes) -> Any:
        if usual := usual_answer(body):
            return usual
        parser, target = self.getparser()
        try:
            parser.feed(body)
            parser.close()
            return target.close()
        except xmlrpc.client.Fault as fault:
            raise NotXenApi(f"an XML-RPC fault: {str(fault.faultString)[:200]}") from None
        except Exception as error:  # whatever a parser trips over in bytes that somebody else wrote
            raise NotXenApi(f"no XML-RPC but {body[:60]!r} ({type(error).__name__})") from None
