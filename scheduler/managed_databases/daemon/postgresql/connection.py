"""A connection over the local socket, in PostgreSQL's simple query protocol.

Rejected: psql, whose start costs more than the query, at every status; a driver, which would be the daemon's only library.
"""

from __future__ import annotations

import select
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError, RefusalKind, SqlError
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
    "pg_stat_statements.track": "none",  # it would keep the verifiers of passwords
}
"""These override what the instance's settings or a database's owner have chosen."""
_KINDS: Final[dict[str, RefusalKind]] = {
    "42710": "exists",
    "42P04": "exists",
    "3D000": "missing",
    "42": "invalid",
    "22": "invalid",
    "2B": "invalid",
    "0A": "invalid",
}
"""By SQLSTATE, or by its class."""
COPY_MESSAGE_BYTES: Final = 1 << 20


def identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


class Connection:
    """`row_count` is the number of rows that the last statement has read or written.

    Bytes that are no UTF-8 pass as surrogates, both ways.
    """

    def __init__(self, peer: socket.socket) -> None:
        self._peer = peer
        self._received = bytearray()
        self.row_count = 0
        self.has_no_encoding = False

    def query(self, statements: str, copied: Iterable[bytes] = ()) -> list[list[str]]:
        """Run statements as one transaction, and return the rows as text, with NULL as empty text.

        `copied` is the data for `COPY FROM STDIN`. It is read only once the server has accepted that statement.
        """
        return self.exchange(b"Q", statements.encode(errors="surrogateescape") + b"\0", copied)

    def column(self, statement: str) -> list[str]:
        return [row[0] for row in self.query(statement)]

    def end_sessions(self, condition: str) -> None:
        """Ends the clients' sessions that meet the condition, and waits for them."""
        sessions = f"FROM pg_stat_activity WHERE client_addr IS NOT NULL AND {condition}"
        self.query(f"SELECT pg_terminate_backend(pid) {sessions}")
        self.query(f"SELECT pg_terminate_backend(pid, 5000) {sessions}")

    def exchange(self, kind: bytes, body: bytes, copied: Iterable[bytes] = ()) -> list[list[str]]:
        """Send a message, and read until the server is ready for the next one."""
        rows = []
        error: GuestError | None = None
        try:
            self._send(kind, body)
            while kind != b"Z":
                kind, body = self._receive()
                if kind == b"D":
                    rows.append(_row(body))
                elif kind == b"C":
                    last_word = body.rstrip(b"\0").rpartition(b" ")[2]
                    self.row_count = int(last_word) if last_word.isdigit() else 0
                elif kind == b"S":
                    self.has_no_encoding |= body == b"server_encoding\0SQL_ASCII\0"
                elif kind == b"G":
                    error = self._copy_in(copied)
                elif kind == b"E":
                    error = _error(body)
        except OSError as lost:
            error = error or GuestError(f"PostgreSQL does not answer: {lost}")
        if error:
            raise error
        return rows

    def _copy_in(self, copied: Iterable[bytes]) -> SqlError | None:
        """Send the data of COPY, and stop at the server's first error.

        It reads while it sends. A server that sends notices would otherwise wait for us, and we for it.
        """
        for data in copied:
            for start in range(0, len(data), COPY_MESSAGE_BYTES):
                unsent = memoryview(_message(b"d", data[start : start + COPY_MESSAGE_BYTES]))
                error = None
                while unsent:
                    readable, _, _ = select.select([self._peer], [self._peer], [])
                    if readable and not error:
                        error = self._skip_notices()
                        continue
                    with suppress(BlockingIOError):
                        unsent = unsent[self._peer.send(unsent, socket.MSG_DONTWAIT) :]
                if error:
                    return error
        self._send(b"c", b"")
        return None

    def _skip_notices(self) -> SqlError | None:
        """Read the messages that have arrived, up to an error."""
        while True:
            kind, body = self._receive()
            if kind == b"E":
                return _error(body)
            if not self._received:
                return None

    def _send(self, kind: bytes, body: bytes) -> None:
        self._peer.sendall(_message(kind, body))

    def _receive(self) -> tuple[bytes, bytes]:
        kind, length = struct.unpack("!cI", self._read(5))
        return kind, self._read(length - 4)

    def _read(self, length: int) -> bytes:
        while len(self._received) < length:
            if not (more := self._peer.recv(1 << 16)):
                raise ConnectionError("it has closed the connection")
            self._received += more
        taken = bytes(self._received[:length])
        del self._received[:length]
        return taken


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


def _error(body: bytes) -> SqlError:
    fields = {each[:1]: each[1:] for each in body.decode(errors="replace").split("\0")}
    code = fields["C"]
    kind = _KINDS.get(code) or _KINDS.get(code[:2], "unavailable")
    return SqlError(fields["M"], kind, code, fields.get("W") or fields.get("D", ""))


def _row(body: bytes) -> list[str]:
    values, at = [], 2
    while at < len(body):
        length = max(0, struct.unpack_from("!i", body, at)[0])
        values.append(body[at + 4 : at + 4 + length].decode(errors="surrogateescape"))
        at += 4 + length
    return values


@contextmanager
def connect(
    machine: Machine, database: str = "postgres", timeout_s: float | None = 120, user: str = SUPERUSER
) -> Iterator[Connection]:
    """Open a session. Only the superuser may choose what is logged."""
    privileged = () if user == SUPERUSER else ("log_", "pg_stat_statements.")
    settings = {name: value for name, value in SESSION.items() if not name.startswith(privileged)}
    with socket.socket(socket.AF_UNIX) as peer:
        peer.settimeout(timeout_s)
        try:
            peer.connect(f"{machine.runtime}/.s.PGSQL.{machine.port}")
        except OSError:
            raise GuestError("PostgreSQL is not running") from None
        fields = {"user": user, "database": database, **settings}
        login = "".join(f"{name}\0{value}\0" for name, value in fields.items())
        connection = Connection(peer)
        connection.exchange(b"", b"\0\3\0\0" + login.encode(errors="surrogateescape") + b"\0")
        if connection.has_no_encoding:  # its names may be no UTF-8
            connection.query("SET client_encoding = SQL_ASCII")
        yield connection
        with suppress(OSError):
            peer.send(b"X\0\0\0\4", socket.MSG_NOSIGNAL)
