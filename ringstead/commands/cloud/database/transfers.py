"""`database import` and `export`.

Invariants:
- The short piece that ends an import is sent only after all sources were read without an error.
- An export appears under its name only when it is complete, and replaces no file.
"""

from __future__ import annotations

import os
import sys
import time
import uuid
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.database.options import instance_argument
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.output import print_note, safe_text
from ringstead.commands.progress import Progress
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.settings.sizes import size_text
from ringstead_common.waiting import polls
from scheduler.requests import database_transfers as requests

if TYPE_CHECKING:
    from scheduler.answers.databases import DatabaseTransfer

WAIT_S: Final = 3.0
RETRY_S: Final = 1.0
SILENT_S_MAX: Final = 120.0
"""How long a transfer is followed while the controller or the guest does not answer. A failover takes less."""
AHEAD_BYTES_MAX: Final = 1 << 30
"""An import is sent no further ahead of its guest. A dump that fails early then wastes little time and quota."""
_GZIP: Final = 16 + zlib.MAX_WBITS


class _Transfer:
    """One import or export, with its line of progress. `key` are the first three fields of each of its requests."""

    def __init__(self, session: Session, instance: str, project: str) -> None:
        self.session = session
        self.key = (instance, project, str(uuid.uuid4()))
        self._instance = instance
        self._progress = Progress(quiet=session.as_json, fit=True)
        self._may_run = True

    def show(self, text: str) -> None:
        """Replace the line of progress."""
        self._progress.show(f"{self._instance}: {text}")

    def ask(self, wait_s: float) -> DatabaseTransfer:
        """Wait up to `wait_s` for its end, and return its state.

        Raises RingsteadError if it has failed, or its guest has forgotten it.
        """
        state = self._follow(wait_s)
        self._may_run = state.state == "running"
        if state.state == "failed":
            raise RingsteadError(state.text)
        return state

    def _follow(self, wait_s: float) -> DatabaseTransfer:
        """Ask for its state, again and again while nobody answers. Raises _Unknown if that ends without a state."""
        for _ in polls(SILENT_S_MAX, RETRY_S):
            try:
                return self.session.send(requests.FollowDatabaseTransfer(*self.key, wait_s), typed=True)
            except RingsteadError as error:
                failure = error
                if not _is_silence(error):
                    break
        raise _Unknown(str(failure))

    def end(self) -> None:
        """Cancel it if it still runs, and delete its pieces. The store deletes those that stay after three days."""
        self._progress.clear()
        request = requests.EndDatabaseTransfer(*self.key, self._may_run)
        is_gone = False
        with suppress(RingsteadError):
            while not is_gone:
                is_gone = self.session.send(request, typed=True)


class _Unknown(RingsteadError):
    """Nobody can tell what has become of a transfer."""


def _is_silence(error: RingsteadError) -> bool:
    """Tell whether the controller or the guest gave no answer, so that the request may have been carried out.

    The controller's socket gives a refusal only as text, also in earlier releases. So the guest's silence is read from it.
    """
    return isinstance(error, ClusterDown) or "does not answer" in str(error)


@contextmanager
def _transfer(session: Session, instance: str, project: str) -> Iterator[_Transfer]:
    """Yield a new transfer. At the block's end, cancel it if it still runs, and delete its pieces."""
    transfer = _Transfer(session, instance, project)
    try:
        yield transfer
    finally:
        transfer.end()


def _cut(chunks: Iterable[bytes], length: int) -> Iterator[bytes]:
    """Yield pieces of this length, and last a shorter one, which may be empty."""
    held = bytearray()
    for chunk in chunks:
        held += chunk
        while len(held) >= length:
            yield bytes(held[:length])
            del held[:length]
    yield bytes(held)


