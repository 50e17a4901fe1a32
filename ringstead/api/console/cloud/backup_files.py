"""The files inside a backup: a browser, and downloads. Each look and each download is audited."""

from __future__ import annotations

import stat
from collections.abc import AsyncIterator, Sequence
from typing import Final
from urllib.parse import quote

import trio
from starlette.responses import Response, StreamingResponse

from ringstead.api.console.cloud.things import key_of, target
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Cell,
    Code,
    Link,
    Notice,
    Page,
    Refused,
    Size,
    Table,
    Time,
)
from ringstead.api.console.frame.visit import Visit
from scheduler.backup_files import names
from scheduler.backup_files.archive import Archive, Content
from scheduler.backup_files.download import BadDownload, Download, why_skipped
from scheduler.backup_files.model import Entry, EntryKind, FileSystem, Piece, Question, Reply
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests.backup_files import ReadBackupFiles
from scheduler.requests.backups import ShowBackup

routes = Routes()

BROWSE: Final = "/backups/files"
DOWNLOAD: Final = "/backups/files/download"
_WAITING: Final = "A small VM is opening the backup. This page shows the files as soon as it is ready."


def _place(backup: BackupRecord, path: str) -> dict[str, str]:
    return {**key_of(backup), "path": path}


@routes.page(BROWSE, "Browse files", cloud(ReadBackupFiles.action), audited=True)
async def browse(visit: Visit) -> Page:
    backup = await visit.ask(ShowBackup(*target(visit)))
    path, after, prefix = (names.printable(visit.exact(name, "")) for name in ("path", "marker", "q"))
    reply = await visit.ask(ReadBackupFiles(backup.id, backup.project, Question(path, after=after, prefix=prefix)))
    *parents, title = [backup.name, *filter(None, (reply.path or path).split("/"))]
    crumbs = [
        Link(name, BROWSE, _place(backup, "/".join(["", *parents[1 : at + 1]]))) for at, name in enumerate(parents)
    ]
    block: Block
    buttons = []
    if reply.is_pending:
        block = Notice(_WAITING, "busy")
    elif reply.path == "/":
        block = _file_systems(backup, reply.file_systems)
    else:
        block = _entries(backup, reply)
        if reply.is_folder:
            buttons.append(Button(DOWNLOAD, _place(backup, reply.path), "Download as tar"))
    return Page(
        title,
        [Notice(f"Note: {reply.warning}.", "warn"), block] if reply.warning else [block],
        subtitle=(f"Backup of {backup.source_name}, taken", Time(backup.created_s)),
        buttons=buttons,
        crumbs=[Link("Backups", "/backups/all"), *crumbs],
        live=reply.is_pending,
    )


def _file_systems(backup: BackupRecord, found: Sequence[FileSystem]) -> Table[FileSystem]:
    disks = {number: disk.name for number, disk in enumerate(backup.disks, 1)}

    def name(one: FileSystem) -> Cell:
        return one.name if one.problem else Link(one.name, BROWSE, _place(backup, f"/{one.name}"), "circle-stack")

    columns = {
        "File system": name,
        "Type": lambda one: one.kind,
        "Label": lambda one: one.label,
        "Size": lambda one: Size(one.size_bytes),
        "Disk": lambda one: disks.get(one.disk_number, ""),
        "Note": lambda one: one.problem[:1].upper() + one.problem[1:],
    }
    return Table(found, columns)


def _entries(backup: BackupRecord, reply: Reply) -> Table[Entry]:
    def place(one: Entry) -> dict[str, str]:
        return _place(backup, f"{reply.path}/{one.name}" if reply.is_folder else reply.path)

    def name(one: Entry) -> Cell:
        if one.kind is EntryKind.FOLDER:
            return Link(one.name, BROWSE, place(one), "folder")
        if one.kind is EntryKind.FILE:
            return Link(one.name, DOWNLOAD, place(one), "document")
        if one.kind is EntryKind.LINK:
            return Link(one.name, BROWSE, place(one), "link"), f"→ {one.target}"
        return one.name, Badge(one.problem, "warn") if one.problem else Badge("device, pipe or socket")

    return Table(
        sorted(reply.entries, key=lambda one: one.kind is not EntryKind.FOLDER),
        {
            "Name": name,
            "Size": lambda one: Size(one.size_bytes) if one.kind is EntryKind.FILE else "",
            "Modified": lambda one: Time(one.modified_s),
            "Mode": lambda one: Code(stat.filemode(one.mode)[1:]),
            "Owner": lambda one: f"{one.uid}:{one.gid}",
        },
        empty="This folder is empty.",
        key=place,
        actions=[DOWNLOAD],
        offers=lambda one, path: one.kind is not EntryKind.SPECIAL,
        marker=reply.entries[-1].name if reply.has_more else "",
        filter_label="Name begins with",
    )


@routes.page(DOWNLOAD, "Download", cloud(ReadBackupFiles.action), audited=True)
async def download(visit: Visit) -> Response:
    """Send a file, or a folder as a tar archive. A failure after the first byte breaks the connection."""
    backup = await visit.ask(ShowBackup(*target(visit)))
    path = names.printable(visit.exact("path"))
    progress = Download(path)

    async def next_pieces() -> tuple[Piece, ...]:
        while progress.question is not None:
            if pieces := progress.take(await visit.ask(ReadBackupFiles(backup.id, backup.project, progress.question))):
                return pieces
        return ()

    async def chunks(pieces: tuple[Piece, ...]) -> AsyncIterator[bytes]:
        try:
            while pieces:
                for chunk in (chunk for piece in pieces for chunk in stream.chunks(piece)):
                    await trio.lowlevel.checkpoint()  # a hole can be terabytes of zeros
                    yield chunk
                pieces = await next_pieces()
        except Exception:
            yield stream.broken_end()
            raise
        yield stream.end()

    try:
        first = await next_pieces()
    except BadDownload as error:
        raise Refused(str(error), 409) from None
    if reason := why_skipped(first[0]):
        raise Refused(f"{path}: {reason}", 409)
    name, top = names.last_name(path), first[0].entry
    is_folder = top.kind is EntryKind.FOLDER
    stream = Archive(name) if is_folder else Content()
    file_name = names.escape(name + b".tar" if is_folder else name)
    headers = {"Content-Disposition": f"attachment; filename*=UTF-8''{quote(file_name, safe='')}"}
    if not is_folder:
        headers["Content-Length"] = str(top.size_bytes)
    return StreamingResponse(chunks(first), 200, headers, "application/octet-stream")
