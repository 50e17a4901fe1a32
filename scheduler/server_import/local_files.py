"""Files on this machine as the one stream that a host imports.

An OVF with its files becomes an OVA on the way. An OVA is rearranged alike, so its descriptor and manifest come first. Files
can seek, so missing files, links and foreign disks are refused here, before anything is created.
"""

from __future__ import annotations

import os
import stat
import tarfile
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TypeAlias

from scheduler.images.reader import CHUNK_BYTES, CutShort, Reader
from scheduler.server_import import ova, ovf, vmdk
from scheduler.server_import.machine import BadFile, damaged, printable
from scheduler.server_import.stream import uncompressed


@dataclass(frozen=True, slots=True)
class Span:
    path: Path
    offset: int
    size_bytes: int

    def __len__(self) -> int:
        return self.size_bytes

    def open(self) -> int:
        """A descriptor of the file, which the caller closes. Raises OSError for a link."""
        return os.open(self.path, os.O_RDONLY | os.O_NOFOLLOW)


Part: TypeAlias = bytes | Span


def parts_of(path: Path) -> list[Part]:
    """The stream for an OVA, OVF or VMA. Raises BadFile, OSError."""
    if path.is_dir():
        raise BadFile("this is a folder; name the .ovf, .ova or .vma file in it")
    whole = _whole(path.resolve())
    start = Reader(chunks([whole]), "").peek(512)
    if ova.is_tar(start):
        files = _members(whole)
        name = next((name for name in files if name.lower().endswith(".ovf")), "")
        if not name:
            raise BadFile("the archive has no OVF descriptor, so it is no OVA")
        return _archive(name, ovf.parse(_small(name, files[name])), files)
    if not ovf.decode(start).lstrip().startswith("<"):
        return [whole]
    descriptor, path = ovf.parse(_small(path.name, whole)), whole.path
    beside = (
        each for each in path.parent.iterdir() if descriptor.file_of(each.name) or each == path.with_suffix(".mf")
    )
    name = path.name if path.suffix.lower() == ".ovf" else f"{path.name}.ovf"
    return _archive(name, descriptor, {name: whole} | {each.name: _whole(each) for each in beside})


def chunks(parts: Iterable[Part]) -> Iterator[bytes]:
    """Their bytes. Raises BadFile if a file has shrunk, OSError."""
    for part in parts:
        if isinstance(part, bytes):
            yield part
            continue
        with open(part.open(), "rb") as file:
            file.seek(part.offset)
            while left_bytes := part.offset + part.size_bytes - file.tell():
                if not (chunk := file.read(min(CHUNK_BYTES, left_bytes))):
                    raise CutShort(printable(part.path.name))
                yield chunk


def _whole(path: Path) -> Span:
    about = path.lstat()
    if not stat.S_ISREG(about.st_mode):
        kind = "a link, which may lead outside the export" if stat.S_ISLNK(about.st_mode) else "not a plain file"
        raise BadFile(f"{printable(path.name)} is {kind}")
    return Span(path, 0, about.st_size)


def _small(name: str, span: Span) -> bytes:
    return ova.read_small(Reader(chunks([span]), name), name, span.size_bytes)


class _Seeking(Reader):
    """A reader that skips without reading."""

    def __init__(self, whole: Span) -> None:
        super().__init__(chunks([whole]), "the file")
        self._whole = whole

    def skip_to(self, position: int) -> None:
        if not self.position <= position <= self._whole.size_bytes:
            raise CutShort(self.name)
        super().__init__(chunks([Span(self._whole.path, position, self._whole.size_bytes - position)]), self.name)
        self.position = position


def _members(whole: Span) -> dict[str, Span]:
    file, found = _Seeking(whole), {}
    for name, size_bytes in ova.members(file):
        if name in found:
            raise damaged(f"the archive has {printable(name)} twice")
        found[name] = Span(whole.path, file.position, size_bytes)
    return found


def _archive(first: str, descriptor: ovf.Descriptor, files: Mapping[str, Span]) -> list[Part]:
    """An empty manifest tells the host that it need not hash."""
    ova.require_files(descriptor, files)
    manifest = next((_small(name, span) for name, span in files.items() if name.lower().endswith(".mf")), b"")
    members: dict[str, Part] = {"checksums.mf": manifest, first: files[first]}
    for file, disk in descriptor.files.items():
        own = {name: files[name] for name in sorted(files) if descriptor.file_of(name) == file}
        vmdk.read_header(uncompressed(Reader(chunks(own.values()), printable(file))), disk)
        members |= own
    parts: list[Part] = []
    for name, content in members.items():
        header = tarfile.TarInfo(name)
        header.size = len(content)
        parts += header.tobuf(tarfile.GNU_FORMAT), content, bytes(-header.size % tarfile.BLOCKSIZE)
    return parts