@click.command(name="import")
@instance_argument
@click.argument("files", nargs=-1, metavar="[DUMP]...", type=click.Path(exists=True, allow_dash=True, path_type=Path))
@click.option("--from", "server", metavar="URI", help="A running server, such as postgresql://admin@old-host/shop.")
@click.option("--database", default="", metavar="NAME", help="What the database is called here.  [as in the dump]")
@click.option("--locale", default="", metavar="NAME", help="Its locale, such as en_US.UTF-8.  [as in the dump]")
@click.option(
    "--no-owner", is_flag=True, help="Leave out roles, owners and grants. The database's users own everything."
)
@owner_command
def import_dump(
    session: Session,
    instance: str,
    files: tuple[Path, ...],
    server: str | None,
    database: str,
    locale: str,
    no_owner: bool,
    project: str,
) -> None:
    """Load databases and roles from dumps or from a running server.

    A DUMP is from pg_dump in any format, or from pg_dumpall, and may be compressed; - is standard input. Name a file
    of roles first. Everything is imported or nothing, and a database that exists has to be empty.
    """
    from ringstead.commands.cloud.database import dump_sources

    if bool(files) == (server is not None):
        raise UsageError("give either dumps or --from")
    if server is None:
        sources = [dump_sources.file_script(path) for path in files]
    else:
        sources = [dump_sources.server_script(server, with_roles=not no_owner)]
    try:
        with _transfer(session, instance, project) as transfer:
            start = requests.StartDatabaseImport(*transfer.key, database, locale, not no_owner)
            result = _run_import(transfer, _joined(sources), start)
    except _Unknown as error:
        advice = "the import is there whole or not at all; see `ringstead database db list`"
        raise RingsteadError(f"{error}; {advice}") from None
    except RingsteadError as error:
        raise type(error)(safe_text(f"nothing was imported: {error}")) from None
    session.say(asdict(result), safe_text(f"database {instance}: {result.text}"))
    if not session.as_json:
        for text in result.notes:
            print_note(text)


def _joined(sources: Iterable[Iterable[bytes]]) -> Iterator[bytes]:
    """Yield the chunks of all sources, with a line break after each source."""
    for source in sources:
        yield from source
        yield b"\n"


def _run_import(transfer: _Transfer, script: Iterable[bytes], start: requests.StartDatabaseImport) -> DatabaseTransfer:
    """Send the script while the guest loads it, and return the result."""
    from scheduler.managed_databases.guest_protocol import TRANSFER_PIECE_BYTES

    transfer.show("reading the dump")
    sent_bytes = 0
    due_s = time.monotonic() + WAIT_S
    for index, piece in enumerate(_cut(script, TRANSFER_PIECE_BYTES)):
        content = zlib.compress(f"-- {start.transfer}\n".encode() + piece, 1, _GZIP)
        is_last = len(piece) < TRANSFER_PIECE_BYTES
        try:
            transfer.session.send(requests.PutDatabaseImportPiece(*transfer.key, index, content))
            if index == 0:
                transfer.session.send(start)
        except RingsteadError as error:
            if is_last and _is_silence(error):  # the guest may have all of it
                raise _Unknown(str(error)) from None
            raise
        sent_bytes += len(piece)
        wait_s = 0.0
        while time.monotonic() >= due_s and not is_last:
            state = transfer.ask(wait_s)
            transfer.show(f"{size_text(state.done_bytes)} loaded; {state.text}")
            wait_s = WAIT_S
            if sent_bytes - state.done_bytes <= AHEAD_BYTES_MAX:
                due_s = time.monotonic() + WAIT_S
    while (state := transfer.ask(WAIT_S)).state == "running":
        transfer.show(f"{state.done_bytes / sent_bytes:.0%} of {size_text(sent_bytes)} loaded; {state.text}")
    return state


