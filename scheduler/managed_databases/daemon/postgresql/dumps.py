"""The whole cluster as SQL, through the repository: the way to another major version.

Problem: a dump pauses for locks, and an import for hours while it builds an index. No transfer stays open for so long.

Idea: the SQL is cut into pieces of equal length, and each is a numbered gzip file. A shorter piece is the last.

Rejected: a file on the volume, which may have no room for it.

Invariant: an import fails unless it has read all pieces of one dump that succeeded.
"""

from __future__ import annotations

import itertools
import os
import subprocess
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Final

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.machine import Machine, check_exit
from scheduler.managed_databases.daemon.postgresql.connection import SESSION, SUPERUSER
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.guest_protocol import EXPORTS_PATH

EXISTING_ROLE: Final = f'\nCREATE ROLE "{SUPERUSER}";\n'.encode()
PIECE_BYTES: Final = 16 << 20
LOCK_WAIT_MS: Final = 120_000
TRY_COUNT: Final = 20
RETRY_S: Final = 5.0
_GZIP: Final = 16 + zlib.MAX_WBITS
_OPTIONS: Final = " ".join(f"--{k}={v}".replace(" ", r"\ ") for k, v in SESSION.items() if k != "client_encoding")
"""Each database is dumped in its own encoding."""


def export(repository: Repository, name: str) -> None:
    """Each piece begins with a line that names this dump, because a repeated export overwrites the pieces."""
    heading, paths = f"-- {os.urandom(16).hex()}\n".encode(), _paths(name)
    options = ("--quote-all-identifiers", f"--lock-wait-timeout={LOCK_WAIT_MS}")
    with _client(repository.machine, "pg_dumpall", *options) as (_, dump):
        while len(piece := dump.read(PIECE_BYTES)) == PIECE_BYTES:
            _put(repository, next(paths), heading + piece)
    _put(repository, next(paths), heading + piece)


def load(repository: Repository, name: str) -> None:
    """Into the running cluster, which is new. The first error ends it."""
    options = ("-Xq", "--set=ON_ERROR_STOP=1", "--set=VERBOSITY=terse", "--output", os.devnull)
    with _client(repository.machine, "psql", *options) as (script, _):
        pieces = _pieces(repository, name)
        script.write(next(pieces).replace(EXISTING_ROLE, b"\n", 1))
        script.writelines(pieces)
    with _client(repository.machine, "vacuumdb", "--all", "--analyze-only", "--quiet"):
        pass


def _paths(name: str) -> Iterator[str]:
    return (f"{EXPORTS_PATH}/{name}.{index:06}.gz" for index in itertools.count())


def _transfer(repository: Repository, command: str, path: str, given: bytes = b"") -> bytes:
    """It outlasts a short outage of the store, which would otherwise waste hours of work."""
    for _ in range(TRY_COUNT):
        process = repository.machine.start(*repository.command(command, path), stdin=subprocess.PIPE)
        output, errors = process.communicate(given)
        if process.returncode == 0:
            break
        repository.machine.pause(RETRY_S)
    check_exit("pgbackrest", process.returncode, errors)
    return output


def _put(repository: Repository, path: str, content: bytes) -> None:
    _transfer(repository, "repo-put", path, zlib.compress(content, 1, _GZIP))


def _pieces(repository: Repository, name: str) -> Iterator[bytes]:
    headings = set()
    for path in _paths(name):
        try:
            heading, _, piece = zlib.decompress(_transfer(repository, "repo-get", path), _GZIP).partition(b"\n")
        except zlib.error as error:
            raise GuestError(f"the export is damaged: {error}") from None
        headings.add(heading)
        if len(headings) > 1:
            raise GuestError("the export was replaced while it was read")
        yield piece
        if len(piece) < PIECE_BYTES:
            return


@contextmanager
def _client(machine: Machine, program: str, *options: str) -> Iterator[tuple[IO[bytes], IO[bytes]]]:
    """Gives the input and output of a client of PostgreSQL, and then waits for its success. An error kills it."""
    login = (f"--host={machine.runtime}", f"--port={machine.port}", f"--username={SUPERUSER}")
    with tempfile.TemporaryFile(dir=machine.home) as errors:
        variables = {"PGOPTIONS": _OPTIONS}
        process = machine.start(program, *login, *options, stdin=subprocess.PIPE, stderr=errors, variables=variables)
        assert process.stdin
        assert process.stdout
        has_ended_early = False
        try:
            yield process.stdin, process.stdout
        except BrokenPipeError:  # its own message says more
            has_ended_early = True
        except BaseException:
            process.kill()
            process.stdout.close()  # ends its children, whose output would fill the memory
            raise
        finally:
            process.communicate()
        errors.seek(max(0, errors.seek(0, os.SEEK_END) - 4096))
        check_exit(program, process.returncode or has_ended_early, errors.read())
