"""Turns what people have into the SQL that an instance imports: a dump in any format, or a running server.

PostgreSQL's own programs read its archives and servers, on the machine that runs the command. That machine can reach the
old server, and a dump of any version can be read there.

Invariant: a source that fails or is cut off raises an error before its end is reached.
"""

from __future__ import annotations

import bz2
import gzip
import lzma
import os
import re
import shutil
import subprocess
import tempfile
import threading
import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import IO, Final, TypeVar

from ringstead.errors import RingsteadError, UsageError

T = TypeVar("T")
CHUNK_BYTES: Final = 1 << 20
_HEAD_BYTES: Final = 1024
_UNPACKERS: Final = {b"\x1f\x8b": gzip.open, b"BZh": bz2.open, b"\xfd7zXZ\0": lzma.open}
_UNPACKING_PROGRAMS: Final = {b"\x28\xb5\x2f\xfd": "zstd", b"\x04\x22\x4d\x18": "lz4"}
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_STRAY_LINE: Final = re.compile(rb"Password\b|Defaulted container|Unable to use a TTY|pg_dump(all)?:|WARNING:|mesg:")
"""What a terminal or a container's client has written into the dump's file."""
_INSTALL: Final = (
    "install PostgreSQL's client programs (Debian: postgresql-client), in the version of the source or a later one"
)


_MANGLED: Final = (
    "it gave no reason; if the dump came through a terminal, as with `docker exec -t`, make it again without"
)


def file_script(path: Path) -> Iterator[bytes]:
    """Yield the SQL of a dump file or directory. `-` is standard input. Raises RingsteadError."""
    if path.is_dir():
        if not (path / "toc.dat").is_file():
            raise UsageError(f"{path} has no toc.dat, so it is no dump of `pg_dump --format=directory`")
        yield from _restored(path, str(path.absolute()))
        return
    is_stdin = str(path) == "-"
    try:
        with open(0 if is_stdin else path, "rb", closefd=not is_stdin) as file:
            yield from _script_in(path, _chunks(file))
    except (EOFError, zlib.error, lzma.LZMAError, gzip.BadGzipFile) as error:
        raise RingsteadError(f"{path} is damaged or cut off ({error}); copy it again") from None
    except OSError as error:
        raise RingsteadError(f"{path} can't be read: {error.strerror or error}") from None


def server_script(connection: str, *, with_roles: bool) -> Iterator[bytes]:
    """Yield the SQL of the database that a connection string names, or of all databases if it names none."""
    from psycopg import ProgrammingError
    from psycopg.conninfo import conninfo_to_dict, make_conninfo

    try:
        options = {name: str(value) for name, value in conninfo_to_dict(connection).items()}
    except ProgrammingError:
        raise UsageError("--from is a connection string such as postgresql://USER@HOST/DATABASE") from None
    # Other users of this machine can read a program's arguments, but not its environment.
    variables = {"PGPASSWORD": options.pop("password")} if "password" in options else {}
    options.setdefault("connect_timeout", "30")
    login = (f"--dbname={make_conninfo('', **options)}", "--no-password")
    run = partial(_output, subject="the server", variables=variables)
    database = options.get("dbname")
    dump_all = [_program("pg_dumpall"), *login, "--no-tablespaces"]
    if database:
        dump_all.append(f"--database={database}")
    try:
        roles = list(run([*dump_all, "--roles-only"]))
    except RingsteadError as error:
        if not _may_not_read_passwords(error):
            raise
        dump_all.append("--no-role-passwords")  # only a superuser may read them
        roles = list(run([*dump_all, "--roles-only"]))
    if not database:
        yield from run([*dump_all, "--exclude-database=rdsadmin", "--exclude-database=cloudsqladmin"])
        return
    if with_roles:
        yield from roles
    yield from run([_program("pg_dump"), *login, "--create", "--no-tablespaces"])


def _may_not_read_passwords(error: RingsteadError) -> bool:
    """Tell whether pg_dumpall was denied the table of the roles' passwords. Only its text says so."""
    return "pg_authid" in str(error)


def _script_in(path: Path, chunks: Iterator[bytes], *, is_unpacked: bool = False) -> Iterator[bytes]:
    """Yield the SQL in a file's content: unpack it, or pass it through pg_restore, as its first bytes demand."""
    head = b""
    while len(head) < _HEAD_BYTES and (chunk := next(chunks, b"")):
        head += chunk
    content = chain([head], chunks)
    unpacker = _by_magic(_UNPACKERS, head)
    program = _by_magic(_UNPACKING_PROGRAMS, head)
    if unpacker and not is_unpacked:
        with unpacker(_Reader(content)) as file:  # type: ignore[operator]
            yield from _script_in(path, _chunks(file), is_unpacked=True)
    elif program and not is_unpacked:
        if not shutil.which(program):
            raise RingsteadError(f"{path} is packed with {program}; install that program, or unpack the file")
        unpacked = _output([program, "-dc"], subject=str(path), given=content)
        yield from _script_in(path, unpacked, is_unpacked=True)
    elif head.startswith(b"PGDMP"):
        yield from _restored(path, "--format=custom", content)
    elif head.startswith(b"toc.dat\0"):
        yield from _restored(path, "--format=tar", content)
    else:
        _check_text(path, head)
        text = chain([head.removeprefix(_BYTE_ORDER_MARK)], chunks)
        yield from _with_unix_lines(text, head)


def _by_magic(choices: Mapping[bytes, T], head: bytes) -> T | None:
    """Return the choice whose key a file begins with, or None."""
    for magic, choice in choices.items():
        if head.startswith(magic):
            return choice
    return None


