"""Dumps on their way through the repository: to another major version, to a user, or from a user.

Problem: a dump pauses for locks, and an import for hours while it builds an index. No transfer stays open for so long.

Idea: the dump is cut into pieces of equal length, and each is a numbered gzip file. A shorter piece is the last.

Rejected: a file on the volume, which may have no room for it.

Invariant: a load fails unless it has read all pieces of one dump that succeeded.
"""

from __future__ import annotations

import itertools
import os
import re
import subprocess
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import IO, Final

from ringstead_common.waiting import Backoff
from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.machine import Machine, check_exit
from scheduler.managed_databases.daemon.postgresql.connection import SESSION, SUPERUSER
from scheduler.managed_databases.daemon.postgresql.loading.cluster import Report, copy_cluster
from scheduler.managed_databases.daemon.postgresql.loading.script import Script
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.guest_protocol import TRANSFER_PIECE_BYTES, StartExport, piece_path

PIECE_BYTES: Final = 16 << 20
"""The length of a piece for a new major version. The two images may be of different releases, so it never changes."""
LOCK_WAIT_MS: Final = 120_000
TRY_COUNT: Final = 20
RETRY_S: Final = 5.0
ARRIVAL_S_MAX: Final = 900.0
"""How long an import waits for its next piece."""
_HEADING_BYTES_MAX: Final = 256
_GZIP: Final = 16 + zlib.MAX_WBITS
_OPTIONS: Final = " ".join(f"--{k}={v}".replace(" ", r"\ ") for k, v in SESSION.items() if k != "client_encoding")
"""The settings of a dump's sessions. They lack an encoding, because each database is dumped in its own."""


def export(repository: Repository, name: str) -> None:
    """Dump all databases and roles into the repository, for a new major version. Quoted names are safe from its keywords."""
    with _dump(repository.machine, "pg_dumpall", "--quote-all-identifiers") as dump:
        _store(repository, name, dump, PIECE_BYTES, lambda done_bytes: None)


def export_for_user(repository: Repository, call: StartExport, report: Callable[[int], None]) -> int:
    """Dump one database or all into the repository, and return the dump's length. `report` is told the length so far."""
    if call.format not in ("plain", "custom", "tar"):
        raise GuestError(f"this image knows no format {call.format!r}", "invalid")
    if call.database:
        command = ["pg_dump", f"--format={call.format}", "--create"]
        if call.format == "custom":
            command.append("--compress=1")
    else:
        command = ["pg_dumpall", "--exclude-database=ringstead_import_*"]
    with _dump(repository.machine, *command, database=call.database) as dump:
        return _store(repository, call.id, dump, TRANSFER_PIECE_BYTES, report)


def load(repository: Repository, name: str, report: Report = lambda text: None) -> str:
    """Load an export into the running cluster, which is new. Returns what was compared, in words."""
    script = Script(_pieces(repository, name))
    return copy_cluster(repository.machine, script, report)


def arriving_pieces(repository: Repository, name: str, check_running: Callable[[], None]) -> Iterator[bytes]:
    """Yield the pieces of an import while its user is still sending them. `check_running` raises to end a wait."""

    def fetch(path: str) -> bytes:
        """Return a piece as soon as it is in the repository. Raises GuestError if it does not arrive in time."""
        give_up_s = time.monotonic() + ARRIVAL_S_MAX
        backoff = Backoff(0.1, RETRY_S)
        while True:
            check_running()
            process = repository.machine.start(*repository.command("repo-get", path))
            output, _ = process.communicate()
            if process.returncode == 0:
                return output
            if time.monotonic() > give_up_s:
                raise GuestError(f"no more of the dump has arrived for {ARRIVAL_S_MAX / 60:.0f} minutes")
            repository.machine.pause(backoff.next_s())

    return _unpacked(name, fetch, TRANSFER_PIECE_BYTES)


def _store(
    repository: Repository, name: str, dump: Callable[[int], bytes], piece_bytes: int, report: Callable[[int], None]
) -> int:
    """Read a dump through `dump`, store it in pieces, and return its length. `report` is told the length so far.

    Each piece names this dump in its first line, because a repeated dump overwrites the pieces.
    """
    heading = f"-- {os.urandom(16).hex()}\n".encode()
    done_bytes = 0
    for index in itertools.count():
        piece = dump(piece_bytes)
        _put(repository, piece_path(name, index), heading + piece)
        done_bytes += len(piece)
        report(done_bytes)
        if len(piece) < piece_bytes:
            break
    return done_bytes


