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
            found = _begin(response)
            try:
                return Answer(response.status, found, response.read())
            except http.client.IncompleteRead as error:
                return Answer(response.status, found, error.partial, cut=True)


def _begin(response: http.client.HTTPResponse) -> dict[str, str]:
    """Read the head. `http.client` takes only 100 headers, with ASCII names, so it is left only the body."""
    while True:
        response.status = int(response.fp.readline().split()[1])
        headers: dict[str, str] = {}
        while line := response.fp.readline().rstrip(b"\r\n"):
            raw_name, _, raw_value = line.partition(b":")
            name, value = raw_name.lower().decode("latin-1"), raw_value.strip().decode("latin-1")
            headers[name] = f"{headers[name]}, {value}" if name in headers else value
        if response.status != 100:
            break
    response.chunked, response.chunk_left = headers.get("transfer-encoding") == "chunked", None
    response.length = int(headers["content-length"]) if "content-length" in headers else None
    if response.status in (204, 304):
        response.chunked, response.length = False, 0
    return headers
