"""The host's end of a file reader's port.

Problem: a crafted file system can take over the reader's kernel. It can then send anything.

Idea: a reply is read only up to fixed lengths, and is copied field by field into the types of `model.py`. Numbers get a
range, and text is escaped. So nothing further on sees a guest's own bytes, except as the content of files.
"""

from __future__ import annotations

import io
import json
import tarfile
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, TypeVar

import trio

from scheduler.backup_files import names
from scheduler.backup_files.guest import protocol
from scheduler.backup_files.model import Entry, EntryKind, FileSystem, Piece, Question, Reply

T = TypeVar("T")

_NUMBER_MAX: Final = (1 << 63) - 1
_ID_MAX: Final = (1 << 32) - 1
_TIME_S_MAX: Final = 253_402_128_000
"""The end of the year 9999, in every time zone."""
_SENTENCE_CHARS_MAX: Final = 1000


class BadReply(Exception):
    """The reader's: it has ended, or has sent something that the protocol does not allow."""


class Dialogue:
    """One question at a time. The methods raise BadReply, after which the reader is of no use."""

    def __init__(self, port: trio.abc.Stream) -> None:
        self._port = port

    async def start(self, program: bytes) -> None:
        """Wait until the reader has booted, and start a program in it, such as that of `packed_program`."""
        await self._expect(protocol.BOOTED)
        await self._send(b"%d\n" % len(program) + program)
        await self._expect(protocol.STARTED)

    async def ask(self, question: Question) -> Reply:
        """Return the reader's reply. This must not be cancelled, unless the reader ends too."""
        fields: dict[str, Any] = {
            "path": names.unescape(question.path).decode(errors="surrogateescape"),
            "after": names.unescape(question.after).decode(errors="surrogateescape"),
            "prefix": names.unescape(question.prefix).decode(errors="surrogateescape"),
            "is_download": question.is_download,
            "offset": question.offset,
        }
        await self._send(json.dumps(fields).encode() + b"\n")
        text_bytes, content_bytes = protocol.HEAD.unpack(await self._receive(protocol.HEAD.size))
        if text_bytes > protocol.JSON_BYTES_MAX or content_bytes > protocol.DATA_BYTES_MAX:
            raise BadReply("its reply is too long")
        text = await self._receive(text_bytes)
        reply = decode_reply(text, await self._receive(content_bytes))
        listed = [names.unescape(each.name).decode(errors="surrogateescape") for each in reply.entries]
        if reply.is_folder and any(first >= second for first, second in pairwise([fields["after"], *listed])):
            raise BadReply("its listing is out of order")
        return reply

    async def _expect(self, line: bytes) -> None:
        if await self._receive(len(line)) != line:
            raise BadReply("it did not start")

    async def _send(self, data: bytes) -> None:
        try:
            await self._port.send_all(data)
        except trio.BrokenResourceError:
            raise BadReply("it has crashed") from None

    async def _receive(self, length: int) -> bytes:
        data = bytearray()
        while len(data) < length:
            try:
                piece = await self._port.receive_some(length - len(data))
            except trio.BrokenResourceError:
                piece = b""
            if not piece:
                raise BadReply("it has crashed")
            data += piece
        return bytes(data)


