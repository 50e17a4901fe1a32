"""An OVA: a tar archive of the descriptor, a manifest of checksums, and the disks. Nothing of it is unpacked to a file.

VirtualBox puts the manifest last. Until it has come, files are hashed with every algorithm that it may name.
"""

from __future__ import annotations

import hashlib
import re
import tarfile
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import chain, groupby, islice
from typing import Final
from urllib.parse import unquote

from scheduler.images.reader import Piece, Reader
from scheduler.server_import import manifest, ovf, vmdk
from scheduler.server_import.machine import UNCHECKED, BadFile, damaged, printable
from scheduler.server_import.stream import Batch, uncompressed

MEMBERS_MAX: Final = 20_000
_EXTENSIONS: Final = (tarfile.XHDTYPE, tarfile.XGLTYPE, tarfile.GNUTYPE_LONGNAME)
_EXTENSION_BYTES_MAX: Final = 1 << 16


def is_tar(start: bytes) -> bool:
    """Whether a file that begins so is a tar archive."""
    return start[257:262] == b"ustar"


def members(file: Reader) -> Iterator[tuple[str, int]]:
    """Name and size of each file, with the reader at its first byte. Raises BadFile.

    `tarfile` decodes the headers. Its own loop would copy all data, and read an extended header of any size.
    """
    extended: dict[bytes, bytes] = {}
    for _ in range(MEMBERS_MAX):
        if not any(header := bytes(file.take(tarfile.BLOCKSIZE))):
            return
        try:
            info = tarfile.TarInfo.frombuf(header, "utf-8", "replace")
            size_bytes = int(extended.pop(b"size", info.size))
        except (tarfile.HeaderError, ValueError):
            raise damaged(f"the archive has no valid header at byte {file.position - len(header):,}") from None
        end = file.position + size_bytes + -size_bytes % tarfile.BLOCKSIZE
        if info.type in _EXTENSIONS and 0 <= size_bytes <= _EXTENSION_BYTES_MAX:
            data = bytes(file.take(size_bytes)).rstrip(b"\0")
            is_name = info.type == tarfile.GNUTYPE_LONGNAME
            extended = {b"path": data} if is_name else dict(re.findall(rb"(?m)^\d+ (path|size)=(.*)$", data))
        elif name := _plain_name(extended.pop(b"path", b"").decode(errors="replace") or info.name, info):
            yield name, size_bytes
        file.skip_to(end)
        if not file.peek(1):  # some writers leave the end mark out
            return
    raise BadFile(f"the archive has more than {MEMBERS_MAX:,} files, so it is no OVA")


def _plain_name(path: str, info: tarfile.TarInfo) -> str:
    """Check an archive's entry, and return its file name.

    That is empty for folders, and for the attributes that macOS adds.
    """
    if "etc/vzdump" in path:
        raise BadFile("this is the backup of a container; only virtual machines can be imported")
    if path.startswith("/") or ".." in path.split("/") or info.issym() or info.islnk():
        raise BadFile(
            f"the archive's entry {printable(path)!r} is a link or a path to the outside; export the VM again"
        )
    if info.type not in (tarfile.REGTYPE, tarfile.AREGTYPE, tarfile.DIRTYPE):
        raise BadFile(f"the archive's entry {printable(path)!r} is not a plain file; export the VM again")
    name = path.rpartition("/")[2]
    return "" if info.isdir() or name.startswith("._") else name


def read_small(file: Reader, name: str, size_bytes: int) -> bytes:
    """A descriptor or manifest. Raises BadFile."""
    if size_bytes > ovf.BYTES_MAX:
        raise BadFile(f"{printable(name)} is larger than {ovf.BYTES_MAX >> 20} MiB")
    return b"".join(file.pieces(size_bytes))


def require_files(descriptor: ovf.Descriptor, names: Iterable[str]) -> None:
    """Raise BadFile unless each disk's file is among these."""
    if missing := descriptor.files.keys() - map(descriptor.file_of, names):
        raise BadFile(f"the disk {printable(min(missing))} is missing; copy or select all files of the export")


