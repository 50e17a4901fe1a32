"""A connection over the local socket, in PostgreSQL's simple query protocol.

Problem: the daemon queries at every status, mostly as the superuser, and in databases whose owners choose their settings.

Rejected: psql, whose start costs more than the query, at every status; a driver, which would be the daemon's only
library.

Invariants:
- A session starts with the settings of `SESSION`, whatever the instance or a database's owner has chosen. Only those
  about logs and statistics are left out for an ordinary user, who may not set them.
- The server's error is raised only once it is ready for the next query, or the connection is lost.
- The data of COPY is sent while the server's messages are read, so neither side waits for the other.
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
"""The kind of an error, by its SQLSTATE or by that code's class."""
COPY_MESSAGE_BYTES: Final = 1 << 20

# The types of the messages that we send. The first message of a session has none.
_STARTUP: Final = b""
_QUERY: Final = b"Q"
_COPY_DATA: Final = b"d"
_COPY_DONE: Final = b"c"
_TERMINATE: Final = b"X"
# The types of the server's messages.
_READY_FOR_QUERY: Final = b"Z"
_DATA_ROW: Final = b"D"
_COMMAND_COMPLETE: Final = b"C"
_PARAMETER_STATUS: Final = b"S"
_COPY_IN_RESPONSE: Final = b"G"
_ERROR_RESPONSE: Final = b"E"
_PROTOCOL_VERSION: Final = struct.pack("!HH", 3, 0)


def identifier(name: str) -> str:
    """Quote a name for SQL."""
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    """Quote a text as a string of SQL."""
    return "'" + text.replace("'", "''") + "'"


class Connection:
    """A session with PostgreSQL. `row_count` is the number of rows that the last statement has read or written.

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
        body = statements.encode(errors="surrogateescape") + b"\0"
        return self.exchange(_QUERY, body, copied)

    def column(self, statement: str) -> list[str]:
        """Run a statement, and return the first value of each row."""
        return [row[0] for row in self.query(statement)]

    def end_sessions(self, condition: str) -> None:
        """End the clients' sessions that meet an SQL condition on pg_stat_activity, and wait for them."""
        sessions = f"FROM pg_stat_activity WHERE client_addr IS NOT NULL AND {condition}"
        self.query(f"SELECT pg_terminate_backend(pid) {sessions}")
        self.query(f"SELECT pg_terminate_backend(pid, 5000) {sessions}")

    def exchange(self, kind: bytes, body: bytes, copied: Iterable[bytes] = ()) -> list[list[str]]:
        """Send a message, read until the server is ready for the next one, and return the rows that it has sent."""
        rows = []
        error: GuestError | None = None
        try:
            self._send(kind, body)
            while kind != _READY_FOR_QUERY:
                kind, body = self._receive()
                if kind == _DATA_ROW:
                    rows.append(_row(body))
                elif kind == _COMMAND_COMPLETE:
                    _, _, last_word = body.rstrip(b"\0").rpartition(b" ")
                    self.row_count = int(last_word) if last_word.isdigit() else 0
                elif kind == _PARAMETER_STATUS:
                    if body == b"server_encoding\0SQL_ASCII\0":
                        self.has_no_encoding = True
                elif kind == _COPY_IN_RESPONSE:
                    error = self._copy_in(copied)
                elif kind == _ERROR_RESPONSE:
                    error = _error(body)
        except OSError as lost:
            error = error or GuestError(f"PostgreSQL does not answer: {lost}")
        if error:
            raise error
        return rows

    def _copy_in(self, copied: Iterable[bytes]) -> SqlError | None:
        """Send the data of COPY. Stop at the server's first error, and return that.

        It reads while it sends. A server that sends notices would otherwise wait for us, and we for it.
        """
        for data in copied:
            for start in range(0, len(data), COPY_MESSAGE_BYTES):
                unsent = memoryview(_message(_COPY_DATA, data[start : start + COPY_MESSAGE_BYTES]))
                error = None
                while unsent:
                    readable, _, _ = select.select([self._peer], [self._peer], [])
                    if readable and not error:
                        error = self._skip_notices()
                        continue
                    with suppress(BlockingIOError):
                        sent_bytes = self._peer.send(unsent, socket.MSG_DONTWAIT)
                        unsent = unsent[sent_bytes:]
                if error:
                    return error
        self._send(_COPY_DONE, b"")
        return None

    def _skip_notices(self) -> SqlError | None:
        """Discard the messages that have arrived. If one is an error, stop there and return it."""
        while True:
            kind, body = self._receive()
            if kind == _ERROR_RESPONSE:
                return _error(body)
            if not self._received:
                return None

    def _send(self, kind: bytes, body: bytes) -> None:
        self._peer.sendall(_message(kind, body))

    def _receive(self) -> tuple[bytes, bytes]:
        """Wait for the server's next message, and return its type and body."""
        kind, length = struct.unpack("!cI", self._read(5))
        return kind, self._read(length - 4)

    def _read(self, length: int) -> bytes:
        """Return exactly so many bytes from the server. Raises ConnectionError if it closes the connection first."""
        while len(self._received) < length:
            more = self._peer.recv(1 << 16)
            if not more:
                raise ConnectionError("it has closed the connection")
            self._received += more
        taken = bytes(self._received[:length])
        del self._received[:length]
        return taken


def _message(kind: bytes, body: bytes) -> bytes:
    """Frame a message: its type, its length and its body."""
    return kind + struct.pack("!I", len(body) + 4) + body


def _error(body: bytes) -> SqlError:
    """Parse the body of an ErrorResponse."""
    fields = {each[:1]: each[1:] for each in body.decode(errors="replace").split("\0")}
    code = fields["C"]
    kind = _KINDS.get(code) or _KINDS.get(code[:2], "unavailable")
    where_or_detail = fields.get("W") or fields.get("D", "")
    return SqlError(fields["M"], kind, code, where_or_detail)


def _row(body: bytes) -> list[str]:
    """Parse the body of a DataRow into its values. NULL becomes empty text."""
    values = []
    at = 2  # after the count of columns
    while at < len(body):
        (length,) = struct.unpack_from("!i", body, at)
        start = at + 4
        at = start + max(0, length)  # NULL has a length of -1
        values.append(body[start:at].decode(errors="surrogateescape"))
    return values


@contextmanager
def connect(
    machine: Machine, database: str = "postgres", timeout_s: float | None = 120, user: str = SUPERUSER
) -> Iterator[Connection]:
    """Open a session over the local socket, with the settings of SESSION. Raises GuestError if PostgreSQL is down.

    `timeout_s` limits each wait on the socket, not a statement's time on the server.
    """
    # Only the superuser may choose what is logged.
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
        connection.exchange(_STARTUP, _PROTOCOL_VERSION + login.encode(errors="surrogateescape") + b"\0")
        if connection.has_no_encoding:  # its names may be no UTF-8
            connection.query("SET client_encoding = SQL_ASCII")
        yield connection
        with suppress(OSError):
            peer.send(_message(_TERMINATE, b""), socket.MSG_NOSIGNAL)