@cache
def packed_program() -> bytes:
    """Return the folder `guest` as a tar archive. Blocks."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for source in sorted(Path(protocol.__file__).parent.glob("*.py")):
            member = tarfile.TarInfo(f"scheduler/backup_files/guest/{source.name}")
            content = source.read_bytes()
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return archive.getvalue()


def decode_reply(text: bytes, content: bytes) -> Reply:
    """Check a reply's JSON and the content that came with it, and return them as a `Reply`. Pure. Raises BadReply."""
    try:
        fields = json.loads(text)
        if _text_chars(fields) > protocol.TEXT_CHARS_MAX:
            raise BadReply("its reply has too much text")
        reply = Reply(
            path=_name(fields, "path"),
            file_systems=tuple(map(_file_system, _list(fields, "file_systems"))),
            entries=tuple(map(_entry, _list(fields, "entries"))),
            pieces=_pieces(_list(fields, "pieces"), content),
            is_folder=_field(fields, "is_folder", False),
            has_more=_field(fields, "has_more", False),
            problem=_sentence(fields, "problem"),
            is_missing=_field(fields, "is_missing", False),
            warning=_sentence(fields, "warning"),
        )
    except (ValueError, RecursionError):
        raise BadReply("its reply makes no sense") from None
    listed = [each.name for each in reply.entries] + [each.name for each in reply.file_systems]
    if not all(names.is_name(names.unescape(name)) for name in listed):
        raise BadReply("it lists a name that no file can have")
    if reply.has_more and not (reply.entries or reply.pieces):
        raise BadReply("its reply is empty")
    return reply


def _text_chars(fields: Any) -> int:
    """Return the sum of all text in a reply. Raises ValueError."""
    entries: list[Any] = [_field(piece, "entry", {}) for piece in _list(fields, "pieces")]
    objects = [fields, *_list(fields, "file_systems"), *_list(fields, "entries"), *entries]
    return sum(protocol.text_chars(each) for each in objects if isinstance(each, dict))


def _field(fields: object, name: str, default: T) -> T:
    """Return a field of a JSON object, which must have the type of its default. Raises ValueError."""
    if not isinstance(fields, dict) or type(fields.get(name, default)) is not type(default):
        raise ValueError(name)
    value: T = fields.get(name, default)
    return value


def _list(fields: object, name: str) -> list[Any]:
    items: list[Any] = _field(fields, name, [])
    if len(items) > protocol.ENTRIES_MAX:
        raise ValueError(name)
    return items


def _number(fields: object, name: str, highest: int = _NUMBER_MAX) -> int:
    number = _field(fields, name, 0)
    if not 0 <= number <= highest:
        raise ValueError(name)
    return number


def _name(fields: object, name: str) -> str:
    raw = _field(fields, name, "").encode(errors="surrogateescape")
    if len(raw) > 2 * protocol.PATH_BYTES_MAX or b"\0" in raw:  # a folder's path, and a name in it
        raise ValueError(name)
    return names.escape(raw)


def _sentence(fields: object, name: str) -> str:
    return names.escape(_field(fields, name, "")[:_SENTENCE_CHARS_MAX].encode(errors="surrogateescape"))


def _file_system(fields: object) -> FileSystem:
    texts = (_name(fields, "name"), _name(fields, "kind"), _name(fields, "label"))
    numbers = (_number(fields, "size_bytes"), _number(fields, "disk_number"))
    return FileSystem(*texts, *numbers, _sentence(fields, "problem"))


def _entry(fields: object) -> Entry:
    kind = EntryKind(_field(fields, "kind", ""))
    return Entry(
        name=_name(fields, "name"),
        kind=kind,
        size_bytes=_number(fields, "size_bytes", _NUMBER_MAX if kind is EntryKind.FILE else 0),
        mode=_number(fields, "mode", 0o7777),
        uid=_number(fields, "uid", _ID_MAX),
        gid=_number(fields, "gid", _ID_MAX),
        modified_s=min(max(_field(fields, "modified_s", 0), 0), _TIME_S_MAX),  # a real file can have any date
        target=_name(fields, "target"),
        problem=_sentence(fields, "problem"),
    )


def _pieces(described: list[Any], content: bytes) -> tuple[Piece, ...]:
    """Give each piece its share of the content."""
    pieces = []
    at = 0
    for fields in described:
        length = _number(fields, "length", len(content) - at)
        pieces.append(Piece(_entry(_field(fields, "entry", {})), _number(fields, "offset"), content[at : at + length]))
        at += length
    if at != len(content):
        raise ValueError("content")
    return tuple(pieces)
