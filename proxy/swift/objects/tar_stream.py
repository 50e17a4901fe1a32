"""The regular files of a tar archive, read as the archive arrives: ustar, GNU's long names, pax headers, sparse files.

Problem: `tarfile` reads from a blocking file, keeps every member, and reads an extended header of any size into memory.
Older versions take quadratic time over one.

Idea: `tarfile` parses each block of 512 bytes; the walk from block to block is here, with a limit on all that is held.

Sources: "pax Interchange Format" of POSIX.1-2017; "Sparse Formats" of GNU tar's manual.

Invariants:
- A file's bytes end only where its size says: an archive that stops before raises BadArchive.
- A damaged header raises BadArchive, too. It is not taken for the archive's end.
- The work spent on bytes that nobody reads is bounded by `skipped_bytes_max`.
- A header costs far more than its size in content, so those of entries that are not stored have a lower limit. It grows with
  each file that is stored.
"""

from __future__ import annotations

import tarfile
import zlib
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

import trio

from proxy.http.multipart import Pieces
from proxy.swift.objects.decompression import STEP_BYTES, BadArchive

BLOCK_BYTES: Final = tarfile.BLOCKSIZE
EXTENDED_BYTES_MAX: Final = 256 * 1024
"""The size of all headers of one entry: long names, pax records, the map of a sparse file."""
GLOBAL_BYTES_MAX: Final = 16 * 1024
"""The size of the pax headers that count for all later entries."""
SPARE_HEADER_BYTES: Final = 64 * 1024**2
"""For the headers of directories, links and other entries that are not stored."""
SPARE_HEADER_BYTES_PER_FILE: Final = 64 * 1024
"""Reading this much takes about as long as storing a file."""
_TURN_BYTES: Final = 64 * BLOCK_BYTES
"""Other tasks run after this much of headers."""
_WITHOUT_CONTENT: Final = b"".join((tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE))
_PASSED: Final = tarfile.TarInfo()
_PASSED.type = tarfile.DIRTYPE
_PADDING_BYTES_MAX: Final = 1024 * 1024
_DIGITS_MAX: Final = 20
_EXTENDED: Final = (tarfile.XHDTYPE, tarfile.SOLARIS_XHDTYPE)
_PREFACES: Final = (*_EXTENDED, tarfile.XGLTYPE, tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK)
"""Headers that say something of a later entry."""
_SPARSE_PAIR: Final = (b"GNU.sparse.offset", b"GNU.sparse.numbytes")
_TRUNCATED: Final = "unexpected end of data"

Record = tuple[bytes, bytes]


class TarFile:
    """One regular file, and a `BodyReader` of its bytes until the next one is asked for."""

    def __init__(
        self,
        archive: TarStream,
        name: bytes,
        size_bytes: int,
        records: dict[bytes, bytes],
        runs: deque[tuple[int, int]],
    ) -> None:
        self._archive = archive
        self._runs = runs
        """What is left of it: so many zeros, then so many bytes of the archive."""
        self.name = name
        self.length = size_bytes
        self.records = records
        """Its pax headers."""

    async def read(self) -> bytes:
        """The next piece; b"" at the end. Raises BadArchive."""
        while self._runs:
            hole_bytes, data_bytes = self._runs[0]
            if hole_bytes:
                await trio.lowlevel.checkpoint()
                piece = bytes(min(hole_bytes, STEP_BYTES))
                self._runs[0] = (hole_bytes - len(piece), data_bytes)
                return piece
            if data_bytes:
                piece = await self._archive.content(data_bytes)
                self._runs[0] = (0, data_bytes - len(piece))
                return piece
            self._runs.popleft()
        return b""