def _chunks(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the rest of a file in chunks."""
    while chunk := file.read(CHUNK_BYTES):
        yield chunk


def _check_text(path: Path, head: bytes) -> None:
    """Raise UsageError unless a file can be PostgreSQL's SQL."""
    if not head.strip():
        raise UsageError(f"{path} is empty")
    if head.startswith((b"\xff\xfe", b"\xfe\xff")):
        raise UsageError(
            f"{path} is in UTF-16, as PowerShell's `>` writes it, which damages data; dump again with `pg_dump --file`"
        )
    if head.startswith(b"PK\3\4") or head[257:262] == b"ustar":
        raise UsageError(f"{path} is an archive of files; unpack it, and import the dump in it")
    if re.search(rb"-- (MySQL|MariaDB) dump", head):
        raise UsageError(
            f"{path} is a dump of MySQL, which PostgreSQL can't load; convert it, for example with pgloader"
        )
    first_line = head.removeprefix(_BYTE_ORDER_MARK).lstrip().partition(b"\n")[0]
    if _STRAY_LINE.match(first_line):
        shown = first_line[:40].decode(errors="replace").strip()
        raise UsageError(f"{path} begins with {shown!r}, which a prompt or a notice has put there; remove that text")
    if b"\0" in head:
        raise UsageError(f"{path} is no dump of pg_dump or pg_dumpall")


def _with_unix_lines(chunks: Iterable[bytes], head: bytes) -> Iterator[bytes]:
    """Yield the chunks with the line ends of Windows replaced, if the first line in `head` has one."""
    if not head.partition(b"\n")[0].endswith(b"\r"):
        yield from chunks
        return
    held = b""
    for chunk in chunks:
        text = held + chunk
        held = b"\r" if text.endswith(b"\r") else b""
        yield text.removesuffix(held).replace(b"\r\n", b"\n")
    yield held


class _Reader:
    """Chunks as a file that can only be read."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    def read(self, length: int) -> bytes:
        """Return so many bytes, or fewer at the end."""
        taken = b""
        while len(taken) < length:
            self._rest = self._rest or memoryview(next(self._chunks, b""))
            if not self._rest:
                break
            missing = length - len(taken)
            taken += self._rest[:missing]
            self._rest = self._rest[missing:]
        return taken


def _restored(path: Path, argument: str, given: Iterable[bytes] | None = None) -> Iterator[bytes]:
    """Yield the SQL that pg_restore makes of an archive. `argument` is a directory, or the format of the `given` content."""
    command = [_program("pg_restore"), "--create", "--no-tablespaces", "--file=-", argument]
    return _output(command, subject=str(path), given=given)


def _program(name: str) -> str:
    """Find a client program in its newest version, which reads the dumps and servers of all earlier ones."""
    on_path = shutil.which(name)
    is_debians_wrapper = on_path is not None and Path(on_path).resolve().name == "pg_wrapper"
    if on_path and not is_debians_wrapper:
        return on_path
    by_version = {}
    for path in Path("/usr/lib/postgresql").glob(f"*/bin/{name}"):
        version = path.parts[-3]
        if version.isdigit():
            by_version[int(version)] = path
    if not by_version:
        raise RingsteadError(f"this needs {name}; {_INSTALL}")
    return str(by_version[max(by_version)])


def _output(
    command: list[str],
    *,
    subject: str,
    given: Iterable[bytes] | None = None,
    variables: Mapping[str, str] | None = None,
) -> Iterator[bytes]:
    """Yield a program's output, and raise RingsteadError at its end if the program has failed."""
    environment = {**os.environ, "LANGUAGE": "en", "LC_MESSAGES": "C", **(variables or {})}
    read_errors: list[Exception] = []
    with tempfile.TemporaryFile() as messages:
        stdin = subprocess.DEVNULL if given is None else subprocess.PIPE
        process = subprocess.Popen(command, stdin=stdin, stdout=subprocess.PIPE, stderr=messages, env=environment)
        assert process.stdout
        if given is not None:
            threading.Thread(target=_feed, args=(process.stdin, given, read_errors), daemon=True).start()
        try:
            yield from _chunks(process.stdout)
            process.wait()
        finally:
            process.kill()
            process.stdout.close()
            process.wait()
        if read_errors:
            raise read_errors[0]
        if process.returncode:
            messages.seek(0)
            reason = _reason(messages.read(CHUNK_BYTES).decode(errors="replace"))
            raise RingsteadError(f"{Path(command[0]).name} can't read {subject}: {reason}")


def _feed(stdin: IO[bytes], chunks: Iterable[bytes], errors: list[Exception]) -> None:
    """Write the chunks to a program's input, and close it. An error in reading them is appended to `errors`."""
    with suppress(BrokenPipeError), stdin:
        try:
            for chunk in chunks:
                stdin.write(chunk)
        except BrokenPipeError:  # the program says why it has stopped
            pass
        except Exception as error:  # the reading thread raises it
            errors.append(error)


def _reason(messages: str) -> str:
    """Return a program's first error in one line, with the remedy for the usual ones."""
    found = re.search(r"error: +(.+)", messages)
    first_line, _, _ = messages.strip().partition("\n")
    reason = found[1] if found else first_line
    reason = reason or _MANGLED
    if "unsupported version" in reason or "version mismatch" in messages:
        return f"{reason}; {_INSTALL}"
    if "no password supplied" in reason:
        return f"{reason}; set PGPASSWORD, or write it into ~/.pgpass"
    if "end of file" in reason:
        return f"{reason}; the dump is cut off, so make or copy it again"
    return reason
