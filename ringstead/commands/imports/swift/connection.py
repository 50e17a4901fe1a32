"""HTTP to a Swift cluster or to Ringstead: paths and headers pass exactly as they are.

Problem: Swift allows what HTTP clients tidy up or refuse: `..` in a name, over 100 headers, UTF-8 in a header's name. The
standard library's parser ends at such a name without an error, so the rest of the metadata would be lost unnoticed.

Idea: `http.client` sends requests and frames bodies, but the head of a response is parsed here. Headers stay Latin-1
text, which is their bytes. Every error becomes a `SwiftFailure`.

Rejected: urllib3, botocore and python-swiftclient, which all use that parser; the last patches it for the whole process.
`storage_node.http_client` does not fit: it needs trio, while imports run in threads, and llhttp refuses such names.

Invariants: a body that ends early is a failure; no redirect is followed; no message has a header's value.
"""

from __future__ import annotations

import io
import select
import ssl
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection, IncompleteRead, InvalidURL
from typing import Any, Final, Protocol
from urllib.parse import urlsplit

from ringstead.commands.imports.endpoints import CONNECT_TIMEOUT_S, READ_TIMEOUT_S, Failure
from ringstead.errors import UsageError
from ringstead_common.messages import short
from ringstead_common.tls import client_context

DOCUMENT_BYTES_MAX: Final = 64 * 1024**2
"""The size of a listing's page, a manifest or a catalog."""
_HEAD_BYTES_MAX: Final = 1024**2
_FRAMING: Final = ("connection", "content-length", "transfer-encoding")
LOGIN: Final = "login"


class SwiftFailure(Failure):
    """The failure of a request to a Swift API; `code` is the status, or LOGIN."""

    @property
    def ends_all(self) -> bool:
        """The server is away for good, or refuses the password."""
        return self.unreachable or self.code == LOGIN


class Readable(Protocol):
    """A request's body that can be sent only once."""

    def read(self, size_bytes: int = -1, /) -> bytes:
        """The next piece; empty at the end."""


class _Response(HTTPResponse):
    fields: dict[str, str]

    def begin(self) -> None:
        """Read the head, and show the base class only what frames the body."""
        stream, lines, left = self.fp, [], _HEAD_BYTES_MAX
        while (line := stream.readline(left)).strip():
            lines.append(line)
            left -= len(line)
        if not line:
            raise HTTPException("the connection closed before the response was complete")
        self.fields = {}
        for line in lines[1:]:
            name, _, value = line.partition(b":")
            self.fields[name.strip().lower().decode("latin-1")] = value.strip().decode("latin-1")
        framing = "".join(f"{name}: {self.fields[name]}\r\n" for name in _FRAMING if name in self.fields)
        self.fp = io.BufferedReader(io.BytesIO(b"".join(lines[:1]) + framing.encode("latin-1") + b"\r\n"))
        try:
            super().begin()
        finally:
            self.fp = stream


class Answer:
    """A response whose body is still to be read. Closing it frees the connection."""

    def __init__(self, server: str, response: _Response, release: Callable[[bool], None]) -> None:
        self.status = response.status
        self.headers: Mapping[str, str] = response.fields
        """By lower-case names."""
        self.length = response.length
        self._server = server
        self._response = response
        self._release: Callable[[bool], None] | None = release
        self._whole = response.length == 0

    def read(self, size_bytes: int) -> bytes:
        """The next piece; empty at the end. Raises SwiftFailure."""
        try:
            piece = self._response.read(size_bytes)
            if not piece and self._response.length:
                raise IncompleteRead(piece)
        except IncompleteRead:
            raise SwiftFailure(self._server, "", "the answer ended early", again=True) from None
        except (OSError, HTTPException) as error:
            raise SwiftFailure(self._server, "", _text(error), again=True) from error
        self._whole = not piece or self._response.length == 0
        return piece

    def document(self) -> bytes:
        """All of a body that fits into memory. Raises SwiftFailure."""
        with self:
            data = bytearray()
            while piece := self.read(1024**2):
                data += piece
                if len(data) > DOCUMENT_BYTES_MAX:
                    raise SwiftFailure(self._server, "", f"an answer has more than {DOCUMENT_BYTES_MAX} bytes")
            return bytes(data)

    def close(self) -> None:
        """A connection with unread bytes is closed, any other is kept."""
        if self._release is not None:
            release, self._release = self._release, None
            self._response.close()
            release(self._whole and not self._response.will_close)

    def __enter__(self) -> Answer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Connections:
    """The open connections to one side of an import. Threads may share it."""

    def __init__(self, server: str, ca: str | None) -> None:
        """Prepare connections that trust the authority in the file `ca`. Raises UsageError."""
        self.server = server
        self._idle: defaultdict[tuple[str, str], list[HTTPConnection]] = defaultdict(list)
        try:
            self._tls = client_context(ca_file=ca)
        except OSError as error:
            raise UsageError(f"{ca}: no certificates in PEM can be read from it") from error

    def send(self, method: str, url: str, headers: Mapping[str, str], body: bytes | Readable | None = None) -> Answer:
        """One request. Raises SwiftFailure, and what the body raises."""
        scheme, host, path, query, _ = urlsplit(url)
        fields: dict[Any, str] = {name if name.isascii() else name.encode("latin-1"): headers[name] for name in headers}
        idle = self._idle[scheme, host]
        connection = self._kept(idle) or self._connect(scheme, host)
        try:
            with suppress(ConnectionError, ssl.SSLEOFError):  # it may have refused the request before its body
                connection.request(method, f"{path}?{query}" if query else path, body, fields)
            response = connection.getresponse()
        except BaseException as error:
            connection.close()
            if isinstance(error, ValueError | InvalidURL):  # its text would show the value
                raise SwiftFailure(self.server, "", "a header or path has characters that HTTP forbids") from None
            if isinstance(error, OSError | HTTPException):
                raise SwiftFailure(self.server, "", _text(error), again=True) from error
            raise
        assert isinstance(response, _Response)
        usable = response.status < 300 or body is None
        return Answer(
            self.server, response, lambda whole: idle.append(connection) if whole and usable else connection.close()
        )

    def close(self) -> None:
        """Close those that are idle."""
        for idle in list(self._idle.values()):
            while connection := self._kept(idle):
                connection.close()

    def _kept(self, idle: list[HTTPConnection]) -> HTTPConnection | None:
        with suppress(IndexError):
            while True:
                connection = idle.pop()
                poll = select.poll()
                poll.register(connection.sock, select.POLLIN)
                if not poll.poll(0):  # else the server has closed it
                    return connection
                connection.close()
        return None

    def _connect(self, scheme: str, host: str) -> HTTPConnection:
        try:
            if scheme == "https":
                connection: HTTPConnection = HTTPSConnection(host, timeout=CONNECT_TIMEOUT_S, context=self._tls)
            else:
                connection = HTTPConnection(host, timeout=CONNECT_TIMEOUT_S)
            connection.response_class = _Response
            connection.connect()
        except (OSError, HTTPException, ValueError, OverflowError) as error:
            again = isinstance(error, OSError) and not isinstance(error, ssl.SSLCertVerificationError)
            message = f"no connection to {scheme}://{host}: {_text(error)}"
            raise SwiftFailure(self.server, "", message, again=again, unreachable=True) from error
        connection.sock.settimeout(READ_TIMEOUT_S)
        return connection


def _text(error: BaseException) -> str:
    return short(" ".join(str(error).split()), 200) or type(error).__name__