@click.command(name="export")
@instance_argument
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True, path_type=Path))
@click.option("--database", default="", metavar="NAME", help="Only this database, without roles.  [all, with roles]")
@click.option(
    "--format",
    "dump_format",
    type=click.Choice(("plain", "custom", "tar")),
    help="One of pg_dump's.  [plain for all databases and for FILE.sql, otherwise custom]",
)
@owner_command
def export_dump(
    session: Session, instance: str, file: Path, database: str, dump_format: str | None, project: str
) -> None:
    """Write a dump of all databases and roles, or of one database.

    A FILE that ends in .gz is compressed; - is standard output. A dump of all databases has the passwords' hashes.
    """
    is_for_stdout = str(file) == "-"
    if is_for_stdout and session.as_json:
        raise UsageError("--json needs a FILE, because the dump would go to standard output too")
    is_sql = not database or ".sql" in file.suffixes
    dump_format = dump_format or ("plain" if is_sql else "custom")
    with _new_file(file) as write, _transfer(session, instance, project) as transfer:
        session.send(requests.StartDatabaseExport(*transfer.key, database, dump_format))
        while (state := transfer.ask(WAIT_S)).state == "running":
            transfer.show(f"{size_text(state.done_bytes)} dumped")
        _download(transfer, state.done_bytes, write)
    if not is_for_stdout:
        size_bytes = file.stat().st_size
        what = database or "all databases and roles"
        text = f"database {instance}: exported {what} to {file} ({size_text(size_bytes)})"
        session.say({"file": str(file), "format": dump_format, "size_bytes": size_bytes}, safe_text(text))


def _download(transfer: _Transfer, total_bytes: int, write: Callable[[bytes], object]) -> None:
    """Fetch a finished export piece by piece, and pass its data to `write`. Raises RingsteadError if it is damaged.

    A guest has written the pieces, so their size is bounded here.
    """
    from scheduler.managed_databases.guest_protocol import PACKED_PIECE_BYTES_MAX, TRANSFER_PIECE_BYTES

    damaged = RingsteadError("the export was damaged in the store; try again")
    headings = set()
    done_bytes = 0
    for index in count():
        transfer.show(f"{done_bytes / max(total_bytes, 1):.0%} of {size_text(total_bytes)} fetched")
        packed = transfer.session.send(requests.ReadDatabaseExportPiece(*transfer.key, index), typed=True)
        unpacker = zlib.decompressobj(_GZIP)
        try:
            heading, _, piece = unpacker.decompress(packed, PACKED_PIECE_BYTES_MAX).partition(b"\n")
        except zlib.error:
            raise damaged from None
        headings.add(heading)
        done_bytes += len(piece)
        is_last = len(piece) < TRANSFER_PIECE_BYTES
        is_from_another_dump = len(headings) > 1
        has_wrong_length = is_last and done_bytes != total_bytes
        if not unpacker.eof or is_from_another_dump or has_wrong_length:
            raise damaged
        write(piece)
        if is_last:
            return


@contextmanager
def _new_file(path: Path) -> Iterator[Callable[[bytes], object]]:
    """Yield a function that writes to a new file, or for `-` to standard output. A name that ends in `.gz` is compressed.

    The file appears only if the block succeeds, and only its owner can read it.
    """
    if str(path) == "-":
        yield sys.stdout.buffer.write
        return
    if os.path.lexists(path):
        raise UsageError(f"{path} exists; remove it, or choose another name")
    partial = path.with_name(f".{path.name[:200]}.{uuid.uuid4().hex[:8]}.partial")
    try:
        descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(descriptor, "wb") as file:
            if path.suffix == ".gz":
                packer = zlib.compressobj(wbits=_GZIP)
                yield lambda data: file.write(packer.compress(data))
                file.write(packer.flush())
            else:
                yield file.write
            file.flush()
            os.fsync(file.fileno())
        if os.path.lexists(path):
            raise RingsteadError(f"{path} was made by somebody else meanwhile; choose another name")
        partial.rename(path)
    except OSError as error:
        raise RingsteadError(f"{path} can't be written: {error.strerror or error}") from None
    finally:
        with suppress(OSError):
            partial.unlink()


COMMANDS: Final = (import_dump, export_dump)
