"""One HTTP request, sent byte for byte as given: client libraries would correct the odd ones."""

from __future__ import annotations

import http.client
import json
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

TIMEOUT_S = 300


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    """By names in lower case. Values are Latin-1, as on the wire."""
    body: bytes
    cut: bool = False
    """The connection ended before the body did."""

    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def lines(self) -> list[str]:
        return self.body.decode().splitlines()


def exchange(port: int, method: str, target: bytes, headers: Sequence[tuple[bytes, bytes]], body: bytes) -> Answer:
    """Send a request on a new connection."""
    head = b"%b %b HTTP/1.1\r\n%b\r\n" % (method.encode(), target, b"".join(b"%b: %b\r\n" % pair for pair in headers))
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as connection:
        with suppress(ConnectionError):  # a server may refuse before it has read the body
            connection.sendall(head + body)
        with http.client.HTTPResponse(connection, method=method) as response:
            response.begin()
            found = {name.lower(): ", ".join(response.headers.get_all(name, ())) for name in response.headers}
            try:
                return Answer(response.status, found, response.read())
            except http.client.IncompleteRead as error:
                return Answer(response.status, found, error.partial, cut=True)