class TarStream:
    """An archive being read."""

    def __init__(self, body: Pieces, entry_count_max: int, skipped_bytes_max: int) -> None:
        self._body = body
        self._entry_count_max = entry_count_max
        self.skipped_bytes_max = skipped_bytes_max
        self._piece = memoryview(b"")
        self._entry_count = self._skipped_bytes = self._global_bytes = self._extended_bytes = 0
        self._header_bytes = self._turn_ends_at = 0
        self._header_bytes_max = SPARE_HEADER_BYTES
        self._unread_bytes = 0
        """The rest of the present entry, with its padding."""
        self._global: dict[bytes, bytes] = {}
        self._failure: Exception | None = None

    async def next_file(self) -> TarFile | None:
        """The next regular file; None at the end. Raises BadArchive, and what the body raises."""
        while True:
            await self._skip()
            found = await self._entry()
            if found is None:
                await self._finish()
                return None
            header, block, records = found
            self._entry_count += 1
            if self._entry_count > self._entry_count_max:
                raise BadArchive(f"more than {self._entry_count_max} entries")
            merged = self._global | dict(records)
            size_bytes = _number(merged[b"size"]) if b"size" in merged else header.size
            if header.isreg() or header.type not in tarfile.SUPPORTED_TYPES:
                self._unread_bytes = _padded(size_bytes)
            if header.isreg():
                return await self._file(header, block, size_bytes, records, merged)

    async def content(self, bytes_max: int) -> bytes:
        """Read at least one byte of the present entry. Raises BadArchive."""
        piece = await self._some(bytes_max)
        if not piece:
            self._failure = BadArchive(_TRUNCATED)
            raise self._failure
        self._unread_bytes -= len(piece)
        return bytes(piece)

    def note_stored(self) -> None:
        """The present file was stored, which allows more headers."""
        self._header_bytes_max += BLOCK_BYTES + self._extended_bytes + SPARE_HEADER_BYTES_PER_FILE

    def check(self) -> None:
        """Raise again what reading has raised, whatever a file's reader made of it."""
        if self._failure is not None:
            raise self._failure

    async def _entry(self) -> tuple[tarfile.TarInfo, bytes, list[Record]] | None:
        """The next header that is no preface, its block, and the records of its prefaces."""
        self._extended_bytes = 0
        records: list[Record] = []
        while True:
            if self._header_bytes >= self._turn_ends_at:
                self._turn_ends_at = self._header_bytes + _TURN_BYTES
                await trio.lowlevel.checkpoint()
            block = await self._exactly(BLOCK_BYTES)
            if block == bytes(BLOCK_BYTES) or (not block and self._entry_count):
                if records:
                    raise BadArchive(_TRUNCATED)
                return None
            header = _header(block)
            self._count_header(BLOCK_BYTES)
            if header.type not in _PREFACES:
                return header, block, records
            self._extended_bytes += BLOCK_BYTES
            data = (await self._extension(_padded(header.size)))[: header.size]
            if header.type in _EXTENDED:
                records += _records(data)
            elif header.type == tarfile.GNUTYPE_LONGNAME:
                records.append((b"path", data.partition(b"\x00")[0]))
            elif header.type == tarfile.XGLTYPE:
                self._global_bytes += len(data)
                if self._global_bytes > GLOBAL_BYTES_MAX:
                    raise BadArchive(f"global headers are longer than {GLOBAL_BYTES_MAX} bytes")
                self._global.update(_records(data))

    async def _file(
        self,
        header: tarfile.TarInfo,
        block: bytes,
        stored_bytes: int,
        records: list[Record],
        merged: dict[bytes, bytes],
    ) -> TarFile:
        name = merged.get(b"GNU.sparse.name") or merged.get(b"path", b"").rstrip(b"/")
        name = name or header.name.encode("utf-8", "surrogateescape")
        real_size = merged.get(b"GNU.sparse.realsize") or merged.get(b"GNU.sparse.size")
        size_bytes = _number(real_size) if real_size else stored_bytes
        if header.type == tarfile.GNUTYPE_SPARSE:
            size_bytes, numbers = _octal(block[483:495]), await self._old_sparse_map(block)
        elif b"GNU.sparse.map" in merged:
            numbers = [_number(text) for text in merged[b"GNU.sparse.map"].split(b",")]
        elif b"GNU.sparse.size" in merged:
            numbers = [_number(value) for key, value in records if key in _SPARSE_PAIR]
        elif merged.get(b"GNU.sparse.major") == b"1":
            before = self._unread_bytes
            numbers = await self._leading_sparse_map()
            stored_bytes -= before - self._unread_bytes
        else:
            numbers = [0, stored_bytes]
        return TarFile(self, name, size_bytes, merged, _runs(numbers, size_bytes, stored_bytes))

    async def _old_sparse_map(self, block: bytes) -> list[int]:
        """Offsets and lengths: four pairs in the header, and 21 in each block that a flag announces."""
        fields, goes_on = bytearray(block[386:482]), block[482]
        while goes_on:
            block = await self._extension(BLOCK_BYTES)
            fields += block[:504]
            goes_on = block[504]
        return [_octal(bytes(fields[at : at + 12])) for at in range(0, len(fields), 12)]

    async def _leading_sparse_map(self) -> list[int]:
        """Offsets and lengths as lines before the file's bytes; the first line counts the pairs."""
        lines, rest = list[bytes](), b""
        while not lines or len(lines) <= 2 * _number(lines[0]):
            *whole, rest = (rest[: _DIGITS_MAX + 1] + await self._extension(BLOCK_BYTES)).split(b"\n")
            self._unread_bytes -= BLOCK_BYTES
            lines += whole
        return [_number(line) for line in lines[1 : 1 + 2 * _number(lines[0])]]

    async def _extension(self, size_bytes: int) -> bytes:
        self._extended_bytes += size_bytes
        if self._extended_bytes > EXTENDED_BYTES_MAX:
            raise BadArchive(f"the headers of an entry are longer than {EXTENDED_BYTES_MAX} bytes")
        self._count_header(size_bytes)
        data = await self._exactly(size_bytes)
        if len(data) < size_bytes:
            raise BadArchive(_TRUNCATED)
        return data

    async def _skip(self) -> None:
        """Pass what is left of the present entry."""
        self._count_skipped(self._unread_bytes)
        while self._unread_bytes:
            await self.content(self._unread_bytes)

    def _count_header(self, size_bytes: int) -> None:
        self._count_skipped(size_bytes)
        self._header_bytes += size_bytes
        if self._header_bytes > self._header_bytes_max:
            raise BadArchive("too many entries are no stored files; leave out directories and links")

    def _count_skipped(self, size_bytes: int) -> None:
        self._skipped_bytes += size_bytes
        if self._skipped_bytes > self.skipped_bytes_max:
            raise BadArchive(f"more than {self.skipped_bytes_max} bytes belong to no stored file")

    async def _finish(self) -> None:
        """Read the padding after the last entry: a compressed archive's checksum follows it."""
        left = _PADDING_BYTES_MAX
        while left and (piece := await self._some(left)):
            left -= len(piece)

    async def _exactly(self, size_bytes: int) -> bytes:
        """Returns fewer bytes only at the archive's end."""
        data = bytearray()
        while len(data) < size_bytes and (piece := await self._some(size_bytes - len(data))):
            data += piece
        return bytes(data)

    async def _some(self, bytes_max: int) -> memoryview:
        """Returns no bytes at the archive's end."""
        if not self._piece:
            try:
                self._piece = memoryview(await self._body.read())
            except Exception as error:
                self._failure = error
                raise
        piece = self._piece[:bytes_max]
        self._piece = self._piece[bytes_max:]
        return piece