class Ova:
    """An `Export`. Raises BadFile."""

    def __init__(self, file: Reader) -> None:
        self._file = file
        self._manifest: manifest.Checksums | None = None
        self._certificate = ""
        self._digests: dict[tuple[str, str], str] = {}
        """Like the manifest, by file and algorithm."""
        self._members = self._contents()
        name, size_bytes = next(self._members, ("", 0))
        if not name.lower().endswith(".ovf"):
            raise BadFile("the archive does not begin with an OVF descriptor; unpack it, and import the .ovf file")
        content = Reader(self._verified(name, size_bytes), name)
        self._descriptor = ovf.parse(read_small(content, name, size_bytes))
        content.drain()
        following = list(islice(self._members, 1))  # reads the manifests and certificates that come before it
        self._members = chain(following, self._members)
        notes = (UNCHECKED + each for each in self._unchecked(unquote(name)))
        self.machine = replace(self._descriptor.machine, notes=(*self._descriptor.machine.notes, *notes))

    def _unchecked(self, descriptor_name: str) -> Iterator[str]:
        if self._manifest is None:
            yield "the files' checksums, unless a manifest after the disks lists them; nor any signature"
        else:
            yield from manifest.unchecked(self._manifest, self._descriptor, descriptor_name, self._digests)
        if self._certificate:
            yield manifest.unchecked_signature(self._certificate)

    def batches(self) -> Iterator[Batch]:
        done: set[str] = set()
        for name, chunks in groupby(self._members, lambda member: self._descriptor.file_of(member[0])):
            if name in done:
                raise damaged(f"the archive has {printable(name)} twice")
            if name:
                content = uncompressed(Reader(self._joined(name, chunks), printable(name)))
                yield from vmdk.batches(content, self._descriptor.files[name])
                content.drain()
                done.add(name)
        require_files(self._descriptor, done)
        self._file.drain()

    def _contents(self) -> Iterator[tuple[str, int]]:
        """Yield the members other than manifests and certificates, and take note of those."""
        for name, size_bytes in members(self._file):
            if manifest.is_manifest(name):
                checksums = manifest.parse(read_small(self._file, name, size_bytes))
                self._manifest = manifest.merged([self._manifest or {}, checksums])
                self._compare(self._digests)
            elif manifest.is_certificate(name):
                self._certificate = name
            else:
                yield name, size_bytes

    def _joined(self, name: str, chunks: Iterable[tuple[str, int]]) -> Iterator[Piece]:
        def pieces() -> Iterator[Piece]:
            for index, (chunk, size_bytes) in enumerate(chunks):
                if unquote(chunk) == name and not index:
                    yield from self._file.pieces(size_bytes)
                elif chunk.endswith(f".{index:09}"):
                    yield from self._verified(chunk, size_bytes)
                else:
                    raise damaged(f"a part of {printable(name)} is missing or repeated")

        return self._hashed(name, pieces())

    def _verified(self, name: str, size_bytes: int) -> Iterator[Piece]:
        return self._hashed(unquote(name), self._file.pieces(size_bytes))

    def _hashed(self, name: str, pieces: Iterable[Piece]) -> Iterator[Piece]:
        # The descriptor, which comes first, may be listed under another name.
        listed = self._manifest if self._digests else None
        needed = [each for each in manifest.ALGORITHMS if listed is None or (name, each) in listed]
        hashes = [hashlib.new(each, usedforsecurity=False) for each in needed]
        for piece in pieces:
            for each in hashes:
                each.update(piece)
            yield piece
        digests = {(name, each.name): each.hexdigest() for each in hashes}
        self._digests |= digests
        self._compare(digests)

    def _compare(self, digests: dict[tuple[str, str], str]) -> None:
        for key, digest in digests.items():
            if self._manifest and self._manifest.get(key, digest) != digest:
                edited = ", or delete the .mf file if you have edited it" * key[0].lower().endswith(".ovf")
                raise BadFile(f"{printable(key[0])} does not match its checksum in the manifest; copy it again{edited}")