def _transfer(repository: Repository, command: str, path: str, given: bytes = b"") -> bytes:
    """Run pgBackRest's `repo-put` or `repo-get` on one file, with retries, and return its output.

    The retries outlast a short outage of the store, which would otherwise waste hours of work.
    """
    for _ in range(TRY_COUNT):
        process = repository.machine.start(*repository.command(command, path), stdin=subprocess.PIPE)
        output, errors = process.communicate(given)
        if process.returncode == 0:
            break
        repository.machine.pause(RETRY_S)
    check_exit("pgbackrest", process.returncode, errors)
    return output


def _put(repository: Repository, path: str, content: bytes) -> None:
    """Compress a piece with gzip, and store it in the repository."""
    _transfer(repository, "repo-put", path, zlib.compress(content, 1, _GZIP))


def _pieces(repository: Repository, name: str) -> Iterator[bytes]:
    """Yield the data of a stored export for a new major version, piece by piece."""
    return _unpacked(name, lambda path: _transfer(repository, "repo-get", path), PIECE_BYTES)


def _unpacked(name: str, fetch: Callable[[str], bytes], piece_bytes: int) -> Iterator[bytes]:
    """Yield the data of a dump's pieces. The next one is fetched while the caller loads this one."""

    def read(index: int) -> tuple[bytes, bytes]:
        """Fetch and decompress one piece. Returns its first line and its data."""
        unpacker = zlib.decompressobj(_GZIP)
        try:
            packed = fetch(piece_path(name, index))
            content = unpacker.decompress(packed, piece_bytes + _HEADING_BYTES_MAX)
        except zlib.error as error:
            raise GuestError(f"the dump is damaged: {error}") from None
        if not unpacker.eof:
            raise GuestError("the dump is damaged: a piece has no end")
        heading, _, piece = content.partition(b"\n")
        return heading, piece

    pool = ThreadPoolExecutor(1)
    try:
        first_heading, piece = read(0)
        for index in itertools.count(1):
            if len(piece) < piece_bytes:
                break
            following = pool.submit(read, index)
            yield piece
            heading, piece = following.result()
            if heading != first_heading:
                raise GuestError("the dump was replaced while it was read")
        yield piece
    finally:
        pool.shutdown(wait=False)


@contextmanager
def _dump(machine: Machine, program: str, *options: str, database: str = "") -> Iterator[Callable[[int], bytes]]:
    """Run pg_dump or pg_dumpall, and yield a function that reads so many bytes of its output.

    That function returns fewer only at the end of a dump that succeeded. Otherwise it raises GuestError.
    """
    login = (f"--host={machine.runtime}", f"--port={machine.port}", f"--username={SUPERUSER}")
    # The database is named in a variable, because an argument with `=` would be read as a connection string.
    variables = {"PGOPTIONS": _OPTIONS, "PGDATABASE": database or "postgres", "TMPDIR": str(machine.home)}
    arguments = (*login, f"--lock-wait-timeout={LOCK_WAIT_MS}", *options)
    with tempfile.TemporaryFile(dir=machine.home) as errors:
        process = machine.start(program, *arguments, stderr=errors, variables=variables)
        output: IO[bytes] | None = process.stdout
        assert output

        def read(length: int) -> bytes:
            piece = output.read(length)
            if len(piece) < length and process.wait():
                errors_bytes = errors.seek(0, os.SEEK_END)
                errors.seek(max(0, errors_bytes - 4096))
                last_messages = errors.read().decode(errors="replace")
                raise _dump_failure(program, process.returncode, last_messages)
            return piece

        try:
            yield read
        finally:
            process.kill()
            output.close()  # ends its children, whose output would fill the memory
            process.wait()


def _dump_failure(program: str, code: int, messages: str) -> GuestError:
    """Return an error with the database, the cause and the statement, which the programs print on lines of their own."""
    database = re.search(r'failed on database "(.*)"', messages)
    cause = re.search(r"ERROR: +(.+)", messages) or re.search(r"error: +(.+)", messages)
    statement = re.search(r"(?:[Qq]uery|[Cc]ommand) was: +(.+)", messages)
    place = f" in database {database[1]}" if database else ""
    reason = cause[1] if cause else f"exit code {code}"
    if statement and statement[1].startswith("LOCK TABLE"):
        reason = f"a table stayed locked for {LOCK_WAIT_MS // 1000} s"
    detail = f" ({statement[1][:150]})" if statement else ""
    return GuestError(f"{program} failed{place}: {reason[:200]}{detail}")
