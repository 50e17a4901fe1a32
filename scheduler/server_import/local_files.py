"""Files on this machine as the one stream that a host imports.

An OVF with its files becomes an OVA on the way. An OVA is rearranged alike, so its descriptor and manifest come first. Files
can seek, so missing files, links and foreign disks are refused here, before anything is created.
"""

from __future__ import annotations

import os
import stat
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TypeAlias

from scheduler.images.reader import CHUNK_BYTES, CutShort, Reader
from scheduler.server_import import manifest, ova, ovf, vmdk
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
        return _parts_of_ova(whole)
    if ovf.decode(start).lstrip().startswith("<"):
        return _parts_of_ovf(whole)
    return [whole]


def _parts_of_ova(whole: Span) -> list[Part]:
    files = _members(whole)
    name = next((name for name in files if name.lower().endswith(".ovf")), "")
    if not name:
        raise BadFile("the archive has no OVF descriptor, so it is no OVA")
    manifests = [_small(each, span) for each, span in files.items() if manifest.is_manifest(each)]
    return _archive(name, ovf.parse(_small(name, files[name])), files, manifests)


def _parts_of_ovf(whole: Span) -> list[Part]:
    path = whole.path
    descriptor = ovf.parse(_small(path.name, whole))
    beside = sorted(path.parent.iterdir())
    name = path.name if path.suffix.lower() == ".ovf" else f"{path.name}.ovf"
    files: dict[str, Part] = {name: whole}
    files |= {each.name: _whole(each) for each in beside if descriptor.file_of(each.name)}
    manifests = _manifests_beside(path, descriptor, beside)
    stems = {each.stem.lower() for each in (path, *manifests)}
    files |= {each.name: b"" for each in beside if manifest.is_certificate(each.name) and each.stem.lower() in stems}
    return _archive(name, descriptor, files, list(manifests.values()))


def _manifests_beside(path: Path, descriptor: ovf.Descriptor, beside: Iterable[Path]) -> dict[Path, bytes]:
    """Read the manifest that is named like the descriptor, and then those that list its files: either may be renamed."""
    own, others = {}, {}
    for each in (each for each in beside if manifest.is_manifest(each.name)):
        if each.stem.lower() == path.stem.lower():
            own[each] = _small(each.name, _whole(each))
            continue
        with suppress(BadFile, OSError):  # it may be another export's; the files that stay unlisted get a note
            data = _small(each.name, _whole(each))
            if any(name == path.name or descriptor.file_of(name) for name, _ in manifest.parse(data)):
                others[each] = data
    return own | others


def chunks(parts: Iterable[Part]) -> Iterator[bytes]:
    """Yield the bytes of these parts in order. Raises BadFile if a file has shrunk, OSError."""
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


def split(parts: Iterable[Part], offset: int) -> tuple[list[Part], list[Part]]:
    """Cut a stream into the parts before that byte, and the rest."""
    before: list[Part] = []
    after: list[Part] = []
    for part in parts:
        cut = min(offset, len(part))
        offset -= cut
        if isinstance(part, bytes):
            before.append(part[:cut])
            after.append(part[cut:])
        else:
            before.append(Span(part.path, part.offset, cut))
            after.append(Span(part.path, part.offset + cut, part.size_bytes - cut))
    return list(filter(len, before)), list(filter(len, after))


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


def _archive(
    first: str, descriptor: ovf.Descriptor, files: Mapping[str, Part], manifests: Sequence[bytes]
) -> list[Part]:
    """Pack an OVA. An empty manifest tells the host that it need not hash. Of certificates, only the names are sent."""
    ova.require_files(descriptor, files)
    checksums = manifests[0] if manifests else b""
    if len(manifests) > 1 or b"\\" in checksums:  # hosts of release 0.4 read only one, and no Windows paths
        checksums = manifest.written(manifest.merged(map(manifest.parse, manifests)))
    members: dict[str, Part] = {"checksums.mf": checksums, first: files[first]}
    members |= {name: b"" for name in files if manifest.is_certificate(name)}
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
