"""A connection to an HTTP server that a test can make fail. Only reads pass."""

from __future__ import annotations

import http.client
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class Cut(bytes):
    """The beginning of a body, after which the connection ends."""


class Line:
    """Passes requests on to a server, and harms what comes back if a test says so.

    `harm` gets method, path and body of an answer, and returns the body to send on, or None for 503. It may
    also return another status, or `Cut`.
    """

    def __init__(self, host: str, port: int) -> None:
        self.harm: Callable[[str, str, bytes], bytes | int | None] = lambda method, path, body: body
        self.requests: list[tuple[str, str]] = []
        line = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def pass_on(self) -> None:
                connection = http.client.HTTPConnection(host, port, timeout=60)
                connection.request(self.command, self.path, headers=dict(self.headers))
                answer = connection.getresponse()
                whole = answer.read()
                harmed = line.harm(self.command, self.path, whole)
                body = harmed if isinstance(harmed, bytes) else None
                line.requests.append((self.command, self.path))
                self.send_response_only((harmed or 503) if body is None else answer.status)
                for name, value in answer.getheaders() if body is not None else ():
                    if name.lower() not in ("content-length", "connection", "transfer-encoding"):
                        self.send_header(name, value)
                length = answer.getheader("content-length") if self.command == "HEAD" else None
                if isinstance(body, Cut):
                    length, self.close_connection = str(len(whole)), True
                self.send_header("Content-Length", length or str(len(body or b"")))
                self.end_headers()
                if self.command != "HEAD":
                    self.wfile.write(body or b"")
                connection.close()

            do_GET = do_HEAD = pass_on  # noqa: N815

            def log_message(self, *_: Any) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
