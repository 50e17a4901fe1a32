"""The superuser's connection over the local socket, in PostgreSQL's simple query protocol.

Rejected: psql, whose start costs more than the query, at every status; a driver, which would be the daemon's only library.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError, Kind
from scheduler.managed_databases.daemon.machine import Machine

SUPERUSER: Final = "postgres"
SESSION: Final = {
    "application_name": "ringstead",
    "client_encoding": "UTF8",
    "search_path": "pg_catalog,pg_temp",
    "role": "none",
    "standard_conforming_strings": "on",
    "default_transaction_read_only": "off",
    "default_transaction_isolation": "read committed",
    "synchronous_commit": "on",
    "statement_timeout": "0",
    "lock_timeout": "0",
    "idle_session_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "log_statement": "none",
    "log_min_duration_statement": "-1",
    "log_min_error_statement": "panic",
}
"""These override what the instance's settings or a database's owner have chosen."""
_KINDS: Final[dict[str, Kind]] = {
    "42710": "exists",
    "42P04": "exists",
    "3D000": "missing",
    "42": "invalid",
    "22": "invalid",
    "2B": "invalid",
    "0A": "invalid",
}
"""By SQLSTATE, or by its class."""


def identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


class Connection:
    def __init__(self, peer: socket.socket) -> None:
        self._peer = peer
        self._received = bytearray()

    def query(self, statements: str) -> list[list[str]]:
        """The rows as text, with NULL as empty text. Several statements are one transaction."""
        return self.exchange(b"Q", statements.encode() + b"\0")

    def column(self, statement: str) -> list[str]:
        return [row[0] for row in self.query(statement)]

    def end_sessions(self, condition: str) -> None:
        """Ends the clients' sessions that meet the condition, and waits for them."""
        sessions = f"FROM pg_stat_activity WHERE client_addr IS NOT NULL AND {condition}"
        self.query(f"SELECT pg_terminate_backend(pid) {sessions}")
        self.query(f"SELECT pg_terminate_backend(pid, 5000) {sessions}")

    def exchange(self, kind: bytes, body: bytes) -> list[list[str]]:
        rows, error = [], None
        try:
            self._peer.sendall(kind + struct.pack("!I", len(body) + 4) + body)
            while kind != b"Z":
                kind, length = struct.unpack("!cI", self._read(5))
                body = self._read(length - 4)
                if kind == b"D":
                    rows.append(_row(body))
                elif kind == b"E":
                    fields = {each[:1]: each[1:] for each in body.decode(errors="replace").split("\0")}
                    error = GuestError(
                        fields["M"], _KINDS.get(fields["C"]) or _KINDS.get(fields["C"][:2], "unavailable")
                    )
        except OSError as lost:
            error = error or GuestError(f"PostgreSQL does not answer: {lost}")
        if error:
            raise error
        return rows

    def _read(self, length: int) -> bytes:
        while len(self._received) < length:
            if not (more := self._peer.recv(1 << 16)):
                raise ConnectionError("it has closed the connection")
            self._received += more
        taken = bytes(self._received[:length])
        del self._received[:length]
        return taken


def _row(body: bytes) -> list[str]:
    values, at = [], 2
    while at < len(body):
        length = max(0, struct.unpack_from("!i", body, at)[0])
        values.append(body[at + 4 : at + 4 + length].decode(errors="replace"))
        at += 4 + length
    return values


@contextmanager
def connect(machine: Machine, database: str = "postgres", timeout_s: float | None = 120) -> Iterator[Connection]:
    with socket.socket(socket.AF_UNIX) as peer:
        peer.settimeout(timeout_s)
        try:
            peer.connect(f"{machine.runtime}/.s.PGSQL.{machine.port}")
        except OSError:
            raise GuestError("PostgreSQL is not running") from None
        fields = {"user": SUPERUSER, "database": database, **SESSION}
        connection = Connection(peer)
        connection.exchange(b"", b"\0\3\0\0" + "".join(f"{k}\0{v}\0" for k, v in fields.items()).encode() + b"\0")
        yield connection
        peer.send(b"X\0\0\0\4", socket.MSG_NOSIGNAL)
