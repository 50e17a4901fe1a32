"""The connection to the cluster's boot servers.

Problem: a server can fail in the middle of a long download, and a new machine's clock may be wrong by years.

Idea: any server will do, so each failure moves on to the next. A download goes on there at the same byte. It gives up
when all servers refuse it in a row, or when one read still fails after ten minutes.

Invariants:
- A server is trusted only if the cluster's CA has signed its certificate. Its name is not checked, because all nodes are
  equal. Dates are not checked, because of the clock.
- A server that ignores `Range` counts as failed. So a download never starts over unnoticed.
"""

from __future__ import annotations

import base64
import http.client
import json
import socket
import ssl
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

from ringstead_common.tls import installer_context
from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Call, Download, Reply
from scheduler.metal.installer.work import InstallError, Progress, log

_CONNECT_S: Final = 10.0
_ANSWER_S: Final = 45.0
_REPLY_BYTES_MAX: Final = 128 << 20
"""An order can carry config drives."""
_STALLED_S_MAX: Final = 600.0
_FAILURES: Final = (OSError, http.client.HTTPException)


class Refused(OSError):
    """A server has answered with an error."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        body = response.read(300).decode(errors="replace")
        line = " ".join(body.split())
        super().__init__(line or f"HTTP {response.status}")
        self.is_final = response.status < 500


class Cluster:
    """A client of the cluster's boot servers.

    `servers` are like `192.0.2.1:8090` or `[2001:db8::1]:8090`. `ca` is the DER of one or more CAs, in base64.
    Raises ValueError.
    """

    def __init__(self, servers: Sequence[str], ca: str) -> None:
        self.servers = tuple(servers)
        self.ca = ca
        self._addresses: list[tuple[str, int]] = []
        for server in servers:
            host, _, port = server.rpartition(":")
            self._addresses.append((host.strip("[]"), int(port)))
        self._preferred = 0
        try:
            self._context = installer_context(base64.b64decode(ca))
        except ssl.SSLError:
            raise ValueError("the CA is no certificate") from None

    def call(self, call: Call) -> Reply:
        """Send a call, and return the first server's reply. Each is tried once. Raises InstallError if none answers."""
        body = json.dumps(protocol.encode(call)).encode()
        headers = {"Content-Type": "application/json"}
        why = ""
        for index in self.turns():
            try:
                with closing(self.request(index, "POST", "/call", body, headers)) as answer:
                    reply = protocol.decode(Reply, json.loads(answer.read(_REPLY_BYTES_MAX)))
            except (*_FAILURES, ValueError) as error:
                why = f"{self.servers[index]}: {error}"
            else:
                self._preferred = index
                return reply
        raise InstallError(f"the cluster does not answer ({why})")

    def own_address(self) -> str:
        """Return the local address from which the kernel would call; empty without a route to any server.

        This sends nothing.
        """
        for index in self.turns():
            host, port = self._addresses[index]
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect((host, port))
                return str(probe.getsockname()[0])
        return ""

    def turns(self) -> list[int]:
        """Return the indexes of all servers in the order to try them: from the one that answered last."""
        return [(self._preferred + step) % len(self.servers) for step in range(len(self.servers))]

    def request(
        self, index: int, method: str, path: str, body: bytes | None, headers: dict[str, str]
    ) -> http.client.HTTPResponse:
        """Send a request to the server of this index, and return the response, with its body unread.

        Closing the response closes its connection. Raises Refused unless the status is 200 or 206.
        """
        with closing(http.client.HTTPConnection(*self._addresses[index])) as connection:
            plain = socket.create_connection(self._addresses[index], _CONNECT_S)
            plain.settimeout(_ANSWER_S)
            with self._context.wrap_socket(plain) as connection.sock:
                connection.request(method, path, body, {"Connection": "close", **headers})
                response = http.client.HTTPResponse(connection.sock, method=method)
        try:
            response.begin()
            if response.status not in (200, 206):
                raise Refused(response)
        except BaseException:
            response.close()
            raise
        return response


class Reader:
    """Reads a download from an offset. After a failure it goes on at the same byte on the next server."""

    def __init__(self, cluster: Cluster, download: Download, progress: Progress, at: int = 0) -> None:
        self._cluster = cluster
        self._download = download
        self._progress = progress
        self._at = at
        self._turns = cluster.turns()
        self._response: http.client.HTTPResponse | None = None

    def read(self, size_bytes: int) -> bytes:
        """Return the download's next `size_bytes`, or fewer at its end. Raises InstallError."""
        buffer = bytearray(size_bytes)
        count = self.readinto(memoryview(buffer))
        return bytes(buffer[:count])

    def readinto(self, view: memoryview) -> int:
        """Fill the view with the download's next bytes, unless it ends first. Returns their count; raises InstallError."""
        view = view[: max(0, self._download.size_bytes - self._at)]
        filled = failure_count = refusal_count = 0
        deadline = time.monotonic() + _STALLED_S_MAX
        while filled < len(view):
            self._progress.advance(0)
            try:
                filled += self._read_some(view[filled:])
            except _FAILURES as error:
                log.info("the download from %s has failed: %s", self._cluster.servers[self._turns[0]], error)
                self.close()
                self._turns.append(self._turns.pop(0))
                failure_count += 1
                is_final = isinstance(error, Refused) and error.is_final
                refusal_count = refusal_count + 1 if is_final else 0
                if refusal_count >= len(self._turns) or time.monotonic() > deadline:
                    raise InstallError(f"the image can't be downloaded: {error}") from None
                if failure_count > len(self._turns):
                    self._progress.withdrawn.wait(protocol.CALL_S)
        return filled

    def _read_some(self, view: memoryview) -> int:
        """Read at least one byte from the present server, connecting first if needed. Returns the count."""
        if self._response is None:
            headers = {"Range": f"bytes={self._at}-"}
            self._response = self._cluster.request(self._turns[0], "GET", self._download.path, None, headers)
            if self._at and self._response.status != 206:
                raise OSError("it ignores Range")
        count = self._response.readinto(view)
        if not count:
            raise OSError("the connection has ended early")
        self._at += count
        return count

    def close(self) -> None:
        """Close the present connection. A later read opens a new one at the same byte."""
        if self._response is not None:
            self._response.close()
            self._response = None
