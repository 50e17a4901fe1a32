"""`ringstead backup files`, `backup get` and `backup files-image`: single files from a backup."""

from __future__ import annotations

import json
import os
import stat
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.printing import ColumnsOf, print_items
from ringstead.commands.cloud.session import Session, finish, owner_command, pass_session
from ringstead.commands.cloud.when import when_text
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.sizes import short_size_text, size_text
from ringstead_common.counts import count_text
from scheduler.requests.backup_files import ReadBackupFiles
from scheduler.requests.backups import ShowBackup

if TYPE_CHECKING:
    from scheduler.backup_files.model import Entry, FileSystem, Piece, Question, Reply
    from scheduler.backup_files.saving import Saver

_LETTERS: Final = {"file": "-", "folder": "d", "link": "l", "special": "?"}
_SKIPPED_SHOWN_MAX: Final = 20


class _Reader:
    """Asks one backup's file reader, and keeps what its last reply has said about the whole."""

    def __init__(self, session: Session, name: str, project: str, progress: Progress) -> None:
        self._session = session
        self.backup = session.send(ShowBackup(name, project), typed=True)
        """Questions go by its id, because its name can pass to another backup meanwhile."""
        self._progress = progress
        self.path = ""
        self.fetched_bytes = 0

    def ask(self, question: Question) -> Reply:
        """Return the reply, however long the reader takes."""
        request = ReadBackupFiles(self.backup.id, self.backup.project, question)
        while (reply := self._session.send(request, typed=True)).is_pending:
            self._progress.show("waiting for the VM that reads the backup")
        if reply.warning:
            self._progress.note_once(reply.warning, "warning")
        self.path = reply.path
        self.fetched_bytes = reply.fetched_bytes
        return reply

    def pieces(self, path: str) -> Iterator[Piece]:
        """Yield the checked pieces of a download. Raises BadDownload."""
        from scheduler.backup_files.download import Download

        download = Download(path)
        size_bytes = 0
        while download.question is not None:
            for piece in download.take(self.ask(download.question)):
                size_bytes += len(piece.data)
                yield piece
            if self._progress.is_on_terminal:
                self._progress.show(f"fetching: {size_text(size_bytes)}")


# ---------------------------------------------------------------------------------------------------------------- listing


def _name_text(entry: Entry) -> str:
    if entry.problem:
        return f"{entry.name} ({entry.problem})"
    return {"folder": f"{entry.name}/", "link": f"{entry.name} -> {entry.target}"}.get(entry.kind, entry.name)


_ENTRY_COLUMNS: Final[ColumnsOf[Entry]] = {
    "MODE": lambda each: _LETTERS[each.kind] + stat.filemode(each.mode)[1:],
    "OWNER": lambda each: f"{each.uid}:{each.gid}",
    "SIZE": lambda each: short_size_text(each.size_bytes) if each.kind == "file" else "",
    "MODIFIED": lambda each: when_text(each.modified_s),
    "NAME": _name_text,
}


def _print_file_systems(found: Sequence[FileSystem], disk_names: Sequence[str]) -> None:
    """Print them as a table, and below it why some can't be read."""
    disks = dict(enumerate(disk_names, 1))
    columns: ColumnsOf[FileSystem] = {
        "PATH": lambda each: f"/{each.name}",
        "TYPE": lambda each: each.kind,
        "LABEL": lambda each: each.label,
        "SIZE": lambda each: short_size_text(each.size_bytes),
        "DISK": lambda each: disks.get(each.disk_number, ""),
    }
    print_items(found, columns, right=["SIZE"])
    for each in found:
        is_logical_volume = not each.disk_number
        is_without_files = each.kind == "swap" or not (each.kind or is_logical_volume)
        if each.problem and not is_without_files:
            click.echo(f"note: /{each.name}: {each.problem}", err=True)