def _header(block: bytes) -> tarfile.TarInfo:
    """Parse an entry's header.

    Raises BadArchive. Of a directory or link only the checksum is read, in a tenth of the time.
    """
    if len(block) == BLOCK_BYTES and block[156] in _WITHOUT_CONTENT:
        byte_sum = (zlib.adler32(block[:148] + b" " * 8 + block[156:]) & 0xFFFF) - 1
        if block.startswith(b"%06o\0" % byte_sum, 148):
            return _PASSED
    try:
        header = tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
    except tarfile.HeaderError as error:
        raise BadArchive(str(error) if block else "empty file") from None
    if header.size < 0:
        raise BadArchive("invalid header")
    return header


def _records(data: bytes) -> Iterator[Record]:
    """The records of a pax header, each `LENGTH KEY=VALUE` and a line end."""
    at = 0
    while at < len(data) and data[at]:
        digits, space, _ = data[at : at + _DIGITS_MAX].partition(b" ")
        end = at + _number(digits)
        key, equals, value = data[at + len(digits) + 1 : end].partition(b"=")
        if not (space and equals and value.endswith(b"\n")) or end > len(data):
            raise BadArchive("invalid header")
        yield key, value[:-1]
        at = end


def _runs(numbers: Sequence[int], size_bytes: int, stored_bytes: int) -> deque[tuple[int, int]]:
    """A file as pairs of a hole and data, from the offsets and lengths of its data."""
    runs, position = deque[tuple[int, int]](), 0
    for offset, length in zip(numbers[::2], numbers[1::2], strict=False):
        if length:
            runs.append((offset - position, length))
            position = offset + length
    runs.append((size_bytes - position, 0))
    if any(hole_bytes < 0 for hole_bytes, _ in runs) or sum(length for _, length in runs) > stored_bytes:
        raise BadArchive("invalid map of a sparse file")
    return runs


def _number(text: bytes) -> int:
    if not text.isdigit() or len(text) > _DIGITS_MAX:
        raise BadArchive("invalid header")
    return int(text)


def _octal(field: bytes) -> int:
    """A number in a header's block: octal, or binary after a first byte of 0x80."""
    if field[0] == 0x80:
        return int.from_bytes(field[1:])
    digits = field.partition(b"\x00")[0].strip() or b"0"
    if digits.strip(b"01234567"):
        raise BadArchive("invalid header")
    return int(digits, 8)


def _padded(size_bytes: int) -> int:
    return size_bytes + -size_bytes % BLOCK_BYTES