@click.command()
@click.argument("name")
@click.argument("path", default="/")
@owner_command
def files(session: Session, name: str, path: str, project: str) -> None:
    """List a backup's file systems, or the folder PATH in it.

    PATH begins with a file system, as in /disk1-part1/etc. You can write /etc if only one file system has that folder.
    """
    from scheduler.backup_files.model import Question
    from scheduler.backup_files.names import printable

    with Progress(quiet=session.as_json) as progress:
        reader = _Reader(session, name, project, progress)
        question = Question(printable(path))
        reply = reader.ask(question)
        entries = list(reply.entries)
        while reply.has_more:
            reply = reader.ask(replace(question, after=entries[-1].name))
            entries += reply.entries
    if session.as_json:
        listed = {"file_systems": [*map(asdict, reply.file_systems)], "entries": [*map(asdict, entries)]}
        click.echo(json.dumps({"path": reply.path, **listed, "fetched_bytes": reply.fetched_bytes}))
    elif reply.file_systems:
        _print_file_systems(reply.file_systems, [each.name for each in reader.backup.disks])
    else:
        if reply.path != "/" + question.path.strip("/"):
            click.echo(f"note: this is {reply.path}", err=True)
        print_items(entries, _ENTRY_COLUMNS, right=["SIZE"])


# --------------------------------------------------------------------------------------------------------------- fetching


@click.command()
@click.argument("name")
@click.argument("path")
@click.argument("target", default=".")
@click.option("--force", is_flag=True, help="Replace an existing file. A folder is never replaced.")
@owner_command
def get(session: Session, name: str, path: str, target: str, force: bool, project: str) -> None:
    """Fetch the file or folder PATH from a backup.

    It is saved as TARGET, or inside TARGET if that is a folder. With -, a file goes to standard output, and a folder
    goes there as a tar archive.
    """
    from scheduler.backup_files.download import BadDownload, why_skipped
    from scheduler.backup_files.names import last_name, printable

    if target == "-" and session.as_json:
        raise UsageError("--json and the TARGET - both need standard output; leave one out")
    if target.endswith("/") and not os.path.isdir(target):
        raise RingsteadError(f"there is no folder {_shown(Path(target))}; create it, or leave out the last slash")
    path = printable(path)
    try:
        with Progress(quiet=session.as_json) as progress:
            reader = _Reader(session, name, project, progress)
            pieces = reader.pieces(path)
            top = next(pieces)
            if reason := why_skipped(top):
                raise RingsteadError(f"{reader.path}: {reason}")
            if target == "-":
                saved = None
                skipped = _write_out(top, pieces, last_name(path))
            else:
                place = _choose_place(Path(target), os.fsdecode(last_name(path)), top, force)
                saved = _save(chain([top], pieces), place, force)
                skipped = saved.skipped
    except BadDownload as error:
        raise RingsteadError(str(error)) from None
    _report(session, reader, saved, skipped)


def _choose_place(target: Path, name: str, top: Piece, force: bool) -> Path:
    """Return the path that a download gets. `name` is from the user's own path. Raises RingsteadError."""
    place = target / name if os.path.isdir(target) else target
    shown = _shown(place)
    if os.path.isdir(place) or (os.path.lexists(place) and top.entry.kind == "folder"):
        raise RingsteadError(f"{shown} exists already; name another TARGET")
    if os.path.lexists(place) and not force:
        raise RingsteadError(f"{shown} exists already; name another TARGET, or replace it with --force")
    if os.path.lexists(place) and not (os.path.isfile(place) or os.path.islink(place)):
        raise RingsteadError(f"{shown} is no regular file; write to standard output with the TARGET -")
    return place


def _shown(place: Path) -> str:
    from scheduler.backup_files.names import escape

    return escape(os.fsencode(place))


def _save(pieces: Iterator[Piece], place: Path, force: bool) -> Saver:
    """Write a download to `place`, and return its saver. Raises RingsteadError."""
    from scheduler.backup_files.saving import saving

    try:
        with saving(place, replaces=force) as saver:
            for piece in pieces:
                saver.write(piece)
    except OSError as error:
        raise RingsteadError(f"{_shown(place)} was not saved: {error.strerror}") from None
    return saver


def _write_out(top: Piece, rest: Iterator[Piece], name: bytes) -> list[Piece]:
    """Write a file, or a folder's archive, to standard output. Return the entries that were left out."""
    from scheduler.backup_files.archive import Archive, Content
    from scheduler.backup_files.download import why_skipped

    if sys.stdout.isatty():
        raise UsageError("a guest's file could steer the terminal; pipe it to `less`, or name a TARGET")
    stream = Archive(name) if top.entry.kind == "folder" else Content()
    skipped = []
    try:
        for piece in chain([top], rest):
            sys.stdout.buffer.writelines(stream.chunks(piece))
            if why_skipped(piece):
                skipped.append(piece)
    except BaseException:
        with suppress(OSError):  # the pipe may be what has failed
            sys.stdout.buffer.write(stream.broken_end())
            sys.stdout.buffer.flush()
        raise
    sys.stdout.buffer.write(stream.end())
    sys.stdout.buffer.flush()
    return skipped


def _report(session: Session, reader: _Reader, saved: Saver | None, skipped: list[Piece]) -> None:
    """Say what was saved and what was left out. Raises RingsteadError if that was more than devices, pipes and sockets."""
    from scheduler.backup_files.download import why_skipped

    if saved is not None and session.as_json:
        result = {"saved": _shown(saved.target), "file_count": saved.file_count, "size_bytes": saved.size_bytes}
        left_out = [{"name": each.entry.name, "reason": why_skipped(each)} for each in skipped]
        click.echo(
            json.dumps({"path": reader.path, **result, "left_out": left_out, "fetched_bytes": reader.fetched_bytes})
        )
    else:
        for piece in sorted(skipped, key=lambda each: not each.entry.problem)[:_SKIPPED_SHOWN_MAX]:
            click.echo(f"note: {piece.entry.name} was left out: {why_skipped(piece)}", err=True)
        if len(skipped) > _SKIPPED_SHOWN_MAX:
            click.echo(f"note: {len(skipped) - _SKIPPED_SHOWN_MAX:,} more were left out; --json lists all", err=True)
        if saved is not None:
            amount = f"{count_text(saved.file_count, 'file')}, {size_text(saved.size_bytes)}"
            click.echo(f"saved {reader.path} as {_shown(saved.target)}: {amount}")
    if unread_count := sum(bool(each.entry.problem) for each in skipped):
        raise RingsteadError(f"the download lacks {count_text(unread_count, 'item')} that could not be read or saved")


# ------------------------------------------------------------------------------------------------------------------ image


@click.command(name="files-image")
@click.option("--file", type=click.Path(exists=True, dir_okay=False), help="Import this image, which was built before.")
@pass_session
def files_image(session: Session, file: str | None) -> None:
    """Build the image that `backup files` and `backup get` need.

    It is made from Debian's packages. Run this again to get their updates.
    """
    from ringstead.commands.cloud.image.image_upload import Steps, Upload, free_name, scratch_folder, upload
    from scheduler.backup_files import bundle, image
    from scheduler.images.demo.packages import BuildError
    from scheduler.requests.images import ListImages

    name = free_name("file-reader", {each["name"] for each in session.send(ListImages())["images"]})
    progress = Steps(session.as_json)
    try:
        with scratch_folder() as folder:
            if file is None:
                file = f"{folder}/file-reader.img"
                image.build(Path(file), partial(progress, done=None))
            with open(file, "rb") as opened:
                bundle.split(opened.read(bundle.BYTES_MAX + 1))
            wanted = Upload(name, file, "raw", None, "", {bundle.PROPERTY: bundle.FORMAT})
            answer = upload(wanted, session.data, session.config, quiet=session.as_json)
    except ValueError as error:
        raise UsageError(f"{file}: {error}; `python -m scheduler.backup_files.image FILE` builds one") from None
    except (BuildError, OSError) as error:
        raise RingsteadError(str(error)) from None
    finally:
        progress.clear()
    finish(session, answer, "image", wait=True, as_json=session.as_json)
